//! Calls to the cluster IP of `shop/cart` in east, which is merged with the import. East's pods have no sidecar, and east has no gateway.

mod health_advice;

use super::*;
use crate::config::items::local::{LocalItem, LocalNameItem};
use crate::role::tests::local_calls::{connect, observed_calls};
use sealane_core::diagnostics::observed::ObservedCall;
use sealane_core::view::UnreachableReason;
use sealane_route::drain::{DrainedCluster, PortDrain};

const CLUSTER_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 77, 0, 1));

/// The Service, with the import's port 80 and its own port 81.
fn local_service(app: SocketAddr, port_name: &str) -> LocalServiceItem {
    let port = |port| {
        let name = PortName::parse(port_name).unwrap();
        (Port { name, protocol: Protocol::Tcp, port, app_protocol: None }, vec![LocalEndpointItem::at(app)])
    };
    LocalServiceItem {
        service: service(),
        ports: vec![port(80), port(81)],
        affinity: SessionAffinity::None,
        affinity_timeout_s: None,
        routing: None,
        uses_import: true,
    }
}

struct LocalName {
    mesh: TestMesh,
    service: LocalServiceItem,
}

impl LocalName {
    async fn start() -> Self {
        Self::with(local_service(named_app("east").await, "http")).await
    }

    async fn with(service: LocalServiceItem) -> Self {
        let mut mesh = TestMesh::to(named_app("west").await).await;
        let lookup_ranges = vec!["127.77.0.0/16".parse().unwrap()];
        let item = MeshItem {
            addresses: vec![LOCALHOST],
            lookup_ranges,
            refuse_unknown: true,
            ..MeshItem::default()
        };
        mesh.chain.client.set_mesh(Some(item));
        let mut local = LocalName { mesh, service };
        local.edit_service(|_| ());
        local
    }

    fn edit_service(&mut self, edit: impl FnOnce(&mut LocalServiceItem)) {
        edit(&mut self.service);
        let item = LocalItem::Service(self.service.clone());
        self.mesh.chain.client.apply(vec![ConfigItem::Local(CLUSTER_IP, item)]);
    }

    /// Replaces the import with an edited one that only west exports.
    fn set_import(&mut self, edit: impl FnOnce(&mut OutboundItem)) {
        let ConfigItem::Outbound(mut item) = outbound(self.mesh.candidates()) else { panic!("an import") };
        edit(&mut item);
        self.mesh.chain.client.apply(vec![ConfigItem::Outbound(item)]);
    }

    async fn connect(&self, port: u16) -> RawConn {
        RawConn::new(connect(&self.mesh.chain.client.context, SocketAddr::new(CLUSTER_IP, port)).await)
    }
}

/// Adds east to the exporters. The import itself cannot reach its endpoint.
fn export(item: &mut OutboundItem) {
    let mut candidate = direct("east", Tier::Local, ENDPOINT, (LOCALHOST, 1).into(), None);
    let CandidateRoute::Direct { inbound_port, .. } = &mut candidate.path else { unreachable!() };
    *inbound_port = None;
    item.import.candidates.insert(0, candidate);
    item.import.clusters.insert(name("east"));
}

fn drain_of_east() -> Box<[(u16, PortDrain)]> {
    let clusters = [(name("east"), DrainedCluster::default())].into();
    Box::new([(80, PortDrain { clusters, ..PortDrain::default() })])
}

#[tokio::test]
async fn an_open_connection_follows_the_local_pods_the_annotation_and_the_import() {
    let mut local = LocalName::start().await;
    let (mut client, mut own_port) = (local.connect(80).await, local.connect(81).await);
    assert_eq!(client.call(GET).await, "east");
    local
        .edit_service(|service| service.ports.iter_mut().for_each(|(_, pods)| pods[0].is_terminating = true));
    assert_eq!([client.call(GET).await, own_port.call(GET).await], ["west", "east"]);
    for (uses_import, expected) in [(false, "east"), (true, "west")] {
        local.edit_service(|service| service.uses_import = uses_import);
        assert_eq!(client.call(GET).await, expected);
    }
    local.mesh.chain.client.change(Vec::new(), vec![ConfigKey::Outbound(service())]);
    assert_eq!(client.call(GET).await, "east");
    local.set_import(|_| ());
    assert_eq!(client.call(GET).await, "west");
}

#[tokio::test]
async fn a_request_is_observed_as_local_only_if_it_reaches_a_local_endpoint() {
    for (app, cluster) in [(named_app("east").await, "east"), (closed_address(), "west")] {
        let local = LocalName::with(local_service(app, "http")).await;
        assert_eq!(local.connect(80).await.call(GET).await, cluster);
        let calls = observed_calls(&local.mesh.chain.client.context);
        assert_eq!(calls.contains(&ObservedCall::Local(service())), cluster == "east", "{calls:?}");
    }
}

#[tokio::test]
async fn requests_and_connections_fail_over_when_the_local_pods_refuse() {
    for port_name in ["http", "db"] {
        let local = LocalName::with(local_service(closed_address(), port_name)).await;
        assert_eq!(local.connect(80).await.call(GET).await, "west", "{port_name}");
    }
}

#[tokio::test]
async fn the_imports_settings_and_the_export_decide_where_calls_go() {
    type Edit = fn(&mut OutboundItem);
    fn prefer_west(item: &mut OutboundItem) {
        item.routing = Some(Arc::new(routing(&[policy("clusters: [{name: west}]")], &[])));
    }
    fn lack_policy(item: &mut OutboundItem) {
        item.import.unreached.insert(name("east"), UnreachableReason::MissingPolicy);
    }
    fn invalidate(item: &mut OutboundItem) {
        item.local_name =
            Some(Box::new(LocalNameItem { is_export_invalid: true, ..LocalNameItem::default() }));
    }
    fn drain(item: &mut OutboundItem) {
        item.drains = drain_of_east();
    }
    fn drain_unexported(item: &mut OutboundItem) {
        item.local_name =
            Some(Box::new(LocalNameItem { drains: drain_of_east(), ..LocalNameItem::default() }));
    }
    fn remove_west(item: &mut OutboundItem) {
        item.import.clusters.clear();
        item.import.candidates.clear();
    }
    let table: [(&[Edit], &str); 8] = [
        (&[export], "east"),
        (&[export, prefer_west], "west"),
        (&[prefer_west], "east"),
        (&[export, drain], "west"),
        (&[drain_unexported], "west"),
        (&[lack_policy], "west"),
        (&[invalidate], "west"),
        (&[lack_policy, remove_west], "east"),
    ];
    let mut local = LocalName::start().await;
    let mut client = local.connect(80).await;
    for (row, (edits, expected)) in table.into_iter().enumerate() {
        local.set_import(|item| edits.iter().for_each(|edit| edit(item)));
        assert_eq!(client.count(GET, 5).await, BTreeMap::from([(expected.to_owned(), 5)]), "row {row}");
    }
}

#[tokio::test]
async fn the_imports_routes_apply_unless_the_service_has_its_own() {
    let (mut local, canary) = (LocalName::start().await, named_app("canary").await);
    let of_import = http_route(
        "{matches: [{path: {value: /a}}], backendRefs: [CART]}, \
         {matches: [{path: {value: /b}}], backendRefs: [{name: canary, port: 80}]}",
    );
    local.set_import(|item| {
        export(item);
        item.routing = Some(Arc::new(routing(&[of_import], &[("canary", &[canary])])));
    });
    let mut client = local.connect(80).await;
    for (path, expected) in [("/a", "east"), ("/b", "canary"), ("/c", "404")] {
        assert_eq!(client.call(&format!("GET {path} HTTP/1.1|Host: cart||")).await, expected);
    }
    assert_eq!(local.connect(81).await.call(GET).await, "east", "the import lacks this port");

    local.edit_service(|service| service.ports[0].1.clear());
    assert_eq!(local.connect(80).await.call("GET /a HTTP/1.1|Host: cart||").await, "west");

    let own = routing(&[http_route("{backendRefs: [{name: canary, port: 80}]}")], &[("canary", &[canary])]);
    local.edit_service(|service| service.routing = Some(Arc::new(own)));
    assert_eq!(local.connect(80).await.call(GET).await, "canary");
}

#[tokio::test]
async fn a_call_discovers_the_endpoints_of_other_clusters() {
    let local = LocalName::start().await;
    let client = &local.mesh.chain.client;
    client.discover_endpoints();
    let mut connection = local.connect(80).await;
    assert_eq!(connection.call(GET).await, "east");
    eventually("a route to west's endpoint", || {
        let snapshot = client.context.current.load();
        let port = snapshot.resolve(&OutboundDestination::Local((CLUSTER_IP, 80).into())).unwrap().port;
        port.choices.iter().any(|choice| choice.via.endpoint().is_some())
    })
    .await;
}

#[tokio::test]
async fn close_after_closes_a_connection_that_was_opened_by_the_local_name() {
    let mut local = LocalName::start().await;
    local.set_import(export);
    tokio::spawn(crate::outbound::cluster_drain::run(Arc::clone(&local.mesh.chain.client.context)));
    let (mut client, mut own_port) = (local.connect(80).await, local.connect(81).await);
    let opaque = "\0||";
    assert_eq!([client.call(opaque).await, own_port.call(opaque).await], ["east", "east"]);
    local.set_import(|item| {
        export(item);
        item.drains = Box::new([(80, super::drains::drain_of("east", 0, Some(Duration::ZERO)))]);
    });
    client.expect_closed().await;
    assert_eq!([local.connect(80).await.call(opaque).await, own_port.call(opaque).await], ["west", "east"]);
}
