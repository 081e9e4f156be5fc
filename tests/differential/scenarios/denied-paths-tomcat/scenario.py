"""No spelling of a denied path reaches its handler in Tomcat."""

import denied_paths
import jvm
from harness import Lab, Results


def run(lab: Lab) -> Results:
    server = [*jvm.build(lab), "AdminServer"]
    return denied_paths.check(lab, lambda pod: server)
