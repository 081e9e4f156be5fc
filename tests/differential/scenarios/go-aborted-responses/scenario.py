"""A client receives all that a handler wrote before it failed, and then the error."""

import probe
from harness import Lab, Results, count

REQUESTS = ["GET /abort?10 0 length 1", "GET /abort?500000 0 length 1"] * 10


def run(lab: Lab) -> Results:
    program = probe.build_go(lab)
    service = lab.deploy(lambda pod: [program, "server", pod.address])
    return {
        "http1": count(probe.send(lab, service, [program, "client"], "1.1", REQUESTS)),
        "http2": count(probe.send(lab, service, [program, "client"], "2", REQUESTS)),
    }
