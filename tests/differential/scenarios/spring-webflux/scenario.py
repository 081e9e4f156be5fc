"""Spring Boot on Netty answers the probe requests."""

import jvm
import probe
from harness import Lab, Results


def run(lab: Lab) -> Results:
    server = [*jvm.build(lab), "SpringServer", "--server.http2.enabled=true"]
    service = lab.deploy(lambda pod: [*server, f"--server.address={pod.ip}", f"--server.port={pod.port}"])
    return probe.check_both_versions(lab, service, [probe.build_go(lab), "client"])
