//! Tests who may enter through a Gateway. The test's own server is both the backend and the authorizer.

use super::wait_for_output;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::ingress::{HTTP_PORT, LocalIngress};
use sealane_demo::harness::{LabCluster, LocalFederation, wait};
use sealane_jwt::testing::TestKey;
use sealane_lab::WAIT_TIMEOUT;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

const TCP_PORT: u16 = 18_432;
const SERVER_PORT: u16 = 18_090;
const WEBSOCKET: &str = "Host: ws.test\r\nConnection: Upgrade\r\nUpgrade: websocket";

/// The test's connections come from a trusted proxy, so that `X-Forwarded-For` can name any client.
fn manifests(server: SocketAddr) -> String {
    let object = |version: &str, kind: &str, mut fields: Value| {
        fields["apiVersion"] = json!(version);
        fields["kind"] = json!(kind);
        fields["metadata"] = json!({"name": "public", "namespace": "shop", "labels": {"kubernetes.io/service-name": "public"}});
        format!("{fields}\n")
    };
    let of_gateway_api =
        |kind, spec: Value| object("gateway.networking.k8s.io/v1", kind, json!({"spec": spec}));
    let route = |kind, rule: Value| {
        of_gateway_api(kind, json!({"parentRefs": [{"name": "public"}], "rules": [rule]}))
    };
    let backends = json!([{"name": "public", "port": 80}]);
    let cors =
        json!({"type": "CORS", "cors": {"allowOrigins": ["https://app.test"], "allowMethods": ["PUT"]}});
    let gateway = json!({
        "gatewayClassName": "sealane",
        "infrastructure": {"parametersRef": {"group": "", "kind": "ConfigMap", "name": "public"}},
        "listeners": [{"name": "http", "port": HTTP_PORT, "protocol": "HTTP"}, {"name": "tcp", "port": TCP_PORT, "protocol": "TCP"}],
    });
    let slice = json!({"addressType": "IPv4", "ports": [{"port": server.port()}], "endpoints": [{"addresses": [server.ip()]}]});
    [
        of_gateway_api("Gateway", gateway),
        route(
            "HTTPRoute",
            json!({"backendRefs": backends, "filters": [cors], "matches": [{"path": {"value": "/app"}}]}),
        ),
        route("TCPRoute", json!({"backendRefs": backends})),
        object(
            "v1",
            "ConfigMap",
            json!({"data": {"parameters.yaml": "proxy: {trustedProxies: [127.0.0.0/8]}"}}),
        ),
        object("v1", "Service", json!({"spec": {"ports": [{"port": 80}]}})),
        object("discovery.k8s.io/v1", "EndpointSlice", slice),
    ]
    .join("---\n")
}

fn apply_policy(cluster: &LabCluster, kind: &str, mut spec: Value) -> Result<()> {
    spec["targetRef"] = json!({"kind": "Gateway", "name": "public"});
    let metadata = json!({"name": "entry", "namespace": "shop"});
    let policy =
        json!({"apiVersion": "sealane.dev/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec});
    cluster.apply(kind, &format!("{policy}\n"))
}

/// Reads a head, in lower case.
pub(super) async fn read_head(stream: &mut TcpStream) -> Result<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(timeout(WAIT_TIMEOUT * 4, stream.read_u8()).await??);
    }
    Ok(String::from_utf8(head)?.to_lowercase())
}

/// Accepts every request and upgrade but those for `/refused`, and repeats its head in `X-Seen`.
async fn serve(listener: TcpListener) {
    let mut connections = JoinSet::new();
    while let Ok((mut stream, _)) = listener.accept().await {
        connections.spawn(async move {
            while let Ok(head) = read_head(&mut stream).await {
                let start = match head.contains("websocket") {
                    true => "101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket",
                    false if head.contains("/refused") => "403 Forbidden\r\nContent-Length: 0",
                    false => "200 OK\r\nContent-Length: 0",
                };
                let seen = head.replace("\r\n", "|");
                stream.write_all(format!("HTTP/1.1 {start}\r\nX-Seen: {seen}\r\n\r\n").as_bytes()).await.ok();
            }
        });
    }
}

async fn send(to: SocketAddr, line: &str, headers: &str) -> Result<(String, TcpStream)> {
    let mut stream = TcpStream::connect(to).await?;
    stream.write_all(format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).await?;
    let head = read_head(&mut stream).await?;
    ensure!(
        !head.contains("entry") && !head.contains("forged"),
        "a policy's name or a forged header: {head}"
    );
    Ok((head, stream))
}

async fn wait_for_response(to: SocketAddr, headers: &str, text: &str) -> Result<()> {
    let has_text = async || {
        let (head, _) = send(to, "GET /app", headers).await?;
        ensure!(head.contains(text), "{head}");
        Ok(true)
    };
    wait::until_true(&format!("a response has {text:?}"), WAIT_TIMEOUT, has_text).await.map(drop)
}

async fn check_requests(http: SocketAddr, token: &str) -> Result<()> {
    let from_app = "Host: api.test\r\nOrigin: https://app.test";
    let preflight = format!("{from_app}\r\nAccess-Control-Request-Method: PUT");
    let with_token = format!("Host: api.test\r\nX-Seen: forged\r\nAuthorization: Bearer {token}");
    let sso = "Host: sso.test\r\nX-Forwarded-For: 192.0.2.7\r\nX-Forwarded-Proto: https";
    for (line, headers, expected) in [
        ("GET /app", "Host: other.test", "http/1.1 403"),
        ("GET /app", "Host: A.Corp.test.:80\r\nX-Forwarded-For: 192.0.2.7, 203.0.113.1", "http/1.1 403"),
        ("GET /app", "Host: a.corp.test\r\nX-Forwarded-For: 192.0.2.7", "http/1.1 200"),
        ("GET /app", from_app, "http/1.1 401"),
        ("GET /app", from_app, "access-control-allow-origin: https://app.test"),
        ("OPTIONS /app", preflight.as_str(), "access-control-allow-methods: put"),
        ("OPTIONS /without-cors", preflight.as_str(), "http/1.1 401"),
        ("GET /app", with_token.as_str(), "http/1.1 200"),
        ("GET /app/x/../admin", with_token.as_str(), "http/1.1 403"),
        (
            "GET /x/../app",
            sso,
            "x-seen: get /check/app http/1.1|host: sso.test|x-forwarded-for: 192.0.2.7|x-forwarded-proto: https|",
        ),
    ] {
        let (head, _) = send(http, line, headers).await?;
        ensure!(head.contains(expected), "{line}\n{headers}\n{head}");
    }
    Ok(())
}

/// Replaces the Gateway's listeners.
pub(super) async fn check_who_may_enter(
    federation: &LocalFederation,
    cluster: &LabCluster,
    gateway: &LocalIngress,
) -> Result<()> {
    let [http, tcp, server] = [HTTP_PORT, TCP_PORT, SERVER_PORT].map(|port| gateway.socket(port));
    let mut tasks = JoinSet::new();
    tasks.spawn(serve(TcpListener::bind(server).await?));
    cluster.apply("shop.public.gateway", &manifests(server))?;
    wait_for_response(http, WEBSOCKET, "http/1.1 101").await?;
    wait_for_response(tcp, "Host: a", "http/1.1 200").await?;
    let mut open = [send(http, "GET /app", WEBSOCKET).await?.1, send(tcp, "GET /", "Host: a").await?.1];

    let key = TestKey::generate("ES256", "a");
    let authorizer = json!({"service": "public", "port": 80, "protocol": "HTTP", "timeout": "10s",
        "pathPrefix": "/check", "responseHeaders": ["x-seen"]});
    let rules = json!([
        {"hosts": ["*.corp.test"]},
        {"deny": {"hosts": ["a.corp.test"], "except": {"addresses": ["192.0.2.0/24"]}}},
        {"deny": {"http": {"paths": ["/app/admin"]}}},
        {"http": {"hosts": ["api.test"], "token": {"issuer": "login", "audiences": ["api"], "jwks": key.jwks()}}},
        {"http": {"hosts": ["sso.test"], "authorizer": authorizer}},
    ]);
    apply_policy(cluster, "AccessPolicy", json!({"mode": "Audit", "rules": rules}))?;
    apply_policy(cluster, "TrafficPolicy", json!({"rateLimit": {"perCaller": 1}}))?;
    // Each round has new clients, whose buckets are full.
    let rounds = AtomicU16::new(0);
    let from =
        |round: u16, rest: &str| format!("Host: other.test\r\nX-Forwarded-For: 2001:db8:{round:x}:{rest}");
    let shares_a_limit = async || {
        let (round, mut statuses) = (rounds.fetch_add(1, Ordering::Relaxed), Vec::new());
        for rest in ["a::1", "a::2", "b::1"] {
            statuses.push(send(http, "GET /app", &from(round, rest)).await?.0[9..12].to_owned());
        }
        Ok(statuses == ["200", "429", "200"])
    };
    wait::until_true("only the clients of one /64 share a limit", WAIT_TIMEOUT, shares_a_limit).await?;
    for stream in &mut open {
        stream.write_all(b"ping\r\n\r\n").await?;
        read_head(stream).await.context("an audit policy ends no connection")?;
    }

    apply_policy(cluster, "TrafficPolicy", json!({"rateLimit": {"perCaller": 1000}}))?;
    apply_policy(cluster, "AccessPolicy", json!({"rules": rules}))?;
    for stream in &mut open {
        ensure!(timeout(WAIT_TIMEOUT, stream.read_u8()).await.context("the connection is revoked")?.is_err());
    }
    ensure!(send(tcp, "GET /", "Host: a").await.is_err(), "no rule admits a TCP connection");
    let token = key.sign(&json!({"iss": "login", "aud": "api", "exp": 4_102_444_800_u64}));
    let are_decided = async || check_requests(http, &token).await.map(|()| true);
    wait::until_true("each request gets its response", WAIT_TIMEOUT, are_decided).await?;
    wait_for_output(federation, &["explain", &format!("http://other.test:{HTTP_PORT}/app")], "shop/entry")
        .await?;

    wait_for_output(federation, &["stat", "-o", "json"], r#""counts_connections": true"#).await?;

    apply_policy(cluster, "TrafficPolicy", json!({"rateLimit": {"perCaller": 1}}))?;
    let is_limited =
        async || Ok(send(http, "GET /app/refused", "Host: sso.test").await?.0.starts_with("http/1.1 429"));
    wait::until_true("the rate limit protects the authorizer", WAIT_TIMEOUT, is_limited).await?;

    apply_policy(cluster, "AccessPolicy", json!({"rules": [{"deny": {"addresses": ["192.0.2"]}}]}))?;
    wait_for_response(http, "Host: b.corp.test", "http/1.1 403").await
}
