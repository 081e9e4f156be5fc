//! Steady load while certificates renew, a root rotates, gateways roll and the configuration changes, all at once.
//!
//! The load continues until each of those changes has been observed, so a busy machine makes the test longer but not weaker.

use super::fixture::{
    CallRoute, ProxyVersion, SERVICES, SessionFixture, TestGateway, TestGateways, config, each, eventually,
};
use super::load;
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use rustix::process::Signal;
use sealane_demo::harness::{LabCluster, inspect, manifests, wait};
use sealane_tests::WAIT_TIMEOUT;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The interval between configuration changes.
const CHANGE_INTERVAL: Duration = Duration::from_millis(20);
/// The minimum number of configuration updates that each sidecar must receive. Only some changes affect a given sidecar, and
/// agents coalesce fast changes.
const MIN_CONFIGURATIONS: u64 = 10;
/// The minimum number of federation revisions during the test.
const MIN_REVISIONS: u64 = 150;
/// The minimum number of certificates that each sidecar of `west` must have used.
const MIN_CERTIFICATES: usize = 3;
/// The age at which a session through a gateway is replaced by a new one, in milliseconds: four fifths of 15 s.
const SESSION_RENEWAL_AGE_MS: u64 = 12_000;

pub(super) async fn fails_no_request(world: &SessionFixture, gateways: &mut TestGateways) -> Result<()> {
    let TestGateways { north, west } = gateways;
    tokio::try_join!(mix(world, &world.north, north), mix(world, &world.west, west))?;
    let (routes, is_over, begun) = (world.routes()?, Cell::new(false), Instant::now());
    let before = SidecarProgress::of_all(world).await?;
    let ages_and_rolls = async {
        // Use north's first gateway: it runs the new version, so it has sessions when it stops. Gateways of the first
        // release do not support slots (endpoint selectors in the SNI).
        sessions_age_out(world, north[0].address).await?;
        roll(world, &world.north, north).await
    };
    let upheaval = async {
        tokio::try_join!(
            ages_and_rolls,
            roll(world, &world.west, west),
            rotate_root(world),
            try_join_all(world.west.pods.values().map(|pod| renews(pod.admin))),
        )?;
        let after = SidecarProgress::since(world, &before).await?;
        is_over.set(true);
        Ok(after)
    };
    let all =
        async { tokio::try_join!(upheaval, load::run_load(&routes, &is_over), change(world, &is_over)) };
    let (after, answered, changes) = all.await.with_context(|| format!("after {:?}", begun.elapsed()))?;
    let updates = after.iter().zip(&before).map(|(after, before)| after.version - before.version);
    eprintln!(
        "sessions: in {:.0?}, {} new connections and {} requests on kept ones; {changes} changes, and at each sidecar \
         {:?} configurations",
        begun.elapsed(),
        answered.single,
        answered.persistent,
        updates.collect::<Vec<_>>(),
    );
    Ok(())
}

/// Gives a cluster one gateway of each version, while there is no traffic.
async fn mix(world: &SessionFixture, site: &LabCluster, [_, second]: &mut [TestGateway; 2]) -> Result<()> {
    second.process.signal(Signal::KILL)?;
    wait::until_true("the gateway is gone", WAIT_TIMEOUT, async || {
        Ok(second.process.exit_status().is_some())
    })
    .await?;
    *second = world.gateway(site, second.address, second.version.other()).await?;
    Ok(())
}

/// Replaces each gateway in turn with one of the other version. Each exits by itself once its sessions have ended.
async fn roll(world: &SessionFixture, site: &LabCluster, gateways: &mut [TestGateway; 2]) -> Result<()> {
    for gateway in gateways {
        let name = gateway.process.name().to_owned();
        gateway.process.signal(Signal::TERM)?;
        let (status, took) = wait::until(&format!("{name} has ended"), WAIT_TIMEOUT, async || {
            Ok(gateway.process.exit_status())
        })
        .await?;
        let log = gateway.process.log_text();
        ensure!(status.success() && !log.contains("did not end in time"), "{name}, {status}:\n{log}");
        eprintln!("sessions: {name} drained in {took:.1?}");
        *gateway = world.gateway(site, gateway.address, gateway.version.other()).await?;
        // Callers stop using a draining gateway. These gateways exit without a shutdown delay, so wait until callers use the
        // replacement before stopping the next one.
        world.wait_for_both_gateways(site).await?;
    }
    Ok(())
}

/// Rotates the root of `west`, and waits until no sidecar trusts the previous one.
async fn rotate_root(world: &SessionFixture) -> Result<()> {
    let roots = async |admin| {
        let config = config(admin).await?;
        let west = each(&config["peers"]).find(|peer| peer["name"] == "west").context("no west")?;
        west["roots"].as_u64().zip(west["bundle_sequence"].as_u64()).context("no roots")
    };
    let (_, previous) = roots(world.west.pod("new-1")?.admin).await?;
    let state = world.west.state();
    world.west.launcher().run(&["agent", "rotate-root", "--dir", &state.to_string_lossy()]).await?;
    for admin in sidecars(world) {
        eventually(&format!("the proxy at {admin} has only the new root of west"), async || {
            let (count, sequence) = roots(admin).await?;
            ensure!(count == 1 && sequence > previous, "it has {count} roots of the sequence {sequence}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn renews(admin: SocketAddr) -> Result<()> {
    let mut serials = BTreeSet::new();
    eventually(&format!("the proxy at {admin} has had {MIN_CERTIFICATES} certificates"), async || {
        serials.insert(config(admin).await?["identity"]["serial"].to_string());
        ensure!(serials.len() >= MIN_CERTIFICATES, "{serials:?}");
        Ok(())
    })
    .await
}

/// Waits until an active session has aged out and a newer one through the same gateway has replaced it. Certificates and
/// roots do not change on this route, so only its age can have ended it.
async fn sessions_age_out(world: &SessionFixture, gateway: SocketAddr) -> Result<()> {
    let route = CallRoute::of(&world.east, ProxyVersion::New, &world.north, "new")?;
    let mut had_both = false;
    eventually(&format!("a session from {route} has made way for its successor"), async || {
        let sessions = route.sessions(gateway).await?;
        let ages = || sessions.iter().filter_map(|session| session["age_ms"].as_u64());
        let (old, young) =
            (ages().any(|age| age >= SESSION_RENEWAL_AGE_MS), ages().any(|age| age < SESSION_RENEWAL_AGE_MS));
        ensure!(std::mem::replace(&mut had_both, old && young) && young && !old, "{sessions:?}");
        Ok(())
    })
    .await
}

/// Causes configuration updates by changing an unused second port of each called service in turn. Returns the number of
/// changes.
async fn change(world: &SessionFixture, is_over: &Cell<bool>) -> Result<u64> {
    let services = SERVICES.iter().flat_map(|(kind, _)| [(&world.north, kind), (&world.west, kind)]);
    let (mut pace, mut count) = (tokio::time::interval(CHANGE_INTERVAL), 0);
    // A burst of blocking writes would starve the requests and the polls, which run in the same task.
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for (site, kind) in services.cycle().take_while(|_| !is_over.get()) {
        pace.tick().await;
        let name = format!("{}-{kind}", site.name());
        let spare = format!("  - name: spare\n    protocol: TCP\n    port: {}\n", 20_000 + count % 10_000);
        site.apply(&format!("shop.{name}.service"), &(manifests::service("shop", &name, 80) + &spare))?;
        count += 1;
    }
    Ok(count)
}

fn sidecars(world: &SessionFixture) -> impl Iterator<Item = SocketAddr> {
    [&world.east, &world.north, &world.west]
        .into_iter()
        .flat_map(|site| site.pods.values())
        .map(|pod| pod.admin)
}

/// A sidecar's configuration and session counters.
#[derive(Debug)]
struct SidecarProgress {
    /// The number of configurations that the sidecar has received.
    version: u64,
    /// The federation revision of the sidecar's latest configuration.
    revision: u64,
    /// The number of sessions opened. `None` for a sidecar of the first release.
    sessions: Option<u64>,
}

impl SidecarProgress {
    async fn of(admin: SocketAddr) -> Result<Self> {
        let config = config(admin).await?;
        let (_, revision) = inspect::revision(config["revision"].as_str().context("no revision")?)?;
        let sessions = inspect::metric(admin, "sealane_proxy_sessions_total", &[]).await?;
        let sessions = config["sessions"].is_object().then_some(sessions);
        Ok(SidecarProgress { version: config["version"].as_u64().context("no version")?, revision, sessions })
    }

    async fn of_all(world: &SessionFixture) -> Result<Vec<Self>> {
        try_join_all(sidecars(world).map(SidecarProgress::of)).await
    }

    /// Waits until every sidecar has received many more configurations, and every new-version sidecar has opened more
    /// sessions.
    async fn since(world: &SessionFixture, before: &[Self]) -> Result<Vec<Self>> {
        eventually("the changes have reached every sidecar", async || {
            let all = SidecarProgress::of_all(world).await?;
            for (now, before) in all.iter().zip(before) {
                let changed = now.version >= before.version + MIN_CONFIGURATIONS
                    && now.revision >= before.revision + MIN_REVISIONS;
                let began = now.sessions.is_none() || now.sessions > before.sessions;
                ensure!(changed && began, "from {before:?} to {now:?}");
            }
            Ok(all)
        })
        .await
    }
}
