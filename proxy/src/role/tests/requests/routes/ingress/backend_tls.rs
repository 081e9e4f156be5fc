//! TLS from an ingress to a backend with a BackendTLSPolicy.

use super::*;
use crate::role::tests::tls_server::{SERVER_ID, terminate_tls};
use sealane_ingress::config::{BackendRoots, BackendTls};

const UPGRADE: &str = "Connection: Upgrade|Upgrade: websocket";

fn roots(ca: &Ca) -> BackendRoots {
    BackendRoots::Given(sealane_trust::pem::encode_certificates(ca.authority().chain()))
}

fn tls_policy(ca: &Ca) -> BackendTls {
    BackendTls {
        policy: "shop/tls".to_owned(),
        hostname: "local.test".to_owned(),
        roots: roots(ca),
        dns_names: Vec::new(),
        uris: Vec::new(),
        client_certificate: None,
    }
}

fn gateway_with_tls(app: SocketAddr, port_name: &str, tls: &BackendTls) -> wire::IngressDelta {
    let mut backend = local_backend(app, port_name);
    backend.tls.insert(80, serde_json::to_vec(tls).unwrap());
    gateway_with(http_route(TO_LOCAL), vec![backend])
}

#[tokio::test]
async fn each_change_of_the_policy_applies_although_a_connection_is_pooled() {
    let (ca, anonymous, known) =
        (Ca::new("backend.test"), named_app("anonymous").await, named_app("known").await);
    let app = terminate_tls(&ca, move |tls| tls.peer_certificates().map_or(anonymous, |_| known)).await;
    let (chain, key) = ca.certify("ns/shop/sa/gateway");
    let chain = chain.iter().map(|der| der.to_vec()).collect();
    let certificate =
        wire::IngressCertificate { name: "shop/client".to_owned(), chain, key: key.to_pkcs8_der().to_vec() };
    let mesh = ingress_to(&[app], TO_CART).await;
    let other_name = || BackendTls { hostname: "other.test".to_owned(), ..tls_policy(&ca) };
    for (tls, expected) in [
        (tls_policy(&ca), "anonymous"),
        (other_name(), "503"),
        (BackendTls { dns_names: vec!["local.test".into()], ..other_name() }, "anonymous"),
        (BackendTls { uris: vec![SERVER_ID.into()], ..other_name() }, "anonymous"),
        (BackendTls { uris: vec![format!("{SERVER_ID}2")], ..tls_policy(&ca) }, "503"),
        (tls_policy(&Ca::new("backend.test")), "503"),
        (BackendTls { client_certificate: Some("shop/client".into()), ..tls_policy(&ca) }, "known"),
        (BackendTls { client_certificate: Some("shop/missing".into()), ..tls_policy(&ca) }, "503"),
    ] {
        mesh.set_gateway(wire::IngressDelta {
            certificates: vec![certificate.clone()],
            ..gateway_with_tls(app, "web", &tls)
        });
        assert_eq!(mesh.connect().await.call(GET).await, expected, "{tls:?}");
    }
}

#[tokio::test]
async fn a_plaintext_server_gets_no_request_once_there_is_a_policy() {
    let (ca, app) = (Ca::new("backend.test"), named_app("plaintext").await);
    let mesh = ingress_to(&[app], TO_CART).await;
    for roots in [BackendRoots::Invalid, roots(&ca)] {
        let mut client = mesh.connect().await;
        mesh.set_gateway(gateway_with(http_route(TO_LOCAL), vec![local_backend(app, "web")]));
        assert_eq!(client.call(GET).await, "plaintext");
        mesh.set_gateway(gateway_with_tls(app, "web", &BackendTls { roots, ..tls_policy(&ca) }));
        assert_eq!(client.call(GET).await, "503");
    }
}

#[tokio::test]
async fn alpn_selects_http2_except_for_a_websocket() {
    let (ca, mut http1) = (Ca::new("backend.test"), RawApp::start().await);
    let http2 =
        serve_h2(usize::MAX, |(_, mut respond)| drop(respond.send_response(Response::new(()), true))).await;
    let apps = [http1.address, http2];
    let app = terminate_tls(&ca, move |tls| apps[usize::from(tls.alpn_protocol() == Some(b"h2"))]).await;
    let mesh = ingress_to(&[app], TO_CART).await;
    mesh.set_gateway(gateway_with_tls(app, "grpc", &tls_policy(&ca)));
    let browser = mesh.connect_h2().await;
    assert_eq!(browser.call(h2_request(Method::GET, "/")).await.status(), 200);

    let mut client = mesh.send(&format!("GET / HTTP/1.1|Host: a|{UPGRADE}||")).await;
    let mut server = http1.expect(&format!("GET / HTTP/1.1|Host: a|{UPGRADE}|{}|", forwarded("a"))).await;
    let switched = format!("HTTP/1.1 101 Switching Protocols|{UPGRADE}||ping");
    server.send(&switched).await;
    client.expect(&switched).await;
    client.send("pong").await;
    server.expect("pong").await;

    let mut request = h2_request(Method::CONNECT, "/chat");
    request.extensions_mut().insert(h2::ext::Protocol::from_static("websocket"));
    let _stream = browser.open(request, false).await;
    http1.expect("GET /chat HTTP/1.1|").await;
}
