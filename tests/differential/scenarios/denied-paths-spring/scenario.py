"""No spelling of a denied path reaches its handler in Spring Boot."""

import denied_paths
import jvm
from harness import Lab, Results


def run(lab: Lab) -> Results:
    server = [*jvm.build(lab), "AdminServer", "--server.http2.enabled=true"]
    return denied_paths.check(lab, lambda pod: [*server, f"--server.address={pod.ip}", f"--server.port={pod.port}"])
