//! A fixture of three servers and three clusters, in which every component can be made to fail. `east` calls the exports of
//! `west` and `north`.

use super::text;
use anyhow::{Context, Result};
use hickory_proto::rr::RecordType;
use rustix::process::Signal;
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, RecordingRelay, http, manifests,
    wait,
};
use sealane_lab::faults::shim;
use sealane_lab::fixtures::dns;
use sealane_tests::skip;
use sealane_tests::third_party::prometheus::{PrometheusServer, promtool};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinSet;

/// Small snapshot and log segment limits, so that a few changes make a server create new files on its disk.
const SMALL_FILE_OPTIONS: [&str; 4] = ["--snapshot-entries", "20", "--segment-bytes", "4096"];
/// The number of catalog changes that makes a server create new files on its disk.
const CHANGES: usize = 40;
/// The certificate TTL of west's proxies. It is short, so that a frozen proxy's certificate soon expires.
const CERTIFICATE_TTL: &str = "30s";
/// The interval between two calls of one client.
const CALL_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout for a client's call.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The services in `shop` that `west` exports. Each gets a different failure.
const SERVICES: [&str; 7] = ["dead", "hang", "alone", "moved", "twin", "lost", "keys"];

pub(super) struct FailureFixture {
    pub(super) lab: LocalLab,
    pub(super) federation: LocalFederation,
    pub(super) east: LabCluster,
    pub(super) west: LabCluster,
    pub(super) north: LabCluster,
    /// The TCP relay through which cluster `east` reaches west's gateway.
    pub(super) relay: RecordingRelay,
    /// The preload library that skews clocks.
    pub(super) clock: PathBuf,
    /// While this file exists, the disk of the server [`FailureFixture::FULL_DISK_SERVER`] is full.
    pub(super) full: PathBuf,
    /// The Prometheus that evaluates alerts, if available.
    pub(super) prometheus: Option<PrometheusServer>,
    dns: SocketAddr,
}

/// The environment variables that put a program's clock ahead by this many seconds. `since` names the variable that selects
/// when the skew begins: at SIGUSR1, or at the program's start.
pub(super) fn clock(library: &Path, since: &str, seconds: u64) -> Vec<(String, String)> {
    vec![("LD_PRELOAD".to_owned(), text(library)), (since.to_owned(), seconds.to_string())]
}

impl FailureFixture {
    /// The index of the server whose disk can be full.
    pub(super) const FULL_DISK_SERVER: usize = 1;
    /// The index of the server whose clock can be ahead.
    pub(super) const SKEWED_CLOCK_SERVER: usize = 2;

    /// Starts the fixture. Returns `None` if the fault injection libraries cannot be compiled.
    pub(super) async fn new(lab: &LocalLab) -> Result<Option<Self>> {
        let libraries = (
            shim::build(lab.path(), "clock")?,
            shim::build(lab.path(), "full")?,
            shim::build(lab.path(), "route")?,
        );
        let (Some(clock), Some(disk), Some(route)) = libraries else { return Ok(None) };
        let ahead = self::clock(&clock, "SEALANE_CLOCK_AHEAD", 3600);
        let full = lab.path().join("full");
        let mut federation = LocalFederation::create(lab, &SMALL_FILE_OPTIONS).await?;
        let full_disk = [("LD_PRELOAD", text(&disk)), ("SEALANE_FULL", text(&full))];
        federation.environment = full_disk.map(|(name, value)| (name.to_owned(), value)).to_vec();
        federation.join().await?;
        federation.environment = ahead.clone();
        federation.join().await?;
        federation.environment = Vec::new();
        federation.wait_for_voters(3).await?;

        let mut spec = LabClusterSpec::new("west", 3);
        spec.agent = ["--svid-ttl", CERTIFICATE_TTL].map(str::to_owned).to_vec();
        let mut west = LabCluster::enrol(&federation, lab, spec).await?;
        let gateway = west.gateway_address();
        let relay = RecordingRelay::start(lab.socket(10, 101, 15_443), gateway).await?;
        let mut caller = dns::site_with_dns(lab, "east", 1);
        let roads = format!("{gateway}>{}", relay.address());
        caller.environment = vec![("LD_PRELOAD".into(), text(&route)), ("SEALANE_ROADS".into(), roads)];
        let mut other = LabClusterSpec::new("north", 5);
        other.environment = ahead;
        let (mut east, north) = tokio::try_join!(
            LabCluster::enrol(&federation, lab, caller),
            LabCluster::enrol(&federation, lab, other)
        )?;
        serve(lab, &mut west).await?;
        call(lab, &mut east).await?;
        let prometheus = match promtool() {
            Ok(_) => Some(PrometheusServer::of(lab, &federation, &[&east, &west, &north]).await?),
            Err(error) => {
                skip("the alerts of ordinary failures", &format!("{error:#}"));
                None
            }
        };
        let (lab, dns) = (lab.clone(), dns::server(lab, 1));
        Ok(Some(FailureFixture { lab, federation, east, west, north, relay, clock, full, prometheus, dns }))
    }

    /// A server's name in problem reports.
    pub(super) async fn server(&self, at: usize) -> Result<String> {
        Ok(format!("server {}", self.federation.id_of(at).await?))
    }

    /// Waits until every application responds to `east`, before any failure is injected.
    pub(super) async fn wait_until_healthy(&self) -> Result<()> {
        for (service, entry) in &self.east.pod("client")?.spec.calls {
            wait::until_true(&format!("{service} answers"), sealane_tests::WAIT_TIMEOUT, async || {
                http::get_with_marker(*entry, "before", CALL_TIMEOUT).await?;
                Ok(true)
            })
            .await?;
        }
        Ok(())
    }

    /// Starts clients in east that keep calling and resolving names until the result is dropped.
    pub(super) fn callers(&self) -> Result<JoinSet<()>> {
        let mut callers = JoinSet::new();
        for (_, entry) in &self.east.pod("client")?.spec.calls {
            callers.spawn(calling(*entry));
        }
        // One client gives up on only four to six requests in the recent window, and a hang needs five.
        callers.spawn(calling(self.east.pod("client")?.calls("shop/hang:80")?));
        for name in ["ledger.bank.svc", "keys.shop.svc"] {
            callers.spawn(asking(self.dns, name));
        }
        Ok(callers)
    }

    /// Fills a server's disk, and forces the server to write.
    pub(super) async fn fill_the_disk(&self) -> Result<()> {
        std::fs::write(&self.full, "")?;
        for at in 0..CHANGES {
            let token = self.lab.path().join(format!("unused-{at}.token")).to_string_lossy().into_owned();
            if let Err(error) =
                self.federation.sealane(&["token", "create", "--cluster", "unused", "--out", &token]).await
            {
                // On a busy machine, the write can reach that server. Its refusal shows that the disk is full.
                let is_full = format!("{error:#}").contains("the disk of the federation server is full");
                return if is_full { Ok(()) } else { Err(error) };
            }
        }
        Ok(())
    }

    /// Waits until every server knows that `shop/hang` usually answers.
    pub(super) async fn wait_for_baseline(&self) -> Result<()> {
        wait::until_true("the servers have seen shop/hang answer", sealane_lab::WAIT_TIMEOUT, async || {
            let seen: sealane_api::requests::ServiceRequests =
                self.federation.client()?.get("requests/shop/hang").await?;
            Ok(seen.pods.iter().any(|pod| pod.requests >= 30))
        })
        .await
        .map(drop)
    }

    /// Breaks four applications: one is dead, one does not respond, one has lost its sidecar, and one listens on a different
    /// port than its endpoint declares.
    pub(super) fn break_applications(&mut self) -> Result<()> {
        self.west.pod_mut("dead-1")?.kill_app()?;
        self.west.pod_mut("alone-1")?.sidecar.take().context("no sidecar")?.kill();
        let hanging = self.west.pod("hang-1")?.app.as_ref().context("no application")?;
        hanging.signal(Signal::STOP)?;
        let address = self.west.pod("well-1")?.spec.address;
        let elsewhere = manifests::slice("west", "shop", "moved", "well-1", address, 8081);
        self.west.apply("shop.moved.well-1.slice", &elsewhere)
    }

    /// Applies manifests with typical user mistakes.
    pub(super) fn break_manifests(&self) -> Result<()> {
        // Cause an export conflict: `north` exports the same service with a different port.
        self.north.serve("shop", "twin", 81)?;
        self.north.export("shop", "twin")?;
        let bad = manifests::service("shop", "bad", 80).replace("port: 80", "port: 99999");
        self.west.apply("shop.bad.service", &bad)?;
        let address = self.west.pod("well-1")?.spec.address;
        let unmatched = manifests::slice("west", "shop", "lost", "well-1", address, 8080);
        let unmatched = unmatched.replace("service-name: lost", "service-name: lots");
        self.west.apply("shop.lost.well-1.slice", &unmatched)?;
        self.west.export("shop", "crat")?;
        let importers = "  annotations:\n    sealane.dev/importers: north\n";
        self.west.apply("shop.keys.export", &(manifests::export("shop", "keys") + importers))
    }
}

/// Creates the pods and exports of `west`.
async fn serve(lab: &LocalLab, west: &mut LabCluster) -> Result<()> {
    let pod = |name: &str, host| LocalPodSpec::server(name, name, lab.address(9, host), 8080, 15_008);
    let well = pod("well-1", 10).of("moved").of("twin").of("lost").of("keys");
    for spec in
        [well, pod("dead-1", 11).of("dead"), pod("hang-1", 12).of("hang"), pod("alone-1", 14).of("alone")]
    {
        west.start_pod(spec).await?;
    }
    west.start_pod(LocalPodSpec::client("old-1", "old", lab.address(9, 13), 15_008)).await?;
    for service in SERVICES {
        west.serve("shop", service, 80)?;
        west.export("shop", service)?;
    }
    // Also export a service from a namespace that does not exist in cluster `east`.
    west.apply("bank.namespace", &manifests::namespace("bank"))?;
    west.serve("bank", "ledger", 80)?;
    let endpoint = manifests::slice("west", "bank", "ledger", "well-1", lab.address(9, 10), 8080);
    west.apply("bank.ledger.slice", &endpoint)?;
    west.export("bank", "ledger")
}

/// Starts the client pod in `east`.
async fn call(lab: &LocalLab, east: &mut LabCluster) -> Result<()> {
    let client = LocalPodSpec::client("client", "client", lab.address(8, 10), 15_008);
    let calls = (18_001..).zip(["dead", "hang", "alone", "moved"]);
    east.start_pod(calls.fold(client, |client, (port, service)| client.calling(service, 80, port))).await
}

async fn calling(entry: SocketAddr) {
    loop {
        let _ = http::get_with_marker(entry, "failures", CALL_TIMEOUT).await;
        tokio::time::sleep(CALL_INTERVAL).await;
    }
}

async fn asking(server: SocketAddr, name: &'static str) {
    loop {
        let _ = dns::query(server, name, RecordType::A).await;
        tokio::time::sleep(CALL_INTERVAL).await;
    }
}
