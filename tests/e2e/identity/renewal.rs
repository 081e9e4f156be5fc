//! With certificates that last seconds, every component renews without disturbing traffic.

use anyhow::{Context, Result, ensure};
use sealane_demo::echo_app::Greeting;
use sealane_demo::harness::{
    ChildProcess, LabClusterSpec, LocalFederation, LocalLab, TrafficGenerator, http, wait,
};
use sealane_lab::{ClusterPair, call, in_lab};
use std::time::{Duration, Instant};

/// The lifetime of all certificates: those of servers, agents and proxies.
const CERTIFICATE_TTL_SECONDS: usize = 5;
/// The number of certificate renewals that the test waits for in each component. They take many certificate lifetimes.
const RENEWALS: usize = 10;
/// The timeout for all renewals.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(120);

async fn pair(lab: &LocalLab) -> Result<ClusterPair> {
    let ttl = &format!("{CERTIFICATE_TTL_SECONDS}s");
    let short = |name: &str, block| {
        let mut spec = LabClusterSpec::new(name, block);
        spec.agent = ["--svid-ttl", ttl].map(str::to_owned).to_vec();
        spec
    };
    let federation = LocalFederation::with_options(lab, 3, &["--certificate-ttl", ttl]).await?;
    ClusterPair::of(lab, federation, short("east", 1), short("west", 3)).await
}

/// Every process that has a certificate.
fn holders(pair: &ClusterPair) -> Result<Vec<&ChildProcess>> {
    let mut all: Vec<Option<&ChildProcess>> =
        pair.federation.servers.iter().map(|s| s.process.as_ref()).collect();
    for site in [&pair.east, &pair.west] {
        all.extend([site.agent.as_ref(), site.gateway.as_ref()]);
        all.extend(site.pods.values().map(|pod| pod.sidecar.as_ref()));
    }
    all.into_iter().collect::<Option<Vec<_>>>().context("somebody does not run")
}

fn renewals(holder: &ChildProcess) -> usize {
    // Matches the renewal log lines of servers, agents and proxies.
    let renewed = |l: &&str| l.contains(" renewed th") && l.contains("'s certificate");
    holder.log_text().lines().filter(renewed).count()
}

#[test]
fn certificates_of_seconds_are_renewed_ten_times_without_one_failure() {
    in_lab(async |lab| {
        let start = Instant::now();
        let mut pair = pair(lab).await?;
        let entry = pair.east.pod("client")?.calls("shop/echo:80")?;
        let traffic = TrafficGenerator::start(entry);
        let mut open = http::KeepAliveConnection::open(entry).await?;
        let (mut requests, mut broke) = (0u32, None);
        wait::until_true("everybody has renewed ten times", RENEWAL_TIMEOUT, async || {
            requests += 1;
            broke =
                open.get_with_marker(&format!("{requests}")).await.and_then(|a| a.json::<Greeting>()).err();
            if broke.is_some() {
                return Ok(true);
            }
            let counts: Vec<(usize, &str)> =
                holders(&pair)?.into_iter().map(|h| (renewals(h), h.name())).collect();
            ensure!(counts.iter().all(|(count, _)| *count >= RENEWALS), "{counts:?}");
            Ok(requests > 50)
        })
        .await?;
        ensure!(broke.is_none(), "the connection that was open all the time broke: {broke:?}");
        let tally = traffic.stop_when_conclusive().await;
        ensure!(tally.failed == 0, "{tally:?}");
        ensure!(pair.west.exited_processes().is_empty() && pair.east.exited_processes().is_empty());
        // There is no renewal storm, which would be ten renewals per lifetime at the minimum interval. X.509 times are whole seconds,
        // so the half-life of such a short certificate can come after one second: five renewals per lifetime are normal.
        for holder in holders(&pair)? {
            let count = renewals(holder);
            let lifetimes = usize::try_from(start.elapsed().as_secs())? / CERTIFICATE_TTL_SECONDS + 1;
            ensure!(
                count < 6 * lifetimes,
                "{} renewed {count} times in {lifetimes} lifetimes",
                holder.name()
            );
        }
        // The control plane still works: a change propagates.
        pair.west.unexport("shop", "echo")?;
        wait::until_true("the un-export arrives", RENEWAL_TIMEOUT, async || {
            Ok(call(&pair.east, "echo").await.is_err())
        })
        .await?;
        // The connection that is already open still works after the last export is removed.
        open.get_with_marker("after").await.context("the open connection ended with the last export")?;
        Ok(())
    });
}
