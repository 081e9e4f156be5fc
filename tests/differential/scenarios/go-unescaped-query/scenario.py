"""Go's HTTP/2 client sends a query without escaping it, and Go's server accepts it."""

import probe
from harness import Lab, Results

AS_BROWSERS_ESCAPE = "GET /?query=up{job=%22a|b%22}[5m]^2 0 length 1"
REQUESTS = ['GET /?query=up{job="api"} 0 length 1', "GET /?query=a<1 0 length 1", AS_BROWSERS_ESCAPE]


def run(lab: Lab) -> Results:
    program = probe.build_go(lab)
    service = lab.deploy(lambda pod: [program, "server", pod.address])
    return {"statuses": [response.split()[0] for response in probe.send(lab, service, [program, "client"], "2", REQUESTS)]}
