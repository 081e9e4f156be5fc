""".NET's HttpClient and Kestrel exchange the probe requests. Without TLS, a Kestrel port has only one HTTP version."""

import probe
from harness import Lab, Results


def run(lab: Lab) -> Results:
    program = probe.build_dotnet(lab)
    http1 = lab.deploy(lambda pod: [*program, "server", pod.address, "1.1"])
    http2 = lab.deploy(lambda pod: [*program, "server", pod.address, "2"], "other", protocol=lab.h2c)
    client = [*program, "client"]
    return {"http1": probe.check(lab, http1, client, "1.1"), "http2": probe.check(lab, http2, client, "2")}
