"""Proxies learn an issuer's new keys without a restart, and unknown key IDs cause few fetches."""

import base64
import json

from harness import Lab, Results, count
from oidc_issuer import ALLOW_LOOPBACK, KEY_TYPES, Issuer
from protected_app import ProtectedApp

UNKNOWN_KEY_IDS = 100


def with_key_id(token: str, kid: str) -> str:
    header = base64.urlsafe_b64encode(json.dumps({"alg": "RS256", "kid": kid}).encode()).decode().rstrip("=")
    return header + token[token.index(".") :]


def run(lab: Lab) -> Results:
    assert lab.mesh
    lab.mesh.restart_agent(ALLOW_LOOPBACK)
    app, issuer = ProtectedApp(lab), Issuer(lab)
    lab.mesh.apply_policy(app.rule(token=issuer.requirement()))
    app.wait_for(401)
    cached, unused = issuer.token(), issuer.token()
    app.wait_for(200, token=cached)

    tokens = {}
    for algorithm in KEY_TYPES:
        issuer.rotate(algorithm)
        tokens[algorithm] = issuer.token()
    results: Results = {
        "new_key_is_fetched_on_demand": {algorithm: app.settled_status(200, token=token) for algorithm, token in tokens.items()},
        "old_key_that_is_still_published": app.status(token=unused),
    }

    issuer.rotate(keep_old_keys=False)
    app.wait_for(200, token=issuer.token())
    results["cached_token_of_a_withdrawn_key"] = app.status(token=cached)
    unknown = [with_key_id(cached, f"unknown-{number}") for number in range(UNKNOWN_KEY_IDS)]
    results["unknown_key_ids"] = count(app.status(token=token) for token in unknown)
    results["fetches_are_bounded"] = 0 < issuer.key_fetches() < UNKNOWN_KEY_IDS / 4
    results["valid_token_afterwards"] = app.status(token=issuer.token())
    return results
