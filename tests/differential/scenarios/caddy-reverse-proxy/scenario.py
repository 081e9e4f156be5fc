"""Caddy forwards the probe requests to a backend."""

import probe
from harness import Lab, Results


def run(lab: Lab) -> Results:
    config = lab.render("Caddyfile", backend=probe.start_go_backend(lab))
    service = lab.deploy(
        lambda pod: ["caddy", "run", "--adapter", "caddyfile", "--config", config],
        env=lambda pod: {"XDG_CONFIG_HOME": pod.directory, "XDG_DATA_HOME": pod.directory},
    )
    return probe.check_both_versions(lab, service, [probe.build_go(lab), "client"])
