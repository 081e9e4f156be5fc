"""The client and the server of Go's net/http exchange the probe requests."""

import probe
from harness import Lab, Results


def run(lab: Lab) -> Results:
    program = probe.build_go(lab)
    service = lab.deploy(lambda pod: [program, "server", pod.address])
    return probe.check_both_versions(lab, service, [program, "client"])
