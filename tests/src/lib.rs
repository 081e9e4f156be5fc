//! The end-to-end test harness. It selects the binary under test, and controls how tests share the machine.
//!
//! Invariant: a test sees the product as an operator does, through its commands, ports and files. Every wait has a timeout.
//! A test that cannot run here is skipped with a warning, and fails with `CI=true`.

pub mod applications;
pub mod benchmark;
pub mod binary;
pub mod browser;
pub mod buckets;
pub mod charts;
pub mod clusters;
pub mod control_plane;
pub mod debian;
pub mod flood;
pub mod forge;
pub mod former;
pub mod haproxy;
pub mod impostor;
pub mod interfaces;
pub mod kubernetes;
pub mod namespace;
pub mod nslookup;
pub mod oci;
pub mod power;
pub mod prometheus;
pub mod released;
pub mod shell;
pub mod shim;
pub mod sim;
pub mod terraform;
pub mod tools;
pub mod traffic;
pub mod tunnels;
pub mod uplink;

use anyhow::Result;
use sealane_demo::harness::{Federation, Lab, PodSpec, Site, SiteSpec};
use std::io::Write;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

/// The default timeout for a change to take effect in a test.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The time to live of a lease.
pub const TTL: Duration = Duration::from_secs(5);

/// Write-locked by a test that needs the whole machine, read-locked by all others. Poisoning is ignored, because a failed
/// test leaves no state behind.
static MACHINE: RwLock<()> = RwLock::new(());

/// Whether `./test` runs another test process at the same time.
fn is_shared() -> bool {
    std::env::var_os("SEALANE_SHARED").is_some()
}

/// Runs a test while no other test of this process runs, because it needs the whole machine or measures timing.
///
/// # Panics
/// Panics if the test fails, or if `./test` runs another test process at the same time.
pub fn alone(test: impl AsyncFnOnce() -> Result<()>) {
    assert!(
        !is_shared(),
        "this test needs the machine for itself, but other tests run: add it to the group `kubernetes-exclusive` in tests/tiers"
    );
    let _alone = MACHINE.write().unwrap_or_else(PoisonError::into_inner);
    run(test);
}

/// Runs a test concurrently with others.
///
/// # Panics
/// Panics if the test fails.
pub fn beside_others(test: impl AsyncFnOnce() -> Result<()>) {
    let _shared = MACHINE.read().unwrap_or_else(PoisonError::into_inner);
    run(test);
}

/// Runs one test in its own lab, [`beside_others`]. Prints the logs if the test fails.
///
/// # Panics
/// Panics if the test fails.
pub fn in_lab(test: impl AsyncFnOnce(&Lab) -> Result<()>) {
    beside_others(async || with_lab(test).await);
}

/// Runs a test in its own lab, [`alone`].
///
/// # Panics
/// Panics if the test fails.
pub fn in_lab_alone(test: impl AsyncFnOnce(&Lab) -> Result<()>) {
    alone(async || with_lab(test).await);
}

/// Runs a test on its own Tokio runtime.
fn run(test: impl AsyncFnOnce() -> Result<()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let result = runtime.map_err(anyhow::Error::from).and_then(|runtime| runtime.block_on(test()));
    if let Err(error) = result {
        panic!("{error:#}");
    }
}

async fn with_lab(test: impl AsyncFnOnce(&Lab) -> Result<()>) -> Result<()> {
    let lab = Lab::new(binary::path()?, &std::env::temp_dir(), "info")?;
    let result = test(&lab).await;
    if result.is_err() {
        sealane_demo::show_logs(&lab);
    }
    result
}

/// Reports that a test is skipped, and why. With `CI=true` this fails the test.
///
/// # Panics
/// Panics if `CI=true`.
pub fn skip(test: &str, reason: &str) {
    let line = format!("{test}: {reason}");
    assert!(
        std::env::var("CI").as_deref() != Ok("true"),
        "{line}: with CI=true what is skipped is a failure"
    );
    eprintln!("!!!! SKIPPED {line}");
    if let Some(list) = std::env::var_os("SEALANE_SKIPPED")
        && let Ok(mut list) = std::fs::OpenOptions::new().append(true).open(list)
    {
        let _ = writeln!(list, "{line}");
    }
}

/// Two clusters in separate networks: `east` calls `shop/echo` in `west`.
#[derive(Debug)]
pub struct Pair {
    /// The federation servers.
    pub federation: Federation,
    /// The client cluster.
    pub east: Site,
    /// The server cluster.
    pub west: Site,
}

impl Pair {
    /// Starts the pair with this many servers, and waits until `shop/echo` responds.
    ///
    /// # Errors
    /// Fails if a component does not start.
    pub async fn new(lab: &Lab, servers: usize) -> Result<Self> {
        Self::with(lab, servers, SiteSpec::new("east", 1), SiteSpec::new("west", 3)).await
    }

    /// Starts the pair with custom cluster specs.
    ///
    /// # Errors
    /// Fails if a component does not start.
    pub async fn with(lab: &Lab, servers: usize, east: SiteSpec, west: SiteSpec) -> Result<Self> {
        Self::of(lab, Federation::of(lab, servers).await?, east, west).await
    }

    /// Starts the pair in a running federation.
    ///
    /// # Errors
    /// Fails if a component does not start.
    pub async fn of(lab: &Lab, federation: Federation, east: SiteSpec, west: SiteSpec) -> Result<Self> {
        let (mut east, mut west) =
            tokio::try_join!(Site::enrol(&federation, lab, east), Site::enrol(&federation, lab, west))?;
        let client =
            PodSpec::client("client", "client", lab.address(8, 10), 15_008).calling("echo", 80, 18_001);
        east.start_pod(client.calling("cart", 80, 18_002)).await?;
        west.serve("shop", "echo", 80)?;
        west.start_pod(PodSpec::server("echo-1", "echo", lab.address(9, 10), 8080, 15_008).of("echo"))
            .await?;
        west.export("shop", "echo")?;
        let pair = Pair { federation, east, west };
        pair.answered(&format!("{}/echo-1", pair.west.name())).await?;
        Ok(pair)
    }

    /// Waits until `east`'s call to `shop/echo` is answered by this application.
    ///
    /// # Errors
    /// Fails on timeout.
    pub async fn answered(&self, by: &str) -> Result<Duration> {
        let what = format!("shop/echo is answered by {by}");
        sealane_demo::harness::wait::until_true(&what, PATIENCE, async || {
            Ok(call(&self.east, "echo").await?.name == by)
        })
        .await
    }
}

/// Sends one request from a cluster's client to a service in the namespace `shop`.
///
/// # Errors
/// Fails without a valid response.
pub async fn call(site: &Site, service: &str) -> Result<sealane_demo::echo_app::Greeting> {
    sealane_demo::topology::World::call(site, service).await
}
