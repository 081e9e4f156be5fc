//! A fixture of one exporting and two importing clusters, each in its own network. Each reaches its peers through separate
//! TCP relays, so that tests can cut single paths.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, RecordingRelay, RequestTally,
    TrafficGenerator, inspect, wait,
};
use sealane_tests::{LEASE_TTL, WAIT_TIMEOUT, call};
use std::path::Path;
use std::time::{Duration, Instant};

/// The time within which a lost cluster must be withdrawn.
pub(super) const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A fixture in which `east` and `edge` call `shop/echo` in `west`.
pub(super) struct LivenessFixture {
    pub(super) federation: LocalFederation,
    pub(super) east: LabCluster,
    pub(super) edge: LabCluster,
    pub(super) west: LabCluster,
    /// The TCP relays through which cluster `west` reaches each federation server.
    pub(super) to_servers: Vec<RecordingRelay>,
    /// The TCP relay through which cluster `east` reaches west's gateway.
    pub(super) east_to_west: RecordingRelay,
    /// The TCP relay through which cluster `edge` reaches west's gateway.
    pub(super) edge_to_west: RecordingRelay,
}

fn relay_environment(library: &Path, relays: &[&RecordingRelay]) -> Vec<(String, String)> {
    let text: Vec<String> = relays.iter().map(|r| format!("{}>{}", r.target(), r.address())).collect();
    let preload = ("LD_PRELOAD".to_owned(), library.to_string_lossy().into_owned());
    vec![preload, ("SEALANE_ROADS".to_owned(), text.join(","))]
}

async fn client(site: &mut LabCluster, lab: &LocalLab, host: u8) -> Result<()> {
    let pod = LocalPodSpec::client("client", "client", lab.address(8, host), 15_008);
    site.start_pod(pod.calling("echo", 80, 18_001).calling("cart", 80, 18_002).calling("late", 80, 18_003))
        .await
}

impl LivenessFixture {
    pub(super) async fn new(lab: &LocalLab, library: &Path) -> Result<Self> {
        let federation = LocalFederation::of(lab, 3).await?;
        let mut to_servers = Vec::new();
        for server in &federation.servers {
            to_servers.push(RecordingRelay::start(lab.socket(10, server.number, 7443), server.grpc).await?);
        }
        let mut spec = LabClusterSpec::new("west", 3);
        spec.environment = relay_environment(library, &to_servers.iter().collect::<Vec<_>>());
        let mut west = LabCluster::enrol(&federation, lab, spec).await?;
        let gateway = west.gateway_address();
        let east_to_west = RecordingRelay::start(lab.socket(10, 101, 15_443), gateway).await?;
        let edge_to_west = RecordingRelay::start(lab.socket(10, 105, 15_443), gateway).await?;
        let importer = |name, block, road| {
            let mut spec = LabClusterSpec::new(name, block);
            spec.environment = relay_environment(library, &[road]);
            LabCluster::enrol(&federation, lab, spec)
        };
        let (mut east, mut edge) =
            tokio::try_join!(importer("east", 1, &east_to_west), importer("edge", 5, &edge_to_west))?;
        for service in ["echo", "cart"] {
            west.serve("shop", service, 80)?;
            west.export("shop", service)?;
        }
        let echo =
            LocalPodSpec::server("echo-1", "echo", lab.address(9, 10), 8080, 15_008).of("echo").of("cart");
        tokio::try_join!(client(&mut east, lab, 10), client(&mut edge, lab, 11), west.start_pod(echo))?;
        let trio = LivenessFixture { federation, east, edge, west, to_servers, east_to_west, edge_to_west };
        trio.wait_until_healthy().await?;
        Ok(trio)
    }

    pub(super) fn importers(&self) -> [&LabCluster; 2] {
        [&self.east, &self.edge]
    }

    /// Waits until west is live and answers both importers.
    pub(super) async fn wait_until_healthy(&self) -> Result<()> {
        let client = self.federation.client()?;
        wait::until_true("every cluster is live, and west answers both", WAIT_TIMEOUT, async || {
            let clusters = client.clusters().await?.clusters;
            let live = clusters.iter().filter(|c| sealane_client::rest::is_synced(c)).count();
            for site in self.importers() {
                ensure!(call(site, "echo").await?.name == "west/echo-1");
            }
            Ok(live == 3)
        })
        .await?;
        Ok(())
    }

    /// The priority tier of west's `shop/echo` in an importing cluster's proxy, or `None` if the proxy has no candidate in
    /// west.
    pub(super) async fn tier(&self, importer: &LabCluster) -> Result<Option<String>> {
        let config = inspect::config(importer.pod("client")?.admin).await?;
        Ok(config.candidates("shop/echo").find(|c| c.cluster == "west").map(|c| c.tier.clone()))
    }

    /// Checks for three lease TTLs, under traffic from `callers`, that no proxy loses west and no request fails. The
    /// federation's state is read from `server`.
    pub(super) async fn nothing_is_withdrawn(&self, server: usize, callers: &[&LabCluster]) -> Result<()> {
        let relays = callers.iter().map(|site| site.pod("client")?.calls("shop/echo:80"));
        let traffic: Vec<TrafficGenerator> =
            relays.map(|road| Ok(TrafficGenerator::start(road?))).collect::<Result<_>>()?;
        let start = Instant::now();
        while start.elapsed() < 3 * LEASE_TTL {
            for site in self.importers() {
                let chosen =
                    self.federation.client_of(server)?.chosen_clusters("shop/echo", site.name()).await?;
                ensure!(
                    chosen.contains("west"),
                    "withdrawn from {} after {:?}",
                    site.name(),
                    start.elapsed()
                );
                let tier = self.tier(site).await?;
                ensure!(tier.is_some(), "withdrawn from a proxy of {}", site.name());
            }
            tokio::time::sleep(wait::POLL_INTERVAL).await;
        }
        for (traffic, site) in traffic.into_iter().zip(callers) {
            let tally = traffic.stop().await;
            let RequestTally { failed, failures, .. } = &tally;
            ensure!(*failed == 0, "{failed} requests of {} failed: {failures:?}", site.name());
            ensure!(tally.answered_by("west") > 100, "{}: {tally:?}", site.name());
        }
        Ok(())
    }

    /// Checks that west, which was lost at the instant `lost`, is withdrawn from both importing clusters and their proxies
    /// within `WITHDRAWAL_TIMEOUT`.
    pub(super) async fn is_withdrawn(&self, server: usize, lost: Instant) -> Result<Duration> {
        for site in self.importers() {
            let what = format!("west is withdrawn from {}", site.name());
            let left = WITHDRAWAL_TIMEOUT.checked_sub(lost.elapsed()).context("too late")?;
            wait::until_true(&what, left, async || {
                let chosen =
                    self.federation.client_of(server)?.chosen_clusters("shop/echo", site.name()).await?;
                Ok(chosen.is_empty() && self.tier(site).await?.is_none())
            })
            .await?;
        }
        Ok(lost.elapsed())
    }
}
