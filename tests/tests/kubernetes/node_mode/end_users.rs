//! A deny, a token and an authorizer make a worker capture their port, without a restart and without `mtls: Strict`.

use super::fixture::{CLUSTER, Shop, eventually};
use super::load::Connection;
use crate::end_user_fixture::{CLOSED_PORT, PORT, REQUESTS, policy};
use anyhow::{Result, ensure};
use serde_json::json;
use std::net::SocketAddr;

pub(crate) async fn deny_token_and_authorizer_apply_to_plaintext_callers(shop: &Shop<'_>) -> Result<()> {
    // As an authorizer, `server` admits every request. The Service `absent` does not exist.
    let authorizers = [("/admitted", "server"), ("/failed", "absent")].map(|(path, service)| {
        let authorizer = json!({"service": service, "port": 80, "protocol": "HTTP"});
        json!({"http": {"ports": [PORT], "paths": [path], "authorizer": authorizer}})
    });
    shop.0.apply(CLUSTER, &policy("client", &authorizers).to_string()).await?;
    let (caller, address) = (shop.network("plain").await?, shop.pod("client").await?.address()?);
    let connect = |port: u16| caller.within(|| Connection::open(SocketAddr::new(address, port)));
    let asked = [("/admitted", "forged", 200), ("/failed", "forged", 503)];
    for (path, token, expected) in REQUESTS.into_iter().chain(asked) {
        eventually(&format!("{path} gets {expected}"), async || {
            let status = connect(PORT)?.status(path, token)?;
            ensure!(status == expected, "it gets {status}");
            Ok(true)
        })
        .await?;
    }
    ensure!(connect(CLOSED_PORT).is_err(), "a port that no rule names is captured");
    shop.kubectl(&["delete", "accesspolicy/end-users"]).await?;
    eventually("the pod needs no token", async || shop.call("plain", "client").await.map(|()| true)).await
}
