"""An issuer starts after the mesh, and later fails. Its keys outlast restarts of the agent and the proxies."""

from harness import Lab, Results
from oidc_issuer import ALLOW_LOOPBACK, Issuer
from protected_app import ProtectedApp


def run(lab: Lab) -> Results:
    assert lab.mesh
    lab.mesh.restart_agent(ALLOW_LOOPBACK)
    app, issuer = ProtectedApp(lab), Issuer(lab)
    # Each step uses a new token, which no proxy has cached.
    tokens = [issuer.token() for _ in range(6)]
    issuer.stop()
    rule = app.rule(token=issuer.requirement())
    lab.mesh.apply_policy(rule)
    results: Results = {"without_keys": app.settled_status(503, token=tokens.pop())}
    issuer.start()
    results["issuer_starts_after_the_mesh"] = app.settled_status(200, token=tokens.pop())

    issuer.stop()
    results["outage"] = [app.status(token=tokens.pop()), app.status()]

    lab.mesh.kill_agent()
    lab.mesh.restart_proxies()
    results["proxies_restart_without_agent"] = [app.settled_status(200, token=tokens.pop()), app.status()]

    # The new rule shows when the proxies have the configuration of the restarted agent.
    lab.mesh.apply_policy(rule, app.rule(paths=["/public"]))
    lab.mesh.restart_agent()
    app.wait_for(200, "/public")
    results["agent_restarts"] = [app.status(token=tokens.pop()), app.status()]

    lab.mesh.restart_proxies()
    app.wait_for(200, "/public")
    results["proxies_restart_after_agent"] = [app.status(token=tokens.pop()), app.status()]

    issuer.rotate()
    results["issuer_returns_with_a_new_key"] = app.settled_status(200, token=issuer.token())
    return results
