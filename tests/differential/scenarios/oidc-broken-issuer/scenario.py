"""An issuer that hangs, and one whose certificate is not trusted, do not affect a third issuer in the same policy."""

import signal

from harness import Lab, Results
from oidc_issuer import ALLOW_LOOPBACK, Issuer
from protected_app import ProtectedApp


def run(lab: Lab) -> Results:
    assert lab.mesh
    lab.mesh.restart_agent(ALLOW_LOOPBACK)
    app = ProtectedApp(lab)
    frozen, untrusted, good = (Issuer(lab, port) for port in (18443, 18444, 18445))
    frozen_token = frozen.token()
    frozen.process.signal(signal.SIGSTOP)
    requirements = [frozen.requirement(), untrusted.requirement(caBundle=good.ca_file.read_text()), good.requirement()]
    lab.mesh.apply_policy(*(app.rule(token=requirement) for requirement in requirements))
    app.wait_for(401)
    results: Results = {
        "good_issuer": app.settled_status(200, token=good.token()),
        "wrong_audience_of_good_issuer": app.status(token=good.token(audience="billing")),
        "frozen_issuer": app.status(token=frozen_token),
        "untrusted_issuer": app.status(token=untrusted.token()),
    }
    good.rotate()
    results["broken_issuer_does_not_stop_a_rotation"] = app.settled_status(200, token=good.token())
    frozen.process.signal(signal.SIGCONT)
    results["frozen_issuer_recovers"] = app.settled_status(200, token=frozen_token)
    return results
