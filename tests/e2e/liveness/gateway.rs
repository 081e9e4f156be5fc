//! How other clusters see a gateway that has died or is draining.

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::{LabClusterSpec, TrafficGenerator, http, inspect, wait};
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, call, in_lab};

#[test]
fn a_dead_gateway_is_not_ready_until_it_is_back() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let client = pair.federation.client()?;
        let is_ready = async || -> Result<bool> {
            let gateways = client.cluster("west").await?.cluster.gateways;
            Ok(!gateways.is_empty() && gateways.iter().all(|gateway| gateway.ready))
        };
        wait::until_true("the gateway is ready", WAIT_TIMEOUT, async || is_ready().await).await?;
        pair.west.gateway.take().context("west has no gateway")?.kill();
        wait::until_true("the dead gateway is not ready", WAIT_TIMEOUT, async || Ok(!is_ready().await?))
            .await?;
        pair.west.resume_gateway().await?;
        wait::until_true("the gateway is ready again", WAIT_TIMEOUT, async || is_ready().await).await?;
        pair.wait_for_answer("west/echo-1").await?;
        Ok(())
    });
}

#[test]
fn the_second_gateway_of_one_pod_takes_over_while_the_servers_are_down() {
    in_lab(async |lab| {
        let second = lab.socket(3, 20, 15_443).to_string();
        let west =
            LabClusterSpec { agent: vec![format!("--gateway={second}")], ..LabClusterSpec::new("west", 3) };
        let mut pair = ClusterPair::with(lab, 1, LabClusterSpec::new("east", 1), west).await?;
        let token = pair.west.workload_token("second", &["--gateway"]).await?;
        let arguments =
            ["proxy", "--role=gateway", "--inbound", &second, "--token-file", &token.to_string_lossy()];
        let mut gateway = pair.west.launcher().start("west-gateway-2", &arguments)?;
        gateway.ready().await?;
        wait::until_true("the caller has the second gateway", WAIT_TIMEOUT, async || {
            let config: serde_json::Value =
                http::get(pair.east.pod("client")?.admin, "/config").await?.json()?;
            Ok(config["outbound"].to_string().contains(&second))
        })
        .await?;
        pair.federation.kill_all();
        pair.west.gateway.take().context("west has no gateway")?.kill();
        // A call that sends early data before the caller has seen the session end cannot be retried.
        let admin = pair.east.pod("client")?.admin;
        wait::until_true("the caller's session has ended", WAIT_TIMEOUT, async || {
            Ok(inspect::metric(admin, "sealane_proxy_sessions_active", &[]).await? == 0)
        })
        .await?;
        for _ in 0..20 {
            call(&pair.east, "echo").await?;
        }
        Ok(())
    });
}

#[test]
fn the_only_gateway_is_reported_as_draining_and_serves_while_it_lingers() {
    in_lab(async |lab| {
        let west =
            LabClusterSpec { proxies: vec!["--linger=600s".to_owned()], ..LabClusterSpec::new("west", 3) };
        let mut pair = ClusterPair::with(lab, 1, LabClusterSpec::new("east", 1), west).await?;
        let (admin, entry) =
            (pair.east.pod("client")?.admin, pair.east.pod("client")?.calls("shop/echo:80")?);
        let traffic = TrafficGenerator::start(entry);
        pair.west.gateway.as_ref().context("west has no gateway")?.signal(Signal::TERM)?;
        wait::until_true("status says that the gateway drains", WAIT_TIMEOUT, async || {
            let status = pair.federation.sealane(&["status"]).await?;
            ensure!(status.contains("is draining") && !status.contains("firewall"), "{status}");
            Ok(true)
        })
        .await?;
        wait::until_ok("west's gateway is not ready", WAIT_TIMEOUT, async || {
            let west = pair.federation.sealane(&["clusters", "west"]).await?;
            ensure!(west.contains("not ready (draining)"), "{west}");
            Ok(())
        })
        .await?;
        let is_last_resort = async || -> Result<bool> {
            let config: serde_json::Value = http::get(admin, "/config").await?.json()?;
            Ok(config["outbound"].to_string().contains(r#""draining":true"#))
        };
        wait::until_true("the caller has it as a last resort", WAIT_TIMEOUT, async || is_last_resort().await)
            .await?;
        call(&pair.east, "echo").await?;
        let tally = traffic.stop().await;
        ensure!(tally.failed == 0, "{tally:?}");

        pair.west.gateway.take().context("west has no gateway")?.kill();
        pair.west.resume_gateway().await?;
        wait::until_true("its successor is ready", WAIT_TIMEOUT, async || Ok(!is_last_resort().await?))
            .await?;
        pair.wait_for_answer("west/echo-1").await.map(drop)
    });
}
