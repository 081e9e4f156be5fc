//! The AccessPolicy that makes the called sidecar parse and authorize each request.

use super::sealane::{self, SealaneChain};
use anyhow::Result;
use sealane_demo::harness::{LocalLab, http, wait};
use std::net::SocketAddr;
use std::time::Duration;

/// The timeout for the policy to be enforced.
const POLICY_TIMEOUT: Duration = Duration::from_secs(20);

/// Allows only the requests of the loads, and waits until another request is denied.
pub(super) async fn enforce(lab: &LocalLab, chain: &SealaneChain, entry: SocketAddr) -> Result<()> {
    let ports = [sealane::backend(lab).port(), sealane::grpc_backend(lab).port()];
    let policy = format!(
        "apiVersion: sealane.dev/v1alpha1
kind: AccessPolicy
metadata: {{name: echo, namespace: shop}}
spec:
  podSelector: {{}}
  rules:
  - http:
      identities: ['*/ns/shop/sa/client']
      ports: {ports:?}
      methods: [GET, POST]
      paths: [/1k, /sealane.test.Echo/*]
"
    );
    chain.apply_at_called("policy", &policy)?;
    let is_denied = async || Ok(http::get(entry, "/denied").await?.status == 403);
    wait::until_true("the access rule is enforced", POLICY_TIMEOUT, is_denied).await?;
    chain.wait_until_reachable().await.map(drop)
}
