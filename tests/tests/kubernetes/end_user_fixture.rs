//! A policy with a deny and a token rule, and the responses that it gives a plaintext caller.

use serde_json::{Value, json};

/// The application's port, and the only one that the rules name.
pub(crate) const PORT: u16 = 8080;
/// A port on which nothing listens. It refuses connections unless it is captured.
pub(crate) const CLOSED_PORT: u16 = 8099;
/// The Ed25519 key that verifies `TOKEN`.
const PUBLIC_KEY: &str = "6J5kbdfoKqxIZS__58vnLicABhMwOfqE_jNp16WCY_g";
/// A token of the issuer `https://login.test` for the audience `cart`. It expires in 2100.
const TOKEN: &str = "eyJhbGciOiJFZERTQSIsImtpZCI6ImEifQ.eyJpc3MiOiJodHRwczovL2xvZ2luLnRlc3QiLCJhdWQiOiJjYXJ0IiwiZXhwIjo0MTAyNDQ0ODAwfQ.\
                     Nf8K5f-apehdKaBVw86eWG5-5dVh77RLa6d3kH2jSpni8WI5dOlWiyVbTv-mwnwt-b2raLvHdOhiGC21_8dUCg";

/// Each request's path and bearer token, and the status of its response.
pub(crate) const REQUESTS: [(&str, &str, u16); 3] =
    [("/cart", "forged", 401), ("/cart", TOKEN, 200), ("/admin/users", TOKEN, 403)];

/// The policy `shop/end-users` for the pods with this label `app`. It sets no mTLS mode.
pub(crate) fn policy(app: &str, more_rules: &[Value]) -> Value {
    let keys = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "a", "x": PUBLIC_KEY}]});
    let token = json!({"issuer": "https://login.test", "audiences": ["cart"], "jwks": keys.to_string()});
    let mut rules = vec![
        json!({"deny": {"http": {"ports": [PORT], "paths": ["/admin/*"]}}}),
        json!({"http": {"ports": [PORT], "token": token}}),
    ];
    rules.extend_from_slice(more_rules);
    json!({
        "apiVersion": "sealane.dev/v1alpha1", "kind": "AccessPolicy",
        "metadata": {"name": "end-users", "namespace": "shop"},
        "spec": {"podSelector": {"matchLabels": {"app": app}}, "rules": rules},
    })
}
