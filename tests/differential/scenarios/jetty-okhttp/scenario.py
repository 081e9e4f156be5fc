"""OkHttp and Jetty exchange the probe requests."""

import jvm
import probe
from harness import Lab, Results


def run(lab: Lab) -> Results:
    java = jvm.build(lab)
    service = lab.deploy(lambda pod: [*java, "JettyServer", pod.ip, pod.port])
    return probe.check_both_versions(lab, service, [*java, "OkHttpProbe"])
