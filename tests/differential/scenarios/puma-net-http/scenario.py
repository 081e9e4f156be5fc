"""Ruby's Net::HTTP and Puma exchange the probe requests."""

import probe
from harness import Lab, Results

# Debian's Ruby looks for its libraries only below /usr.
LIBRARY_FOLDERS = ["usr/lib/ruby/*", "usr/lib/*/ruby/[0-9]*", "usr/**/gems/*/lib", "usr/**/extensions/*/*/*"]


def run(lab: Lab) -> Results:
    root = lab.packages["debian"]
    ruby = ["ruby", *(f"-I{folder}" for pattern in LIBRARY_FOLDERS for folder in root.glob(pattern))]
    puma = [*ruby, next(root.glob("usr/**/gems/puma-*/bin/puma")), "--environment", "production", lab.source / "config.ru"]
    service = lab.deploy(lambda pod: [*puma, "--bind", f"tcp://{pod.address}"])
    return probe.check(lab, service, [*ruby, lab.source / "client.rb"], "1.1")
