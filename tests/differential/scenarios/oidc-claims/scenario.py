"""Token rules match the claims of a real issuer's tokens, together with the caller's identity, a deny and CORS."""

import httpx
from harness import Lab, Results, eventually
from oidc_issuer import ALLOW_LOOPBACK, Issuer
from protected_app import ProtectedApp, bearer, received

ORIGIN = {"origin": "https://shop.test"}
PREFLIGHT = {**ORIGIN, "access-control-request-method": "GET", "access-control-request-headers": "authorization"}


def cors(response: httpx.Response) -> object:
    return [response.status_code, response.headers.get("access-control-allow-origin")]


def run(lab: Lab) -> Results:
    assert lab.mesh
    lab.mesh.restart_agent(ALLOW_LOOPBACK)
    app, issuer = ProtectedApp(lab), Issuer(lab)
    any_token, write_scope = issuer.requirement(), issuer.requirement(claims={"scope": ["cart.write"]})
    lab.mesh.apply_policy(
        app.rule(paths=["/"], token=any_token, identities=["*/ns/shop/sa/caller"]),
        app.rule(paths=["/billing"], token=any_token, identities=["*/ns/shop/sa/billing"]),
        app.rule(paths=["/write"], token=write_scope),
        app.rule(paths=["/team"], token=issuer.requirement(claims={"team": ["Customer Care"]})),
        app.rule(paths=["/word"], token=issuer.requirement(claims={"team": ["Customer"]})),
        app.rule(paths=["/role"], token=issuer.requirement(claims={"realm_access.roles": ["admin"]})),
        app.rule(paths=["/jwks-uri"], token=issuer.requirement(jwksUri=f"{issuer.url}/jwks")),
        app.rule(paths=["/write"], methods=["OPTIONS"]),
        app.rule(paths=["/admin"]),
        {"deny": {**app.rule(paths=["/admin/*"]), "except": {"token": write_scope}}},
    )
    reader, writer = issuer.token("cart.read"), issuer.token("cart.read cart.write")
    app.wait_for(401)
    app.wait_for(200, token=reader)
    results: Results = {
        "challenge": app.send(lambda response: response.headers.get("www-authenticate")),
        "application_gets_the_token": app.send(received("authorization"), headers=bearer(reader)) == [f"Bearer {reader}"],
        "wrong_audience": app.status(token=issuer.token(audience="billing")),
        "wrong_signature": app.status(token=f"{writer.rpartition('.')[0]}.{reader.rpartition('.')[2]}"),
        "nested_claim": app.status("/role", reader),
        "jwks_uri": app.settled_status(200, "/jwks-uri", reader),
        "one_of_two_scopes_matches": [app.status("/write", writer), app.status("/write", reader)],
        "claim_with_a_space_is_compared_whole": [app.status("/team", reader), app.status("/word", reader)],
        "identity_and_token_must_both_match": [app.status("/", reader), app.status("/billing", reader), app.status("/")],
        "deny_except_token": [app.status("/admin", writer), app.status("/admin", reader)],
        "preflight_needs_a_rule": [app.status("/write", method="OPTIONS"), app.status("/", method="OPTIONS")],
    }
    lab.mesh.apply_route("---\n".join(lab.render("cors.yaml", service=service.name).read_text() for service in app.services.values()))
    eventually(lambda: app.send(lambda response: response.status_code, method="OPTIONS", headers=PREFLIGHT) == 204)
    results["cors_filter_comes_before_the_token_check"] = app.send(cors, method="OPTIONS", headers=PREFLIGHT)
    results["challenge_has_cors_headers"] = app.send(cors, headers=ORIGIN)
    return results
