"""Tomcat reads concurrent h2c uploads late, so flow control blocks them. It ends a connection with many small DATA frames."""

import node_http2
import tomcat
from harness import Lab, Results, count


def run(lab: Lab) -> Results:
    # With one pod, the uploads of a client compete for one connection window in the mesh too.
    service = tomcat.deploy(lab, pods=1, protocol=lab.h2c)

    def upload(streams: int, size: int) -> dict[str, int]:
        requests = [{"headers": {":method": "POST", ":path": "/read-late"}, "size": size}] * streams
        return count(response for _ in range(3) for response in node_http2.send(lab, [service.address()], requests))

    return {"one_byte_above_window": upload(12, 65_536), "large": upload(3, 3_000_000)}
