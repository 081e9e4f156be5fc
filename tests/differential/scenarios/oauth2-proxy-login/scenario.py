"""oauth2-proxy is an HTTP authorizer. A client with a cookie jar follows its redirects, logs in at the issuer, and logs out."""

import secrets

import httpx
from harness import Lab, Results, eventually
from oidc_issuer import Issuer
from protected_app import ProtectedApp, received

EMAIL = "x-auth-request-email"
GROUPS = "x-auth-request-groups"
SUBJECT = "x-subject"
FORGED = {EMAIL: "root@shop.test", GROUPS: "admins"}


def log_in(client: httpx.Client) -> httpx.Response:
    page = client.get("/orders?page=2", follow_redirects=True)
    for form in [{"prompt": "login", "login": "anna", "password": "any"}, {"prompt": "consent"}]:
        page = client.post(page.url, data=form, follow_redirects=True)
    return page


def subject(client: httpx.Client) -> object:
    log_in(client)
    return received(SUBJECT)(client.get("/", headers={SUBJECT: "root"}))


def session(client: httpx.Client) -> Results:
    page = log_in(client)
    forged = client.get("/", headers=FORGED)
    results = {
        "returns_to": page.url.raw_path.decode(),
        "email": received(EMAIL)(page),
        # The callback's response has two Set-Cookie headers: one sets the session, and one deletes the CSRF cookie.
        "cookies": [name for name in client.cookies if name.startswith("_oauth2_proxy")],
        "forged_headers": [received(EMAIL)(forged), received(GROUPS)(forged)],
        "uploaded": client.post("/orders", content=b"x" * 300_000).raise_for_status().json()["size"],
    }
    client.get("/oauth2/sign_out")
    return results | {"after_logout": client.get("/").status_code}


def run(lab: Lab) -> Results:
    assert lab.mesh
    app = ProtectedApp(lab)
    issuer = Issuer(lab, redirect_uris=[f"http://{service.address()}/oauth2/callback" for service in app.services.values()])
    app.ssl_context = issuer.ssl_context
    command = [
        "oauth2-proxy", "--provider=oidc", f"--oidc-issuer-url={issuer.url}", f"--provider-ca-file={issuer.ca_file}",
        "--client-id=web", "--client-secret=secret", "--code-challenge-method=S256", "--email-domain=shop.test",
        f"--cookie-secret={secrets.token_hex(16)}", "--cookie-secure=false",
        "--upstream=static://200", "--set-xauthrequest", "--set-authorization-header", "--skip-provider-button",
    ]  # fmt: skip
    proxy = lab.deploy(lambda pod: [*command, f"--http-address={pod.address}"], "other", pods=2)
    kind = "ServiceImport" if lab.is_ingress_run else "Service"
    authorizer = {"kind": kind, "service": "other", "port": 80, "protocol": "HTTP", "timeout": "10s"}
    headers = {"requestHeaders": ["cookie"], "responseHeaders": [EMAIL, GROUPS]}
    lab.mesh.apply_policy(app.rule(authorizer=authorizer | headers), {"ports": [proxy.port]})
    app.wait_for(302)
    results = {
        "login_redirect_keeps_location": app.send(lambda response: response.headers["location"].startswith(f"{issuer.url}/auth?")),
        "forged_session": app.send(received(EMAIL), headers={**FORGED, "cookie": "_oauth2_proxy=forged"}),
        "session": app.check(session),
        "own_paths_of_oauth2_proxy": [app.send(received(EMAIL), path, headers=FORGED) for path in ("/ping", "/ready", "/robots.txt")],
    }
    with httpx.Client(verify=issuer.ssl_context) as client:
        keys = client.get(client.get(f"{issuer.url}/.well-known/openid-configuration").json()["jwks_uri"]).text
    token = {"issuer": issuer.url, "audiences": ["web"], "jwks": keys, "fromAuthorizer": True, "claimHeaders": {SUBJECT: "sub"}}
    headers["responseHeaders"] = [EMAIL, GROUPS, "authorization"]
    lab.mesh.apply_policy(app.rule(authorizer=authorizer | headers, token=token), {"ports": [proxy.port]})
    eventually(lambda: app.check(subject) == ["anna"])
    results["claim_of_the_authorizers_token"] = app.check(subject)
    for pod in proxy.pods:
        pod.process.kill()
    return results | {"authorizer_is_down": app.status()}
