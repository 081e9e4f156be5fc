"""Tomcat runs 20 streams of one h2c connection at a time. Clients with their own connections do not share that limit."""

from concurrent.futures import ThreadPoolExecutor

import node_http2
import tomcat
from harness import Lab, Results, count, eventually

POLLS = 75


def run(lab: Lab) -> Results:
    # The clients of an ingress would share that limit over `lab.h2c`. So it uses HTTP/1.1, as docs/reference/ingress.md advises.
    service = tomcat.deploy(lab)
    executor = ThreadPoolExecutor(2)
    polls = executor.submit(node_http2.send, lab, [service.address() for _ in range(POLLS)], [{"headers": {":path": "/poll"}}])
    eventually(lambda: sum(service.count_in_logs("poll started")) == POLLS, 30)
    short = executor.submit(node_http2.send, lab, [service.address()], [{"headers": {":path": "/"}}])
    results: Results = {
        "concurrent_polls": sum(service.count_in_logs("poll started")),
        "answered_before_polls": eventually(short.done, 20) and not polls.done(),
    }
    (lab.directory / "release").touch()
    return results | {"responses": count(polls.result() + short.result())}
