//! Tests deny, token and authorizer rules, from the manifest to the called sidecar, and back to `tap` and `explain`.

use anyhow::{Context, Result, ensure};
use sealane_api::CallSide;
use sealane_demo::harness::{LocalLab, wait};
use sealane_jwt::testing::TestKey;
use sealane_lab::fixtures::http_mesh::{self as fixture, APP_PORT, wait_for_status};
use sealane_lab::fixtures::telemetry::ObservedMesh;
use sealane_lab::{WAIT_TIMEOUT, in_lab};
use serde_json::{Value, json};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

fn policy(namespace: &str, rule: &Value) -> String {
    let metadata = json!({"name": "users", "namespace": namespace});
    json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "AccessPolicy", "metadata": metadata, "spec": {"rules": [rule]}}).to_string()
}

async fn wait_for_response(address: SocketAddr, token: &str, text: &str) -> Result<()> {
    let request =
        format!("GET / HTTP/1.1\r\nHost: cart\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n\r\n");
    let has_text = async || {
        let (mut stream, mut response) = (TcpStream::connect(address).await?, String::new());
        stream.write_all(request.as_bytes()).await?;
        stream.read_to_string(&mut response).await?;
        ensure!(response.contains(text), "{response}");
        Ok(true)
    };
    wait::until_true(&format!("a response has {text:?}"), WAIT_TIMEOUT, has_text).await.map(drop)
}

async fn check_tools_name_the_rules(lab: &LocalLab, mesh: &ObservedMesh) -> Result<()> {
    let _traffic = mesh.call_steadily(["/", "/admin"]);
    let are_named = async || {
        let tapped = mesh.tap(&["--count", "20"]).await?;
        let (_, explained) = mesh.run(lab, &["explain", "shop/cart", "--from", "east"]).await?;
        for rule in ["sealane-system/users rules[0]", "shop/users rules[0]"] {
            let is_tapped = |side| tapped.iter().any(|one| one.side == side && one.reason.contains(rule));
            ensure!(is_tapped(CallSide::Calling) && is_tapped(CallSide::Called), "{tapped:?}");
            ensure!(explained.contains(rule), "{explained}");
        }
        Ok(true)
    };
    wait::until_true("tap and explain name the rules", WAIT_TIMEOUT, are_named).await.map(drop)
}

#[test]
fn deny_token_and_authorizer_hold_together_and_after_a_restart_without_the_agent() {
    in_lab(async |lab| {
        let mut mesh = ObservedMesh::start(lab, &["--allow-tap", "--access-log", "all"]).await?;
        let (address, key) = (mesh.address, TestKey::generate("ES256", "a"));
        let token = key.sign(&json!({"iss": "login", "aud": "cart", "exp": 4_102_444_800_u64}));
        let deny = json!({"deny": {"http": {"ports": [APP_PORT], "paths": ["/admin/*"]}}});
        let allow = json!({"http": {
            "ports": [APP_PORT],
            "token": {"issuer": "login", "audiences": ["cart"], "jwks": key.jwks()},
            "authorizer": {"service": "check", "namespace": "auth", "port": 80, "protocol": "HTTP"},
        }});
        mesh.west.apply("owner.policy", &policy("sealane-system", &deny))?;
        mesh.west.apply("shop.policy", &policy("shop", &allow))?;
        wait_for_status(address, "//Admin", 403).await?;
        wait_for_status(address, "/", 401).await?;
        wait_for_response(address, &token, "auth/check").await?;

        let mut authorizer = fixture::server_pod(lab, &mesh.west, "check", 2).meshed();
        authorizer.namespace = "auth".to_owned();
        let _admits_all = fixture::start_echo_pod(&mut mesh.west, "check", authorizer).await?;
        mesh.west.serve("auth", "check", 80)?;
        wait_for_response(address, &token, "200 OK").await?;
        check_tools_name_the_rules(lab, &mesh).await?;

        // A new policy is saved before it applies, and with it the keys and the authorizer's endpoints.
        let deny = json!({"deny": {"http": {"ports": [APP_PORT], "paths": ["/broken"]}}});
        mesh.west.apply("owner.policy", &policy("sealane-system", &deny))?;
        wait_for_status(address, "/broken", 403).await?;
        let sidecar = mesh.west.pod_mut("cart-1")?.sidecar.take().context("no sidecar")?;
        ensure!(!sidecar.log_text().contains(&token), "the token is in the log");
        mesh.west.kill_agent();
        sidecar.kill();
        mesh.west.resume_pod(fixture::server_pod(lab, &mesh.west, "cart", 1)).await?;
        wait_for_response(address, &token, "200 OK").await?;
        wait_for_status(address, "/broken", 403).await
    });
}
