"""Hypercorn sends an HTTP/2 304 with the `Content-Length` of the cached response, and then an empty DATA frame."""

import node_http2
from harness import APPS, Lab, Results, count


def run(lab: Lab) -> Results:
    service = lab.deploy(lambda pod: ["hypercorn", "--bind", pod.address, "--workers=0", APPS / "asgi_app:app"], protocol=lab.h2c)
    requests: list[dict[str, object]] = [{"headers": {":path": "/cached"}}, {"headers": {":method": "POST"}, "body": "order"}]
    return {"responses": count(node_http2.send(lab, [service.address() for _ in service.pods], requests * 3))}
