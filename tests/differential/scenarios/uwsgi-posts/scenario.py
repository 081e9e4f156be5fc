"""uWSGI closes each connection after its response without announcing it. No POST on a new connection is lost."""

from harness import APPS, Lab, Response, Results, count, parallel, request


def run(lab: Lab) -> Results:
    service = lab.deploy(lambda pod: ["uwsgi", "--http-socket", pod.address, "--wsgi-file", APPS / "wsgi_app.py", "--need-app"])

    def client(number: int) -> list[Response]:
        headers = {"Connection": "close"} if number % 2 else {}
        return [request(service.address(), "POST", "/", b"order", headers) for _ in range(150)]

    responses = [response for batch in parallel(client, range(8)) for response in batch]
    return {
        "statuses": count(response.status for response in responses),
        "echoed": sum(response.body == b"order" for response in responses),
    }
