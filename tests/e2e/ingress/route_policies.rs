//! Tests logins, buffering and compression for single rules of a public site. The test's own server is the backend and the authorizer.

use super::access::read_head;
use anyhow::{Result, ensure};
use sealane_demo::harness::ingress::{HTTP_PORT, LocalIngress};
use sealane_demo::harness::{LabCluster, wait};
use sealane_jwt::testing::TestKey;
use sealane_lab::WAIT_TIMEOUT;
use serde_json::json;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const SERVER_PORT: u16 = 18_091;
const MANIFESTS: &str = r"
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public, namespace: shop}
spec:
  gatewayClassName: sealane
  infrastructure: {parametersRef: {group: '', kind: ConfigMap, name: site}}
  listeners: [{name: http, port: $HTTP_PORT, protocol: HTTP}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: site, namespace: shop}
data: {parameters.yaml: 'proxy: {proxyProtocolSources: [127.0.0.0/8], unlimitedSources: [0.0.0.0/0]}'}
---
apiVersion: v1
kind: Service
metadata: {name: site, namespace: shop}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: site, namespace: shop, labels: {kubernetes.io/service-name: site}}
addressType: IPv4
ports: [{port: $SERVER_PORT}]
endpoints: [{addresses: [$SERVER_IP]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: site, namespace: shop}
spec:
  parentRefs: [{name: public}]
  hostnames: [site.test]
  rules:
    - backendRefs: &site [{name: site, port: 80}]
    - {name: admin, matches: [{path: {value: /admin}}], backendRefs: *site}
    - {name: api, matches: [{path: {value: /api}}], backendRefs: *site}
    - {name: session, matches: [{path: {value: /session}}], backendRefs: *site}
    - {name: forms, matches: [{path: {value: /forms}}], backendRefs: *site}
    - {matches: [{path: {value: /sticky}}], backendRefs: *site, sessionPersistence: {sessionName: pod}}
    - matches: [{path: {value: /filter}}]
      backendRefs: *site
      filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: site, port: 80}, http: {path: /auth}}}]
---
apiVersion: sealane.dev/v1alpha1
kind: AccessPolicy
metadata: {name: admin, namespace: shop}
spec:
  targetRef: {kind: HTTPRoute, name: site, sectionName: admin}
  rules:
    - http:
        authorizer: {service: site, port: 80, protocol: HTTP, timeout: 10s, path: /auth, admitStatuses: [202],
          requestHeaders: [cookie], responseHeaders: [x-user], clientHeaders: [set-cookie]}
---
apiVersion: sealane.dev/v1alpha1
kind: AccessPolicy
metadata: {name: api, namespace: shop}
spec:
  targetRef: {kind: HTTPRoute, name: site, sectionName: api}
  rules:
    - http:
        token: {issuer: login, anyAudience: true, jwks: '$JWKS', claimHeaders: {x-email: email}, payloadHeader: x-payload,
          from: [{header: x-token}, {cookie: token}, {queryParameter: token}]}
    - deny: {http: {paths: ['/api/secret*', '*/env', '/api/{*}/keys']}}
    - deny: {http: {headers: [{name: user-agent, values: ['*bot*']}]}}
---
apiVersion: sealane.dev/v1alpha1
kind: AccessPolicy
metadata: {name: session, namespace: shop}
spec:
  targetRef: {kind: HTTPRoute, name: site, sectionName: session}
  rules:
    - http:
        authorizer: {service: site, port: 80, protocol: HTTP, timeout: 10s, path: /auth, admitStatuses: [202],
          requestHeaders: [cookie], responseHeaders: [x-id-token]}
        token: {issuer: login, anyAudience: true, jwks: '$JWKS', claimHeaders: {x-email: email}, fromAuthorizer: true,
          from: [{header: x-id-token}]}
---
apiVersion: sealane.dev/v1alpha1
kind: TrafficPolicy
metadata: {name: forms, namespace: shop}
spec:
  targetRef: {kind: HTTPRoute, name: site, sectionName: forms}
  bufferBodyBytes: 4
  compression: {minBytes: 0}
";

/// Repeats each head in `X-Seen`. As the authorizer at `/auth`, it admits a request with a session, and gives the session 1 this token.
async fn serve(listener: TcpListener, token: String) {
    let mut connections = JoinSet::new();
    while let Ok((mut stream, _)) = listener.accept().await {
        let token = token.clone();
        connections.spawn(async move {
            let head = read_head(&mut stream).await?;
            let token = if head.contains("session=1") { &token } else { "a.b.c" };
            let start = match (head.contains(" /auth"), head.contains("cookie: session")) {
                (true, true) => "202 Accepted\r\nX-User: ann\r\nSet-Cookie: session=renewed",
                (true, false) => "401 Unauthorized",
                (false, _) => "200 OK",
            };
            let seen = head.replace("\r\n", "|");
            let rest = "Connection: close\r\nContent-Type: text/plain\r\nContent-Length: 2\r\n\r\nok";
            stream
                .write_all(
                    format!("HTTP/1.1 {start}\r\nX-Id-Token: {token}\r\nX-Seen: {seen}\r\n{rest}").as_bytes(),
                )
                .await?;
            anyhow::Ok(stream.read_to_end(&mut Vec::new()).await?)
        });
    }
}

/// Sends a request as a TCP load balancer does. `rest` follows the header `Host`, and has `|` for each line break.
async fn call(to: SocketAddr, line: &str, rest: &str) -> Result<String> {
    let mut stream = TcpStream::connect(to).await?;
    let request = format!("PROXY TCP4 192.0.2.7 192.0.2.1 4096 80|{line} HTTP/1.1|Host: site.test|{rest}||");
    stream.write_all(request.replace('|', "\r\n").as_bytes()).await?;
    read_head(&mut stream).await
}

async fn check_requests(http: SocketAddr, token: &str) -> Result<()> {
    let (in_header, in_cookie) =
        (format!("X-Token: {token}|X_Email: forged"), format!("Cookie: a=b; token={token}"));
    let (in_query, of_bot) = (format!("GET /api?token={token}"), format!("{in_header}|User-Agent: a bot"));
    let with_own_token = format!("Cookie: session=2|X-Id-Token: {token}");
    for (line, rest, expected) in [
        ("GET /", "X-Forwarded-For: forged|X-User: forged|X-Email: forged", "|x-forwarded-for: 192.0.2.7|"),
        ("GET /", "X-Forwarded-Host: forged", "|x-forwarded-host: site.test|"),
        ("GET /admin/users", "A: b", "http/1.1 401"),
        ("GET /ADMIN/users", "A: b", "http/1.1 401"),
        ("GET /admin;x/users", "A: b", "http/1.1 401"),
        ("GET /admin%2Fusers", "A: b", "http/1.1 401"),
        ("GET /admin/users?a", "A: b", "|x-forwarded-uri: /admin/users?a|"),
        ("GET /admin", "Cookie: session=1|X-User: forged", "|x-user: ann|"),
        ("GET /admin", "Cookie: session=1", "\r\nset-cookie: session=renewed"),
        ("GET /session", "Cookie: session=1|X.Id.Token: forged", "|x-email: ann@example.com|"),
        ("GET /session", with_own_token.as_str(), "error=\"invalid_token\""),
        ("GET /filter", "A: b", "http/1.1 401"),
        ("GET /api", "X-Token: a.b.c", "http/1.1 401"),
        ("GET /api", in_header.as_str(), "|x-email: ann@example.com|"),
        ("GET /api", in_header.as_str(), "|x-payload: eyj"),
        ("GET /api/secrets", in_header.as_str(), "http/1.1 403"),
        ("GET /api/v1/env", in_header.as_str(), "http/1.1 403"),
        ("GET /api/v1/keys", in_header.as_str(), "http/1.1 403"),
        ("GET /api/v1/users", in_header.as_str(), "http/1.1 200"),
        ("GET /api", in_cookie.as_str(), "|x-email: ann@example.com|"),
        (in_query.as_str(), "A: b", "|x-email: ann@example.com|"),
        ("GET /api", of_bot.replace("User-Agent", "User_Agent").as_str(), "http/1.1 403"),
        ("GET /api", of_bot.as_str(), "http/1.1 403"),
        ("POST /forms", "Transfer-Encoding: chunked||2|ab|1|c|0", "|content-length: 3|"),
        ("POST /forms", "Transfer-Encoding: chunked||5|abcde|0", "http/1.1 413"),
        ("GET /forms", "Accept-Encoding: gzip, zstd", "\r\ncontent-encoding: zstd"),
        ("GET /", "Accept-Encoding: gzip, zstd", "\r\ncontent-length: 2"),
        ("GET /sticky", "A: b", "\r\nset-cookie: pod="),
    ] {
        let head = call(http, line, rest).await?;
        ensure!(
            head.contains(expected) && !head.contains("forged"),
            "{line}\n{rest}\nlacks {expected:?}:\n{head}"
        );
    }
    Ok(())
}

/// Replaces the Gateway's listeners and policies.
pub(super) async fn check_policies_of_routes(cluster: &LabCluster, gateway: &LocalIngress) -> Result<()> {
    let (server, key, mut tasks) =
        (gateway.socket(SERVER_PORT), TestKey::generate("ES256", "a"), JoinSet::new());
    let token = key.sign(&json!({"iss": "login", "email": "ann@example.com", "exp": 4_102_444_800_u64}));
    tasks.spawn(serve(TcpListener::bind(server).await?, token.clone()));
    let manifests = MANIFESTS
        .replace("$HTTP_PORT", &HTTP_PORT.to_string())
        .replace("$SERVER_PORT", &SERVER_PORT.to_string())
        .replace("$SERVER_IP", &server.ip().to_string())
        .replace("$JWKS", &key.jwks());
    cluster.remove("AccessPolicy")?;
    cluster.remove("TrafficPolicy")?;
    cluster.apply("shop.public.gateway", &manifests)?;
    let are_decided = async || check_requests(gateway.socket(HTTP_PORT), &token).await.map(|()| true);
    wait::until_true("each request gets its response", WAIT_TIMEOUT, are_decided).await.map(drop)
}
