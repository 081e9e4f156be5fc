"""No spelling of a denied path reaches its handler in a Node server that routes with `new URL`."""

import denied_paths
from harness import Lab, Results


def run(lab: Lab) -> Results:
    return denied_paths.check(lab, lambda pod: ["node", lab.source / "server.js"])
