"""A Go server refuses an HTTP/2 upload with a response that exceeds the client's flow-control window.

.NET's HttpClient reads the response only after its upload has ended. The upload fits into the server's window.
"""

import probe
from harness import Lab, Results, count


def run(lab: Lab) -> Results:
    server, client = probe.build_go(lab), [*probe.build_dotnet(lab), "client"]
    service = lab.deploy(lambda pod: [server, "server", pod.address], protocol=lab.h2c)
    responses = probe.send(lab, service, client, "2", ["POST /refuse?200000 1000000 chunked 1"] * 3)
    return {"responses": count(response.rstrip("x ") for response in responses)}
