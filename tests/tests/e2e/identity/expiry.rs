//! An agent that is down for longer than its proxies' certificates last.

use anyhow::{Result, ensure};
use sealane_demo::harness::{SiteSpec, http, inspect, wait};
use sealane_tests::{PATIENCE, Pair, call, in_lab};
use std::net::SocketAddr;

/// The lifetime of the proxies' certificates.
const LIFE: &str = "4s";

#[test]
fn proxies_whose_certificates_expired_come_back_with_their_agent() {
    in_lab(async |lab| {
        let mut west = SiteSpec::new("west", 3);
        west.agent = ["--svid-ttl", LIFE].map(str::to_owned).to_vec();
        let mut pair = Pair::with(lab, 1, SiteSpec::new("east", 1), west).await?;
        pair.west.kill_agent();
        let (gateway, sidecar) = (pair.west.gateway_admin(), pair.west.pod("echo-1")?.admin);
        for proxy in [gateway, sidecar] {
            wait::until_true("the proxy's certificate expires", PATIENCE, async || {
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
        pair.answered("west/echo-1").await?;
        wait::until_true("the gateway is ready again", PATIENCE, async || ready(gateway).await).await?;
        Ok(())
    });
}
