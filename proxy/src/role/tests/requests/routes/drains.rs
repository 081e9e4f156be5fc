//! Drains at the calling proxy: which calls move, which open connections are counted, and which are closed.

use super::policies::two_clusters;
use super::*;
use crate::connections::RevocationReason;
use crate::outbound::cluster_drain::{self, REQUEST_GRACE_PERIOD};
use sealane_core::diagnostics::summary::ConnectionSide::{self, Called, Calling};
use sealane_route::drain::{DrainedCluster, PortDrain};

/// A head that is not HTTP, which [`named_app`] still answers.
const OPAQUE: &str = "\0||";
const UPGRADE: &str = "GET / HTTP/1.1|Host: cart|Connection: Upgrade|Upgrade: websocket||";
const SWITCHING: &str = "HTTP/1.1 101 Switching Protocols|Connection: Upgrade|Upgrade: websocket||";
const CLOSE_AFTER: Duration = Duration::from_secs(10);

pub(super) fn drain_of(cluster: &str, keep_percent: u8, close_after: Option<Duration>) -> PortDrain {
    let (since, close_after_ms) =
        (sealane_trust::clock::now(), close_after.map(sealane_trust::clock::millis));
    PortDrain {
        clusters: [(name(cluster), DrainedCluster { keep_percent, since, close_after_ms })].into(),
        ..PortDrain::default()
    }
}

/// The plan for a port that only `west` exports.
fn drain_of_sole_exporter(keep_percent: u8) -> PortDrain {
    PortDrain {
        pinned_only: drain_of("west", keep_percent, Some(CLOSE_AFTER)).clusters,
        ..PortDrain::default()
    }
}

/// The routing of a route whose first backend is pinned to a cluster.
fn pinned_to(cluster: &str, route: RoutingObject) -> RoutingItem {
    let mut routing = routing(&[route], &[]);
    routing.table.ports.get_mut(&80).unwrap().rules[0].backends[0].backend =
        Backend::Import { service: service(), port: 80, cluster: Some(name(cluster)) };
    routing
}

impl TestMesh {
    pub(super) fn set_drain(
        &mut self,
        candidates: &[Candidate],
        objects: &[RoutingObject],
        drain: Option<PortDrain>,
    ) {
        self.set_routing_and_drain(candidates, (!objects.is_empty()).then(|| routing(objects, &[])), drain);
    }

    fn set_routing_and_drain(
        &mut self,
        candidates: &[Candidate],
        routing: Option<RoutingItem>,
        drain: Option<PortDrain>,
    ) {
        let ConfigItem::Outbound(item) = outbound(candidates.to_vec()) else { panic!("an import") };
        let routing = routing.map(Arc::new);
        let drains = drain.into_iter().map(|drain| (80, drain)).collect();
        self.chain.client.apply(vec![ConfigItem::Outbound(OutboundItem { routing, drains, ..item })]);
    }

    /// Opens an opaque connection. Returns it with the name of the application that answers.
    async fn call_opaque(&self) -> (RawConn, String) {
        let mut client = self.connect().await;
        let answer = client.call(OPAQUE).await;
        (client, answer)
    }

    /// Waits until a drain has closed this many connections, and asserts that none counts as failed.
    async fn expect_drain_closes(&self, count: usize) {
        let connections = &self.chain.client.context.connections;
        let closed = || {
            let dump = serde_json::to_value(connections.dump()).unwrap();
            let is_drained = |entry: &&serde_json::Value| {
                entry.to_string().contains(RevocationReason::ClusterDrained.message())
            };
            dump.as_array()
                .unwrap()
                .iter()
                .filter(is_drained)
                .filter(|entry| entry["result"] == "closed")
                .count()
        };
        eventually("the closes are logged", || closed() == count).await;
        assert_eq!(connections.take_stats().0, []);
        assert_eq!(self.chain.client.context.metrics.ejections.get(), 0);
    }
}

/// What a proxy would report now: the side, the peer cluster and the number of connections.
fn open_connections(proxy: &TestProxy) -> Vec<(ConnectionSide, String, u64)> {
    let entries = proxy.context.connections.sample_open_connections().entries;
    assert!(entries.keys().all(|key| key.service == service()));
    entries.into_iter().map(|(key, counts)| (key.side, key.cluster.to_string(), counts.open)).collect()
}

async fn east_and_west() -> (TestMesh, Vec<Candidate>, TestProxy) {
    two_clusters(named_app("east").await, named_app("west").await).await
}

#[tokio::test]
async fn a_drain_moves_its_share_of_requests_with_and_without_routes() {
    let (mut mesh, candidates, _pod) = east_and_west().await;
    let mut client = mesh.connect().await;
    let ordered = policy("clusters: [{name: local}, {name: west, priority: 1}]");
    for objects in [vec![], vec![http_route("{backendRefs: [CART]}")], vec![ordered]] {
        for (keep, expected) in [(Some(0), 0..1), (Some(50), 50..150), (None, 200..201)] {
            mesh.set_drain(&candidates, &objects, keep.map(|keep| drain_of("east", keep, None)));
            let counts = client.count(GET, 200).await;
            let [east, west] = ["east", "west"].map(|name| counts.get(name).copied().unwrap_or(0));
            assert!(east + west == 200 && expected.contains(&east), "{objects:?}, {keep:?}: {counts:?}");
        }
    }
}

#[tokio::test]
async fn a_drain_moves_its_share_of_new_opaque_connections() {
    let (mut mesh, candidates, _pod) = east_and_west().await;
    for (keep, expected) in [(0, 0..1), (50, 20..80)] {
        mesh.set_drain(&candidates, &[], Some(drain_of("east", keep, None)));
        let mut east = 0;
        for _ in 0..100 {
            east += usize::from(mesh.call_opaque().await.1 == "east");
        }
        assert!(expected.contains(&east), "{keep}: {east}");
    }
}

#[tokio::test]
async fn a_drained_cluster_serves_when_all_others_refuse() {
    let (mut mesh, candidates, _pod) = two_clusters(named_app("east").await, closed_address()).await;
    mesh.set_drain(&candidates, &[], Some(drain_of("east", 0, None)));
    assert_eq!(mesh.call_opaque().await.1, "east");
    assert_eq!(mesh.connect().await.count(GET, 20).await, [("east".to_owned(), 20)].into());
}

#[tokio::test]
async fn a_cluster_of_weight_0_gets_no_moved_call() {
    let (mut mesh, candidates, _pod) = east_and_west().await;
    // The third cluster, which the plan has counted on, has just lost its endpoints.
    let drain = PortDrain { excluded: names(&["west"]), ..drain_of("east", 0, None) };
    let objects = [policy("clusters: [{name: local, weight: 1}, {name: west, weight: 0}]")];
    mesh.set_drain(&candidates, &objects, Some(drain));
    assert_eq!(mesh.connect().await.count(GET, 20).await, [("east".to_owned(), 20)].into());
    assert_eq!(mesh.call_opaque().await.1, "east");
}

#[tokio::test]
async fn a_session_stays_until_the_drain_closes_it_and_then_gets_a_new_cookie() {
    let (mut mesh, candidates, _pod) = east_and_west().await;
    let objects = [policy("affinity: {sessionCookie: {name: pod}}")];
    mesh.set_drain(&candidates, &objects, None);
    let mut client = mesh.connect().await;
    let mut call = async |cookie: &str| {
        client.send(&format!("GET / HTTP/1.1|Cookie: pod={cookie}||")).await;
        let (head, cluster) = client.read_response().await;
        let issued =
            head.split('|').find_map(|line| line.strip_prefix("Set-Cookie: pod=")?.split(';').next());
        (cluster, issued.map(str::to_owned))
    };
    let cookie = call("").await.1.unwrap();
    // A cluster that must get no moved calls keeps its sessions too.
    let excluded = PortDrain { excluded: names(&["east"]), ..drain_of("west", 0, None) };
    for drain in [excluded, drain_of("east", 0, None), drain_of("east", 0, Some(Duration::from_secs(3_600)))]
    {
        mesh.set_drain(&candidates, &objects, Some(drain));
        assert_eq!(call(&cookie).await, ("east".to_owned(), None));
    }
    assert_eq!(call("").await.0, "west", "a new session moves");
    let mut due = drain_of("east", 0, Some(CLOSE_AFTER));
    due.clusters.values_mut().for_each(|drain| drain.since = Millis(0));
    mesh.set_drain(&candidates, &objects, Some(due));
    let (cluster, issued) = call(&cookie).await;
    assert_eq!(cluster, "west");
    assert_eq!(call(&issued.expect("a new cookie")).await, ("west".to_owned(), None));
}

#[tokio::test]
async fn opaque_and_upgraded_connections_are_counted_at_both_ends_but_no_idle_tunnel() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let (mut upgraded, mut opaque, mut plain) =
        (mesh.connect().await, mesh.connect().await, mesh.connect().await);
    let held = (
        app.exchange(&mut upgraded, UPGRADE, SWITCHING).await,
        app.exchange(&mut opaque, OPAQUE, "row").await,
    );
    let _idle = app.exchange(&mut plain, GET, OK).await;
    settle().await;
    assert_eq!(open_connections(&mesh.chain.client), [(Calling, "west".to_owned(), 2)]);
    assert_eq!(open_connections(&mesh.pods[0].proxy), [(Called, "east".to_owned(), 2)]);
    drop((held, upgraded, opaque));
    eventually("none is left", || open_connections(&mesh.chain.client).is_empty()).await;
}

#[tokio::test]
async fn close_after_closes_only_the_connections_from_before_a_drain_that_lasts() {
    let (mut mesh, candidates, _pod) = two_clusters(named_app("east").await, closed_address()).await;
    mesh.set_drain(&candidates, &[], None);
    tokio::spawn(cluster_drain::run(Arc::clone(&mesh.chain.client.context)));
    let (mut early, _) = mesh.call_opaque().await;
    for drain in [Some(drain_of("east", 0, Some(CLOSE_AFTER))), None] {
        mesh.set_drain(&candidates, &[], drain);
        settle().await;
    }
    advance(2 * CLOSE_AFTER).await;
    assert_eq!(early.call(OPAQUE).await, "east", "the drain has ended in time");

    mesh.set_drain(&candidates, &[], Some(drain_of("east", 0, Some(CLOSE_AFTER))));
    settle().await;
    let (mut last_resort, _) = mesh.call_opaque().await;
    advance(2 * CLOSE_AFTER).await;
    early.expect_closed().await;
    assert_eq!(last_resort.call(OPAQUE).await, "east");
}

#[tokio::test]
async fn close_after_closes_no_connection_while_a_route_keeps_the_calls_at_the_cluster() {
    let (mut mesh, candidates, _pod) = east_and_west().await;
    let pin = |mesh: &mut TestMesh, cluster: &str, drain: Option<PortDrain>| {
        let routing = pinned_to(cluster, route(ObjectKind::TcpRoute, "{backendRefs: [CART]}"));
        mesh.set_routing_and_drain(&candidates, Some(routing), drain);
    };
    pin(&mut mesh, "east", None);
    tokio::spawn(cluster_drain::run(Arc::clone(&mesh.chain.client.context)));
    let (mut client, _) = mesh.call_opaque().await;
    for keep in [0, 1] {
        pin(&mut mesh, "east", Some(drain_of("east", keep, Some(CLOSE_AFTER))));
        settle().await;
        advance(2 * CLOSE_AFTER).await;
        assert_eq!(client.call(OPAQUE).await, "east", "{keep}");
    }
    pin(&mut mesh, "west", Some(drain_of("east", 0, Some(CLOSE_AFTER))));
    settle().await;
    advance(2 * CLOSE_AFTER).await;
    client.expect_closed().await;
}

#[tokio::test]
async fn close_after_closes_opaque_and_upgraded_connections_but_lets_a_request_finish() {
    let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    tokio::spawn(cluster_drain::run(Arc::clone(&mesh.chain.client.context)));
    let (mut upgraded, mut opaque) = (mesh.connect().await, mesh.connect().await);
    let _held = (
        app.exchange(&mut upgraded, UPGRADE, SWITCHING).await,
        app.exchange(&mut opaque, OPAQUE, "row").await,
    );
    let mut slow = mesh.send(POST).await;
    let mut server = app.expect(POST).await;
    mesh.set_drain(&mesh.candidates(), &[], Some(drain_of("west", 0, Some(Duration::ZERO))));
    upgraded.expect_closed().await;
    opaque.expect_closed().await;
    advance(Duration::from_secs(2)).await;
    server.send(OK).await;
    slow.expect(OK).await;
    mesh.expect_drain_closes(2).await;
}

#[tokio::test]
async fn a_long_lived_stream_is_counted_and_closed_after_the_grace_period_without_a_failure() {
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    tokio::spawn(cluster_drain::run(Arc::clone(&mesh.chain.client.context)));
    app.assert_round_trip(&client).await;
    advance(Duration::from_secs(3)).await;
    assert_eq!(open_connections(&mesh.chain.client), [], "the pooled connection is idle");
    let (mut watcher, mut server) = app.open_stream(&client).await;
    advance(Duration::from_secs(3)).await;
    assert_eq!(open_connections(&mesh.chain.client), [(Calling, "west".to_owned(), 1)]);

    mesh.set_drain(&mesh.candidates(), &[], Some(drain_of("west", 0, Some(Duration::ZERO))));
    advance(Duration::from_secs(3)).await;
    server.send_to(&mut watcher, "event").await;
    advance(REQUEST_GRACE_PERIOD).await;
    assert!(read_body(&mut watcher.recv).await.ok().is_none_or(|(_, trailers)| trailers.is_some()));
    mesh.expect_drain_closes(1).await;
    let edges = mesh.chain.client.context.metrics.requests.take_report().edges;
    assert_eq!(edges.iter().map(|(_, counts)| counts.failures).sum::<u64>(), 0, "{edges:?}");
}

#[tokio::test]
async fn close_after_closes_only_the_pinned_connections_to_a_sole_exporter_once_the_route_moves() {
    let mut mesh = TestMesh::to(named_app("west").await).await;
    let candidates = mesh.candidates();
    let pinned_route = |rule| Some(pinned_to("west", route(ObjectKind::TcpRoute, rule)));
    let (mut direct, _) = mesh.call_opaque().await;
    mesh.set_routing_and_drain(&candidates, pinned_route("{backendRefs: [CART]}"), None);
    tokio::spawn(cluster_drain::run(Arc::clone(&mesh.chain.client.context)));
    let (mut pinned, _) = mesh.call_opaque().await;

    // Plain TCP follows no drain, even if the weights give the cluster less than the kept share.
    let mut canary = pinned_route("{backendRefs: [CART, CART]}").unwrap();
    canary.table.ports.get_mut(&80).unwrap().rules[0].backends[1].weight = 999;
    mesh.set_routing_and_drain(&candidates, Some(canary), Some(drain_of_sole_exporter(1)));
    settle().await;
    advance(2 * CLOSE_AFTER).await;
    assert_eq!(pinned.call(OPAQUE).await, "west");

    mesh.set_drain(&candidates, &[], Some(drain_of_sole_exporter(0)));
    settle().await;
    advance(2 * CLOSE_AFTER).await;
    pinned.expect_closed().await;
    assert_eq!(direct.call(OPAQUE).await, "west");
}

#[tokio::test]
async fn close_after_resets_a_pinned_stream_to_a_sole_exporter_but_not_a_direct_one() {
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    let candidates = mesh.candidates();
    tokio::spawn(cluster_drain::run(Arc::clone(&mesh.chain.client.context)));
    mesh.set_import(candidates.clone(), pinned_to("west", http_route("{backendRefs: [CART]}")));
    let (mut pinned, _pinned_server) = app.open_stream(&client).await;
    mesh.set_drain(&candidates, &[], None);
    let (mut direct, mut direct_server) = app.open_stream(&client).await;

    let mut drain = drain_of_sole_exporter(0);
    drain.pinned_only.values_mut().for_each(|drain| drain.close_after_ms = Some(0));
    mesh.set_drain(&candidates, &[], Some(drain));
    settle().await;
    advance(Duration::from_secs(3)).await;
    direct_server.send_to(&mut direct, "before").await;
    advance(REQUEST_GRACE_PERIOD).await;
    assert!(read_body(&mut pinned.recv).await.ok().is_none_or(|(_, trailers)| trailers.is_some()));
    mesh.expect_drain_closes(1).await;
    direct_server.send_to(&mut direct, "after").await;
}
