"""OPA's Envoy plugin is a gRPC authorizer: as a meshed Service, and as an import from another cluster."""

import re
import signal

from harness import Command, Lab, Pod, Results, Service
from protected_app import ProtectedApp, received


def check(lab: Lab, app: ProtectedApp, opa: Service, kind: str) -> Results:
    assert lab.mesh
    authorizer = {"kind": kind, "service": opa.name, "port": 80, "protocol": "GRPC", "responseHeaders": ["x-caller", "x-input", "x-role"]}
    authorizer["clientHeaders"] = ["set-cookie"]
    lab.mesh.apply_policy(
        app.rule(paths=["/short-timeout"], authorizer=authorizer),
        app.rule(authorizer=authorizer | {"timeout": "10s"}),
        app.rule(paths=["/health"]),
        {"ports": [opa.port]},
    )
    app.wait_for(402, "/premium")
    forged = {"x-caller": "forged", "x-role": "admin"}
    caller = app.send(received("x-caller"), "/orders", headers=forged)
    results = {
        "caller": re.sub(r"spiffe://east\.[^/]+", "spiffe://EAST", str(caller)),
        "input": app.send(received("x-input"), "/orders/7?page=2", "PUT", headers={"host": "shop.test", "x-tenant": "blue"}),
        "forged_header": app.send(received("x-role"), "/orders", headers=forged),
        "unlisted_header": app.send(received("x-unlisted"), "/orders"),
        "removed_header": app.send(received("x-api-key"), "/renew", headers={"x-api-key": "secret"}),
        "cookie_for_the_client": app.send(lambda response: response.headers.get("set-cookie"), "/renew"),
        "uploaded": app.send(lambda response: response.json()["size"], "/orders", "POST", content=b"x" * 300_000),
        "refusal": app.send(lambda response: [response.status_code, response.headers.get("x-reason"), response.text], "/premium"),
        "boolean_decisions": [app.status("/public"), app.status("/admin")],
        "evaluation_error": app.status("/conflict"),
    }
    pod = opa.pods[0]
    pod.process.signal(signal.SIGSTOP)
    results["opa_hangs"] = app.status("/short-timeout")
    pod.process.kill()
    results["opa_is_down"] = app.status("/orders")
    results["rule_without_authorizer"] = app.status("/health")
    opa.start(pod)
    results["opa_returns"] = app.settled_status(200, "/orders")
    if kind == "Service":
        lab.mesh.apply_policy(app.rule(authorizer=authorizer | {"timeout": "10s"}))
        results["sidecar_of_opa_refuses_the_check"] = app.settled_status(503, "/orders")
    # The next check must not pass with this OPA's answers.
    pod.process.kill()
    return results


def run(lab: Lab) -> Results:
    def command(pod: Pod) -> Command:
        plugin = [f"--set=plugins.envoy_ext_authz_grpc.{setting}" for setting in (f"addr={pod.address}", "path=shop/decision")]
        return ["opa_envoy", "run", "--server", "--skip-version-check", f"--addr={pod.ip}:18181", *plugin, lab.source / "shop.rego"]

    assert lab.mesh
    lab.mesh.mesh_servers()
    app = ProtectedApp(lab)
    local = check(lab, app, lab.deploy(command, "other", pods=1, protocol="grpc"), "Service")
    imported = check(lab, app, lab.deploy(command, "remote", pods=1, protocol="grpc"), "ServiceImport")
    return local | {"differences_of_the_import": {key: value for key, value in imported.items() if value != local[key]}}
