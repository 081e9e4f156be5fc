"""Varnish forwards the probe requests to a backend."""

import probe
from harness import Lab, Results


def run(lab: Lab) -> Results:
    config = lab.render("pass.vcl", backend=probe.start_go_backend(lab))
    options = ["-F", "-j", "none", "-T", "none", "-p", "feature=+http2", "-f", config]
    service = lab.deploy(lambda pod: ["varnishd", *options, "-n", pod.directory, "-a", pod.address])
    return probe.check_both_versions(lab, service, [probe.build_go(lab), "client"])
