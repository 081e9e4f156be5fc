//! Fetches from an issuer on loopback, over real TLS.

use super::*;
use crate::test_wait::{until, within_virtual_time};
use crate::token_keys::testing::policy;
use crate::token_keys::{KeyController, KeyMetrics, KeySetChannels};
use http_body_util::Full;
use sealane_agent_identity::ca::ClusterCa;
use sealane_agent_identity::state_dir::StateDir;
use sealane_agent_model::catalog::LocalCatalog;
use sealane_agent_model::proxy_config::testing::name;
use sealane_agent_model::token_keys::KeySetStatuses;
use sealane_core::name::DnsName;
use sealane_jwt::KeySetError;
use sealane_jwt::testing::TestKey;
use sealane_runtime::acceptor::revocation::Revocations;
use sealane_runtime::acceptor::{AcceptorLimits, BoundedAcceptor};
use serde_json::json;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

struct TestIssuer {
    address: SocketAddr,
    url: String,
    ca_bundle: Option<String>,
    /// The status and the body by path. A request for another path hangs.
    responses: Arc<Mutex<BTreeMap<String, (u16, String)>>>,
}

impl TestIssuer {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let ca =
            ClusterCa::open(&StateDir::create(directory.path()).unwrap(), &name("east.fed"), None).unwrap();
        let (issued, key) =
            ca.issue_for_dns_name(&DnsName::parse("localhost").unwrap(), Duration::from_secs(600)).unwrap();
        let identity = tls::TlsIdentity::new(issued.chain, &key).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let url = format!("https://localhost:{}", address.port());
        let issuer = TestIssuer { address, url, ca_bundle: Some(ca.root_pem()), responses: Arc::default() };
        let responses = issuer.responses.clone();
        let service = tower::service_fn(move |request: http::Request<hyper::body::Incoming>| {
            let found = responses.lock().unwrap().get(request.uri().path()).cloned();
            async move {
                let Some((status, body)) = found else { return std::future::pending().await };
                let response = http::Response::builder().status(status).header("location", "/keys");
                Ok::<_, Infallible>(response.body(Full::new(Bytes::from(body))).unwrap())
            }
        });
        let acceptor = BoundedAcceptor {
            listener,
            tls: tls::server_config(&identity, tls::ClientAuth::None, &[tls::ALPN_HTTP1]),
            limits: AcceptorLimits::default(),
            revocations: Revocations::none(),
            shutdown: Default::default(),
        };
        tokio::spawn(sealane_runtime::grpc::serve_http(acceptor, service));
        issuer
    }

    fn serve(&self, path: &str, status: u16, body: String) {
        self.responses.lock().unwrap().insert(path.to_owned(), (status, body));
    }

    /// Serves a new key at `/keys`, and returns it as proxies get it.
    fn rotate(&self) -> String {
        let jwks = TestKey::generate("ES256", "one").jwks();
        self.serve("/keys", 200, jwks.clone());
        usable_keys(jwks.as_bytes()).unwrap()
    }

    fn source(&self, path: &str) -> KeySource {
        KeySource::Uri { uri: format!("{}{path}", self.url), ca_bundle: self.ca_bundle.clone() }
    }
}

fn fetcher() -> KeyFetcher {
    KeyFetcher::new(Egress::default(), vec!["127.0.0.1/32".parse().unwrap()])
}

fn failed(error: RequestError) -> Result<String, KeyFetchError> {
    Err(KeyFetchError::Request(IssuerDocument::KeySet, error))
}

#[tokio::test]
async fn discovery_needs_the_exact_issuer_and_an_allowed_https_url() {
    let server = TestIssuer::start().await;
    let (keys, url) = (server.rotate(), &server.url);
    let good = format!("{url}/keys");
    let unlisted = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let unlisted = unlisted.local_addr().unwrap();
    for (in_policy, in_document, jwks_uri, expected) in [
        ("/realm", "/realm", good.clone(), Ok(keys.clone())),
        ("/realm/", "/realm/", good.clone(), Ok(keys)),
        ("/realm", "/realm/", good.clone(), Err(KeyFetchError::IssuerTrailingSlash)),
        ("/realm", "/other", good.clone(), Err(KeyFetchError::IssuerMismatch)),
        ("/realm", "/realm", good.replace("https", "http"), failed(RequestError::InvalidUrl)),
        ("/realm", "/realm", good.replace("//", "//user@"), failed(RequestError::InvalidUrl)),
        (
            "/realm",
            "/realm",
            format!("https://{unlisted}"),
            failed(RequestError::AddressNotAllowed(unlisted.ip())),
        ),
    ] {
        let document = json!({"issuer": format!("{url}{in_document}"), "jwks_uri": jwks_uri});
        server.serve("/realm/.well-known/openid-configuration", 200, document.to_string());
        let source =
            KeySource::Discovery { issuer: format!("{url}{in_policy}"), ca_bundle: server.ca_bundle.clone() };
        assert_eq!(fetcher().fetch(&source).await, expected, "{document}");
    }
}

#[tokio::test]
async fn a_plaintext_issuer_may_name_only_its_own_server() {
    let jwks = TestKey::generate("ES256", "one").jwks();
    for (host, expected) in
        [("127.0.0.1", usable_keys(jwks.as_bytes())), ("localhost", failed(RequestError::InvalidUrl))]
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let issuer = format!("http://127.0.0.1:{port}/dex");
        let bodies = [
            json!({"issuer": issuer, "jwks_uri": format!("http://{host}:{port}/keys")}).to_string(),
            jwks.clone(),
        ];
        tokio::spawn(async move {
            for body in bodies {
                let (mut stream, mut head) = (listener.accept().await.unwrap().0, Vec::new());
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap());
                }
                let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        assert_eq!(fetcher().fetch(&KeySource::Discovery { issuer, ca_bundle: None }).await, expected);
    }
}

#[tokio::test]
async fn bad_response_gives_a_specific_error() {
    let server = TestIssuer::start().await;
    let keys = server.rotate();
    for (status, body, expected) in [
        (302, keys.clone(), failed(RequestError::Redirect(302))),
        (500, keys, failed(RequestError::Status(500))),
        (200, " ".repeat(MAX_KEY_SET_BYTES + 1), failed(RequestError::TooLarge)),
        (200, "<html>".to_owned(), Err(KeySetError::Malformed.into())),
        (200, json!({"keys": []}).to_string(), Err(KeySetError::NoUsableKey.into())),
        (
            200,
            TestKey::generate("ES256", &"k".repeat(MAX_USABLE_KEY_BYTES)).jwks(),
            Err(KeyFetchError::KeysTooLarge),
        ),
    ] {
        server.serve("/bad", status, body);
        assert_eq!(fetcher().fetch(&server.source("/bad")).await, expected);
    }
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let source = KeySource::Uri {
        uri: format!("https://{}", silent.local_addr().unwrap()),
        ca_bundle: server.ca_bundle,
    };
    let result = within_virtual_time(2 * CONNECT_TIMEOUT, fetcher().fetch(&source)).await;
    assert_eq!(result, Some(failed(RequestError::Timeout)));
}

#[tokio::test]
async fn server_needs_a_listed_address_and_a_certificate_for_its_name() {
    let server = TestIssuer::start().await;
    server.rotate();
    let by_default = KeyFetcher::new(Egress::default(), Vec::new()).fetch(&server.source("/keys")).await;
    assert_eq!(by_default, failed(RequestError::AddressNotAllowed(server.address.ip())));
    let by_address =
        KeySource::Uri { uri: format!("https://{}/keys", server.address), ca_bundle: server.ca_bundle };
    assert_eq!(fetcher().fetch(&by_address).await, failed(RequestError::InvalidCertificate));
    let without_ca =
        fetcher().fetch(&KeySource::Uri { uri: format!("{}/keys", server.url), ca_bundle: None }).await;
    assert!(
        [failed(RequestError::UnknownCa), Err(KeyFetchError::NoSystemRoots)].contains(&without_ca),
        "{without_ca:?}"
    );
}

#[tokio::test]
async fn forward_proxy_is_used_only_for_allowed_addresses() {
    let server = TestIssuer::start().await;
    let keys = server.rotate();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let egress = Egress::always("a test", &format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let (requests, request) = watch::channel(String::new());
    tokio::spawn(async move {
        let (mut client, mut head) = (listener.accept().await.unwrap().0, String::new());
        while !head.ends_with("\r\n\r\n") {
            head.push(client.read_u8().await.unwrap().into());
        }
        requests.send_replace(head);
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(server.address).await.unwrap())
            .await
    });
    let by_address =
        KeySource::Uri { uri: format!("https://{}", server.address), ca_bundle: server.ca_bundle.clone() };
    let refused = KeyFetcher::new(egress.clone(), Vec::new()).fetch(&by_address).await;
    assert_eq!(refused, failed(RequestError::AddressNotAllowed(server.address.ip())));
    let loopback = vec!["127.0.0.0/8".parse().unwrap(), "::1/128".parse().unwrap()];
    assert_eq!(KeyFetcher::new(egress, loopback).fetch(&server.source("/keys")).await, Ok(keys));
    assert!(request.borrow().starts_with("CONNECT localhost:"));
}

#[tokio::test]
async fn controller_follows_a_rotation_while_another_issuer_hangs() {
    let server = TestIssuer::start().await;
    let first = server.rotate();
    let policies =
        Arc::new([policy("shop", [("a", server.source("/hangs")), ("b", server.source("/keys"))])].into());
    let catalog = watch::Sender::new(Some(Arc::new(LocalCatalog { policies, ..LocalCatalog::default() })));
    let (channels, metrics) = (KeySetChannels::default(), KeyMetrics::default());
    let mut registry = prometheus_client::registry::Registry::default();
    metrics.register(&mut registry);
    let controller = KeyController {
        catalog: catalog.subscribe(),
        channels: channels.clone(),
        fetcher: Arc::new(fetcher()),
        metrics,
    };
    let mut statuses = channels.statuses.subscribe();
    let has = |all: &KeySetStatuses, jwks: &str| {
        all.get("b").and_then(|b| b.usable_keys()).is_some_and(|keys| keys.jwks == jwks)
    };
    // The clock stands still, so the hanging fetch never times out.
    let rotation = within_virtual_time(Duration::ZERO, async {
        tokio::spawn(controller.run());
        drop(statuses.wait_for(|all| has(all, &first)).await.unwrap());
        let second = server.rotate();
        channels.refresh_requests.send_replace(["b".to_owned()].into());
        drop(statuses.wait_for(|all| has(all, &second)).await.unwrap());
    });
    rotation.await.unwrap();
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    assert!(
        text.contains("jwks_fetches_total 2\n") && text.contains("jwks_fetch_failures_total 0\n"),
        "{text}"
    );
    catalog.send_replace(Some(Arc::default()));
    until("unused keys are dropped", || statuses.borrow().is_empty()).await;
}
