//! Tests recovery when an agent is down for longer than its proxies' certificates are valid.

use anyhow::{Result, ensure};
use sealane_demo::harness::{LabClusterSpec, http, inspect, wait};
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, call, in_lab};
use std::net::SocketAddr;

/// The lifetime of the proxies' certificates.
const CERTIFICATE_TTL: &str = "4s";

#[test]
fn proxies_whose_certificates_expired_come_back_with_their_agent() {
    in_lab(async |lab| {
        let mut west = LabClusterSpec::new("west", 3);
        west.agent = ["--svid-ttl", CERTIFICATE_TTL].map(str::to_owned).to_vec();
        let mut pair = ClusterPair::with(lab, 1, LabClusterSpec::new("east", 1), west).await?;
        pair.west.kill_agent();
        let (gateway, sidecar) = (pair.west.gateway_admin(), pair.west.pod("echo-1")?.admin);
        for proxy in [gateway, sidecar] {
            wait::until_true("the proxy's certificate expires", WAIT_TIMEOUT, async || {
                Ok(inspect::metric(proxy, "sealane_proxy_certificate_expired", &[]).await? == 1)
            })
            .await?;
        }
        ensure!(call(&pair.east, "echo").await.is_err(), "an expired certificate is accepted");
        let ready = async |proxy: SocketAddr| -> Result<bool> {
            Ok(http::get(proxy, "/readyz").await?.status == 200)
        };
        ensure!(!ready(gateway).await? && ready(sidecar).await?, "others can stand in for a gateway alone");
        pair.west.start_agent().await?;
        pair.wait_for_answer("west/echo-1").await?;
        wait::until_true("the gateway is ready again", WAIT_TIMEOUT, async || ready(gateway).await).await?;
        Ok(())
    });
}
