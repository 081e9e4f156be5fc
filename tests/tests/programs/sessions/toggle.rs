//! Toggles `sealane.dev/sessions` on a ServiceExport while sessions exist, and checks the proxies' status.

use super::fixture::{CallRoute, ProxyVersion, SessionFixture, config, eventually, without_failure};
use super::load::ask_on;
use anyhow::{Result, ensure};
use sealane_demo::harness::http::KeepAliveConnection;
use sealane_demo::harness::{inspect, manifests};
use serde_json::json;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Instant;

const SESSIONS: &str = "sealane_proxy_sessions_active";
const STREAMS: &str = "sealane_proxy_session_streams_active";

/// How a connection is carried between proxies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectionMode {
    InSession,
    Dedicated,
}

/// A caller that keeps one stream open at all times.
struct SessionCaller {
    route: CallRoute,
    called: [SocketAddr; 2],
    open: KeepAliveConnection,
}

pub(super) async fn toggle_off_and_on(world: &SessionFixture) -> Result<()> {
    let route = CallRoute::of(&world.east, ProxyVersion::New, &world.north, "new")?;
    let called = [world.north.pod("new-1")?.admin, world.north.pod("new-2")?.admin];
    let mut caller = SessionCaller { open: KeepAliveConnection::open(route.entry).await?, route, called };
    caller.shows(1).await?;

    world.north.export_without_sessions("shop", "north-new")?;
    let took = caller.until_all_pods(ConnectionMode::Dedicated).await?;
    eprintln!("sessions: after \"off\", a new connection to each pod was by itself within {took:?} ms");
    let further = caller.open_ten().await?;
    caller.shows(1).await?;
    drop(further);

    let on = manifests::export("shop", "north-new") + "  annotations: {sealane.dev/sessions: \"on\"}\n";
    world.north.apply("shop.north-new.export", &on)?;
    caller.until_all_pods(ConnectionMode::InSession).await?;
    let _further = caller.open_ten().await?;
    caller.shows(11).await
}

impl SessionCaller {
    /// Opens connections until each pod has been reached in the wanted connection mode. Returns how many milliseconds that
    /// took, per pod.
    async fn until_all_pods(&mut self, wanted: ConnectionMode) -> Result<BTreeMap<String, u128>> {
        let (begun, mut pods) = (Instant::now(), BTreeMap::new());
        without_failure(&format!("new connections are {wanted:?}"), async || {
            ask_on(&self.route, &mut self.open).await?;
            // Poll again later if the previous call's stream is still open.
            if self.streams().await? != 1 {
                return Ok(false);
            }
            let mut next = KeepAliveConnection::open(self.route.entry).await?;
            let (pod, after) = (ask_on(&self.route, &mut next).await?, begun.elapsed().as_millis());
            let carried = if self.streams().await? == 1 {
                ConnectionMode::Dedicated
            } else {
                ConnectionMode::InSession
            };
            if carried == wanted {
                pods.entry(pod).or_insert(after);
            }
            Ok(pods.keys().eq(&self.route.pods))
        })
        .await?;
        Ok(pods)
    }

    async fn streams(&self) -> Result<u64> {
        inspect::metric(self.route.admin, STREAMS, &[("direction", "outbound")]).await
    }

    async fn open_ten(&self) -> Result<Vec<KeepAliveConnection>> {
        let mut all = Vec::new();
        for _ in 0..10 {
            let mut next = KeepAliveConnection::open(self.route.entry).await?;
            ask_on(&self.route, &mut next).await?;
            all.push(next);
        }
        Ok(all)
    }

    /// Checks that the long-lived stream still works, and that both ends report this many streams.
    async fn shows(&mut self, streams: u64) -> Result<()> {
        ask_on(&self.route, &mut self.open).await?;
        eventually(&format!("both ends show {streams} streams"), async || {
            let [first, second] = self.called;
            let calling = session_counts(self.route.admin).await?;
            let (first, second) = (session_counts(first).await?, session_counts(second).await?);
            let (sessions, called) = (first[2] + second[2], first[3] + second[3]);
            ensure!(calling[0] > 0 && sessions > 0, "no sessions: {calling:?}, {first:?}, {second:?}");
            ensure!((calling[1], called) == (streams, streams), "{calling:?}, {first:?}, {second:?}");
            Ok(())
        })
        .await?;
        ask_on(&self.route, &mut self.open).await.map(drop)
    }
}

/// The counts of outbound sessions and streams and inbound sessions and streams. The metrics and `/config` must agree.
async fn session_counts(admin: SocketAddr) -> Result<[u64; 4]> {
    let of = async |name, direction| inspect::metric(admin, name, &[("direction", direction)]).await;
    let (calling, calling_streams) = (of(SESSIONS, "outbound").await?, of(STREAMS, "outbound").await?);
    let (called, called_streams) = (of(SESSIONS, "inbound").await?, of(STREAMS, "inbound").await?);
    let counted = json!({
        "calling": calling,
        "calling_streams": calling_streams,
        "called": called,
        "called_streams": called_streams,
    });
    let config = config(admin).await?;
    ensure!(config["sessions"] == counted, "/config has {}, the metrics {counted}", config["sessions"]);
    Ok([calling, calling_streams, called, called_streams])
}
