"""No spelling of a denied path reaches its handler in Go's ServeMux."""

import admin_server
import denied_paths
from harness import Lab, Results


def run(lab: Lab) -> Results:
    return denied_paths.check(lab, admin_server.build(lab))
