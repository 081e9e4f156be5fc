//! Tests authentication on the web listener, with a stub router behind it.

use super::auth::WebAuthRejection;
use super::*;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use axum::routing::get;
use data_encoding::BASE64URL_NOPAD;
use sealane_core::state::{IssuerKey, SignatureAlgorithm, UserRole};
use sealane_trust::clock;
use serde_json::{Value, json};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use tokio::sync::watch;
use tower::ServiceExt;

const ISSUER: &str = "https://id.example.org";

fn config() -> WebListenerConfig {
    WebListenerConfig {
        listen: "127.0.0.1:0".parse().unwrap(),
        certificate: PathBuf::from("tls.crt"),
        key: PathBuf::from("tls.key"),
        issuer: ISSUER.to_owned(),
        authorities: Vec::new(),
        audience: "sealane".to_owned(),
        groups_claim: "groups".to_owned(),
        readers: vec!["dev".to_owned()],
        operators: vec!["on-call".to_owned()],
        administrators: vec!["ops".to_owned()],
    }
}

/// A test issuer, and an authenticator that knows its key.
struct WebAuthFixture {
    pair: EcdsaKeyPair,
    authenticator: Arc<WebAuthenticator>,
}

impl WebAuthFixture {
    fn new() -> Self {
        let (by, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let made = EcdsaKeyPair::generate_pkcs8(by, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(by, made.as_ref()).unwrap();
        let key = pair.public_key().as_ref().to_vec();
        let key = IssuerKey { kid: None, algorithm: SignatureAlgorithm::Es256, key };
        let source = JwksSource { url: ISSUER.to_owned(), authorities: Vec::new() };
        let issuers = JwksCache::with_keys(source.clone(), sealane_trust::jws::KeySet::of_stored(&[key]));
        WebAuthFixture {
            pair,
            authenticator: Arc::new(WebAuthenticator { config: config(), issuers, source }),
        }
    }

    fn token(&self, groups: &Value, audience: &str) -> String {
        self.token_with(&json!({"groups": groups}), audience)
    }

    fn token_with(&self, extra_claims: &Value, audience: &str) -> String {
        let now = clock::now().0 / 1000;
        let mut claims = json!({"iss": ISSUER, "sub": "7", "email": "ada\u{1b}[2J", "aud": audience, "iat": now,
            "exp": now + 300});
        claims.as_object_mut().unwrap().extend(extra_claims.as_object().unwrap().clone());
        let part = |value: &Value| BASE64URL_NOPAD.encode(value.to_string().as_bytes());
        let signed = format!("{}.{}", part(&json!({"alg": "ES256"})), part(&claims));
        let signature = self.pair.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
        format!("{signed}.{}", BASE64URL_NOPAD.encode(signature.as_ref()))
    }

    async fn request(&self, method: &str, path: &str, token: Option<&str>) -> (StatusCode, String) {
        let pages: Router = Router::new().fallback(get(|| async { "reached" }).post(|| async { "written" }));
        let router =
            pages.layer(middleware::from_fn_with_state(Arc::clone(&self.authenticator), auth::admit));
        let mut request = Request::builder().method(method).uri(path);
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let response = router.oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        let status = response.status();
        let body = to_bytes(response.into_body(), 4096).await.unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }
}

#[tokio::test]
async fn admits_only_reads_with_a_token_of_an_allowed_group() {
    let bench = WebAuthFixture::new();
    let (dev, ops) = (bench.token(&json!(["dev"]), "sealane"), bench.token(&json!("ops"), "sealane"));
    let cases = [
        ("GET", "/ui/", Some(&dev), 200),
        ("GET", "/api/v1/status", Some(&ops), 200),
        ("POST", "/api/v1/ask/east", Some(&ops), 405),
        ("GET", "/ui/", None, 401),
        ("GET", "/readyz", None, 200),
    ];
    for (method, path, token, expected) in cases {
        let (status, text) = bench.request(method, path, token.map(String::as_str)).await;
        assert_eq!(status.as_u16(), expected, "{method} {path}: {text}");
    }
    let (status, text) = bench.request("GET", "/ui/", Some(&bench.token(&json!([]), "sealane"))).await;
    assert_eq!(status, StatusCode::FORBIDDEN);
    assert!(text.starts_with("ada\\u001b[2J is in no group"), "{text}");
    let (status, text) = bench.request("GET", "/ui/", Some(&bench.token(&json!(["dev"]), "other"))).await;
    assert_eq!(status, StatusCode::UNAUTHORIZED);
    assert!(text.contains("audience"), "{text}");
    assert_eq!(bench.request("GET", "/ui/", Some("a.b.c")).await.0, StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn a_token_grants_the_highest_role_of_its_groups() {
    let bench = WebAuthFixture::new();
    for (groups, role) in [
        (json!(["dev"]), UserRole::Reader),
        (json!(["dev", "on-call"]), UserRole::Operator),
        (json!(["on-call", "ops"]), UserRole::Admin),
    ] {
        let token = bench.token(&groups, "sealane");
        assert_eq!(bench.authenticator.authenticate(Some(&token)).await.unwrap().0.role, role, "{groups}");
    }
}

#[tokio::test]
async fn a_token_with_200_groups_is_accepted() {
    let bench = WebAuthFixture::new();
    let object_ids: Vec<String> = (0..199).map(|n| format!("{n:08x}-170e-4a14-91b3-4b78e0739963")).collect();
    let names = object_ids.iter().map(|id| format!("corp.example.org\\{id}-{id}")).collect();
    for mut groups in [object_ids, names] {
        groups.push("dev".to_owned());
        let token = bench.token(&json!(groups), "sealane");
        assert_eq!(bench.request("GET", "/ui/", Some(&token)).await, (StatusCode::OK, "reached".to_owned()));
    }
}

#[tokio::test]
async fn groups_overage_error_names_the_fix() {
    let bench = WebAuthFixture::new();
    let ask =
        async |claims: Value| bench.request("GET", "/ui/", Some(&bench.token_with(&claims, "sealane"))).await;
    for overage in [json!({"_claim_names": {"groups": "src1"}}), json!({"hasgroups": true})] {
        let (status, text) = ask(overage).await;
        assert_eq!(status, StatusCode::FORBIDDEN);
        assert!(text.contains("groups overage") && text.contains("assigned to the application"), "{text}");
    }
    assert_eq!(ask(json!({"_claim_names": {"other": "src1"}, "groups": ["dev"]})).await.0, StatusCode::OK);
    assert!(ask(json!({})).await.1.contains("is in no group"));
}

#[tokio::test]
async fn missing_token_error_names_the_header() {
    let WebAuthRejection(status, message) =
        WebAuthFixture::new().authenticator.authenticate(None).await.unwrap_err();
    assert_eq!(status, StatusCode::UNAUTHORIZED);
    assert!(message.contains("Authorization: Bearer"), "{message}");
}

#[test]
fn unusable_listener_config_is_rejected() {
    assert_eq!(config().validation_error(), None);
    let flaws = [
        WebListenerConfig { issuer: "http://id.example.org".to_owned(), ..config() },
        WebListenerConfig { audience: String::new(), ..config() },
        WebListenerConfig {
            readers: Vec::new(),
            operators: Vec::new(),
            administrators: vec![String::new()],
            ..config()
        },
    ];
    for flawed in flaws {
        assert!(flawed.validation_error().is_some(), "{flawed:?}");
    }
}

#[tokio::test]
async fn bad_certificate_closes_the_listener_but_not_the_server() {
    let dir = tempfile::tempdir().unwrap();
    let (certificate, key) = (dir.path().join("tls.crt"), dir.path().join("tls.key"));
    let config = WebListenerConfig { certificate: certificate.clone(), key: key.clone(), ..config() };
    let stop = CancellationToken::new();
    let open = || open(config.clone(), JwksCache::default(), Router::new(), &stop).unwrap();
    let web = open();
    assert_eq!(web.address(), None);
    let (to, mut receiver) = watch::channel(None);
    let serving = tokio::spawn(web.serve(move |why| drop(to.send_replace(why))));
    let why = receiver.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    assert!(why.contains("tls.crt"), "{why}");

    let own = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let params = rcgen::CertificateParams::new(vec!["pages.test".to_owned()]).unwrap();
    std::fs::write(&certificate, params.self_signed(&own).unwrap().pem()).unwrap();
    std::fs::write(&key, own.serialize_pem()).unwrap();
    std::fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
    assert!(open().address().is_some());
    stop.cancel();
    serving.await.unwrap();
}
