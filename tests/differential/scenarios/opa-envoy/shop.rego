package shop

request := input.attributes.request.http

default decision := false

decision if request.path in {"/public", "/conflict"}

# Two values for one path are an evaluation error.
decision := false if request.path == "/conflict"

decision := {"allowed": true, "headers": headers} if {
	input.parsed_path[0] == "orders"
	headers := {
		"x-caller": input.attributes.source.principal,
		"x-input": concat(" ", [request.method, request.host, request.path, object.get(request.headers, "x-tenant", "none")]),
		"x-unlisted": "1",
	}
}

decision := {
	"allowed": true,
	"request_headers_to_remove": ["x-api-key"],
	"response_headers_to_add": {"set-cookie": "session=renewed"},
} if {
	request.path == "/renew"
}

decision := {"allowed": false, "http_status": 402, "headers": {"x-reason": "plan"}, "body": "upgrade your plan"} if {
	request.path == "/premium"
}
