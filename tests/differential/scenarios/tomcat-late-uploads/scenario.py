"""Tomcat reads concurrent h2c uploads late, so flow control blocks them. It ends a connection with many small DATA frames."""

import node_http2
import tomcat
from harness import Lab, Results, count

UPLOAD = {"headers": {":method": "POST", ":path": "/read-late"}, "size": 3_000_000}


def run(lab: Lab) -> Results:
    # With one pod, the uploads of a client compete for one connection window in the mesh too.
    service = tomcat.deploy(lab, pods=1)
    rounds = [node_http2.send(lab, [service.address()], [UPLOAD] * 3) for _ in range(8)]
    return {"responses": count(response for responses in rounds for response in responses)}
