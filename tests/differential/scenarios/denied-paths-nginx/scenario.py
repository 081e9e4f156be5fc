"""No spelling of a denied path reaches its handler in nginx."""

import denied_paths
from harness import Lab, Results


def run(lab: Lab) -> Results:
    nginx = ["nginx", "-e", "stderr"]
    return denied_paths.check(lab, lambda pod: [*nginx, "-p", pod.directory, "-c", lab.render("nginx.conf", listen=pod.address)])
