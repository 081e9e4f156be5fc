//! What an ingress believes only from a trusted proxy.

use super::*;

#[tokio::test]
async fn a_redirect_keeps_the_scheme_that_a_trusted_proxy_names() {
    let redirect = "{filters: [{type: RequestRedirect, requestRedirect: {hostname: new.test}}]}";
    let mut mesh = ingress_to(&[closed_address()], redirect).await;
    for (peer, tls_listener, expected) in [
        (CLIENT, None, "http://new.test/"),
        (LOAD_BALANCER, None, "https://new.test/"),
        (LOAD_BALANCER, Some("wildcard"), "https://new.test:8443/"),
    ] {
        mesh.enter_as(peer, tls_listener).await;
        let (head, _) =
            mesh.send(&get("a.shop.test|X-Forwarded-Proto: https", "/")).await.read_response().await;
        assert!(head.contains(&format!("|Location: {expected}|")), "{head}");
    }
}
