"""Go's HTTP/2 client sends a query without escaping it, and Go's server accepts it."""

import probe
from harness import Lab, Results

REQUESTS = ['GET /?query=up{job="api"} 0 length 1', "GET /?query=a<1 0 length 1"]


def run(lab: Lab) -> Results:
    program = probe.build_go(lab)
    service = lab.deploy(lambda pod: [program, "server", pod.address])
    return {"statuses": [response.split()[0] for response in probe.send(lab, service, [program, "client"], "2", REQUESTS)]}
