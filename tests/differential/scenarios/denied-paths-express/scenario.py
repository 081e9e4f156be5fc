"""No spelling of a denied path reaches its handler in Express, which has no HTTP/2."""

import denied_paths
from harness import Lab, Results
from raw_client import Http1


def run(lab: Lab) -> Results:
    return denied_paths.check(lab, lambda pod: ["node", lab.source / "server.js"], [Http1])
