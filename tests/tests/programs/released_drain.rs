//! Tests a drain with the servers, an agent and the proxies of the latest release.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, TrafficGenerator, inspect, wait,
};
use sealane_demo::topology::DemoEnvironment;
use sealane_lab::fixtures::route_commands::{deploy, run};
use sealane_tests::previous_release::{self, ReleaseChoice};
use sealane_tests::{WAIT_TIMEOUT, in_lab, skip};
use serde_json::Value;

/// After this many responses in a row from one cluster, that cluster has all calls.
const CONSECUTIVE_RESPONSES: usize = 20;

/// Stops the server, and starts the version of `lab` on its directory.
pub(crate) async fn replace_server(federation: &mut LocalFederation, lab: &LocalLab) -> Result<()> {
    federation.servers[0].process.take().context("no server runs")?.terminate().await?;
    *federation = LocalFederation::stopped(lab, 1);
    federation.start(0).await?;
    federation.leader().await.map(drop)
}

async fn wait_until_served_by(from: &LabCluster, cluster: &str) -> Result<()> {
    wait::until_ok(&format!("{cluster} serves the calls of {}", from.name()), WAIT_TIMEOUT, async || {
        for _ in 0..CONSECUTIVE_RESPONSES {
            let greeting = DemoEnvironment::call(from, "cart").await?;
            ensure!(greeting.cluster == cluster, "{} responded", greeting.name);
        }
        Ok(())
    })
    .await
}

/// Waits until `status` has a problem with this code that names a cluster.
async fn wait_for_problem(federation: &LocalFederation, code: &str, cluster: &str) -> Result<()> {
    wait::until_ok(&format!("status names {cluster} in {code}"), WAIT_TIMEOUT, async || {
        let status: Value = serde_json::from_str(&federation.sealane(&["status", "-o", "json"]).await?)?;
        let mut problems = status["problems"].as_array().into_iter().flatten();
        let is_named =
            problems.any(|problem| problem["code"] == code && problem.to_string().contains(cluster));
        ensure!(is_named, "{}", status["problems"]);
        Ok(())
    })
    .await
}

/// All of `east` is of the release. In `west`, only the calling proxy is.
#[test]
fn released_agents_and_proxies_keep_working_during_a_drain() {
    if let Some(reason) = previous_release::missing(ReleaseChoice::Latest) {
        return skip("released_agents_and_proxies_keep_working_during_a_drain", &reason);
    }
    in_lab(async |lab| {
        let release = tokio::task::spawn_blocking(|| previous_release::find(ReleaseChoice::Latest)).await??;
        let released = &lab.with_binary(&release.binary);
        let mut federation = LocalFederation::create(released, &[]).await?;
        let mut east = LabCluster::enrol(&federation, released, LabClusterSpec::new("east", 1)).await?;
        let mut west = LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 3)).await?;
        for (cluster, host) in [(&mut east, 10), (&mut west, 11)] {
            deploy(lab, cluster, "cart", host).await?;
            let client = LocalPodSpec::client("client", "client", lab.address(9, host), 15_008);
            let binary = Some(release.binary.clone());
            cluster.start_pod(LocalPodSpec { binary, ..client.calling("cart", 80, 18_001) }).await?;
        }
        let mut loads = Vec::new();
        for cluster in [&east, &west] {
            let admin = cluster.pod("client")?.admin;
            let has_both = async || Ok(inspect::config(admin).await?.clusters("shop/cart").len() == 2);
            wait::until_true("the caller has both exporters", WAIT_TIMEOUT, has_both).await?;
            wait_until_served_by(cluster, cluster.name()).await?;
            loads.push(TrafficGenerator::start(DemoEnvironment::outbound_address(cluster, "cart")?));
        }

        let drain = "cluster drain west --yes";
        let (code, text) = run(lab, &federation, drain).await?;
        ensure!(code != 0, "released servers accepted a drain:\n{text}");
        replace_server(&mut federation, lab).await?;
        let (code, text) = run(lab, &federation, drain).await?;
        ensure!(code != 0 && text.contains("raise-version"), "exit code {code}:\n{text}");
        federation.sealane(&["server", "raise-version"]).await?;
        wait_until_served_by(&west, "west").await?;

        federation.sealane(&["cluster", "drain", "west", "--yes"]).await?;
        wait_until_served_by(&west, "east").await?;
        wait_for_problem(&federation, "drain-incomplete", "east").await?;
        federation.sealane(&["cluster", "undrain", "west"]).await?;
        wait_until_served_by(&west, "west").await?;
        for load in loads {
            let tally = load.stop_when_conclusive().await;
            ensure!(tally.failed == 0, "{tally:?}");
        }
        Ok(())
    });
}
