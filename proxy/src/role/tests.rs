//! End-to-end tests on loopback with real certificates: an application in `east`, its sidecar, `west`'s gateway, a sidecar
//! in `west` and its application.

use super::*;
use crate::config::builder::SnapshotBuilder;
use crate::config::items::local::MeshItem;
use crate::config::items::{
    ConfigDelta, ConfigItem, ConfigKey, InboundItem, OutboundItem, PeerItem, TargetItem,
};
use crate::config::snapshot::ImportPort;
use crate::config::snapshot::SharedConfig;
use crate::config::snapshot::destination::OutboundDestination;
use crate::connections::{ConnectionRegistry, Drain};
use crate::context::ProxyContext;
use crate::io::splice::PipePool;
use crate::listen::conn_limit::{ConnectionLimiter, ListenerLimits};
use crate::outbound::listeners;
use crate::telemetry::metrics::{ProxyMetrics, TrafficDirection};
use crate::tls::server::MultiplexMode;
use crate::tls::tests::Ca;
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::{GatewayAddress, GatewayHost, Locality};
use sealane_core::model::service::{
    InternalTrafficPolicy, Port, Protocol, ServiceType, SessionAffinity, Tier, TrafficPolicy,
};
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::{ClusterName, EndpointId, PortName, ServiceKey};
use sealane_core::state::NamespaceGrant;
use sealane_core::time::Revision;
use sealane_core::view::{Candidate, CandidateRoute, Import};
use sealane_trust::tls::TlsIdentity;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use wait::{WAIT_TIMEOUT, advance, advance_until, eventually, poll_until_ok, settle, skip, wait_for_silence};

mod access;
mod capture;
mod chain;
mod connection_stats;
mod data_path;
mod exits;
mod failover;
mod gateway_ports;
mod local_calls;
mod overload;
mod protection;
mod refusals;
mod requests;
mod sessions;
mod tls_server;
pub(crate) mod wait;

pub(crate) const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
pub(crate) const ENDPOINT: &str = "e-aaaaaaaaaaaaa";
pub(crate) const OTHER_ENDPOINT: &str = "e-bbbbbbbbbbbbb";

fn with_identity(identity: TlsIdentity, own_addresses: Vec<SocketAddr>, drain: Drain) -> Arc<ProxyContext> {
    let (metrics, current) = (Arc::new(ProxyMetrics::new()), SharedConfig::new());
    Arc::new(ProxyContext {
        identity,
        delegated_certs: None,
        exit_certificates: None,
        connections: ConnectionRegistry::new(Arc::clone(&metrics), current.policy_changes.clone(), drain),
        current,
        metrics,
        pipes: PipePool::new(16),
        mark: None,
        resolver: Arc::default(),
        own_addresses,
        memory_budget: Arc::default(),
        pending_migrations: Arc::default(),
        preconnects: Default::default(),
        rate_limiters: Default::default(),
        tokens: Default::default(),
        max_outbound: 1000,
        http_limits: sealane_http::Limits::default(),
        identity_header_ports: Vec::new(),
        supervisor: None,
    })
}

/// A proxy context with its own identity.
pub(crate) fn context(own: Vec<SocketAddr>) -> Arc<ProxyContext> {
    with_identity(crate::tls::tests::identity("east.test", "ns/shop/sa/web"), own, Drain::default())
}

pub(crate) fn service() -> ServiceKey {
    ServiceKey::parse("shop/cart").unwrap()
}

pub(crate) fn name(s: &str) -> ClusterName {
    ClusterName::parse(s).unwrap()
}

pub(crate) fn names(all: &[&str]) -> BTreeSet<ClusterName> {
    all.iter().map(|n| name(n)).collect()
}

thread_local! {
    /// Bound sockets that do not listen. They reserve their ports until the test's thread ends.
    static PORT_RESERVATIONS: RefCell<Vec<tokio::net::TcpSocket>> = const { RefCell::new(Vec::new()) };
}

/// A listener on a port that stays reserved for this test after the listener is closed.
pub(crate) async fn listener() -> (TcpListener, SocketAddr) {
    let address = closed_address();
    (TcpListener::bind(address).await.unwrap(), address)
}

/// An address without a listener. The kernel gives its port to no other test, but the caller can bind it with `SO_REUSEADDR`.
pub(crate) fn closed_address() -> SocketAddr {
    let reservation = tokio::net::TcpSocket::new_v4().unwrap();
    reservation.set_reuseaddr(true).unwrap();
    reservation.bind(SocketAddr::new(LOCALHOST, 0)).unwrap();
    let address = reservation.local_addr().unwrap();
    PORT_RESERVATIONS.with_borrow_mut(|all| all.push(reservation));
    address
}

/// A cluster with its CA.
pub(crate) struct TestCluster {
    pub(crate) name: &'static str,
    pub(crate) ca: Ca,
}

impl TestCluster {
    pub(crate) fn new(name: &'static str) -> Self {
        TestCluster { name, ca: Ca::new(&format!("{name}.test")) }
    }

    pub(crate) fn id(&self, path: &str) -> SpiffeId {
        SpiffeId::parse(&format!("spiffe://{}.test/{path}", self.name)).unwrap()
    }

    /// Builds the config item that describes this cluster as a peer. With `own`, the item is for this cluster's own proxies.
    pub(crate) fn peer(&self, own: bool) -> PeerItem {
        let bundle = self.ca.bundle();
        PeerItem {
            foreign: None,
            name: name(self.name),
            trust_domain: bundle.trust_domain().clone(),
            bundle: Some(Bundle {
                trust_domain: bundle.trust_domain().clone(),
                sequence: 1,
                refresh_hint_s: 60,
                roots: bundle.roots().iter().map(|r| r.to_vec()).collect(),
            }),
            exports_to_us: true,
            imports_from_us: true,
            probes: Vec::new(),
            own,
            identities: NamespaceGrant::all(),
        }
    }

    /// The item of this cluster for other clusters' proxies, with an identity grant.
    pub(crate) fn granted(&self, patterns: &[&str]) -> ConfigItem {
        let identities = NamespaceGrant { namespaces: patterns.iter().map(|it| (*it).to_owned()).collect() };
        ConfigItem::Peer(PeerItem { identities, ..self.peer(false) })
    }
}

/// A proxy under test: its context and its configuration.
pub(crate) struct TestProxy {
    pub(crate) context: Arc<ProxyContext>,
    builder: Arc<Mutex<SnapshotBuilder>>,
    version: u64,
    mesh: Option<MeshItem>,
}

impl TestProxy {
    pub(crate) fn new(cluster: &TestCluster, path: &str) -> Self {
        TestProxy::with(cluster.ca.identity(path), cluster, Vec::new())
    }

    pub(crate) fn with(identity: TlsIdentity, cluster: &TestCluster, own: Vec<SocketAddr>) -> Self {
        let context = with_identity(identity.clone(), own, Drain::default());
        let mut builder = SnapshotBuilder::new(identity);
        builder.set_cluster(name(cluster.name));
        TestProxy { context, builder: Arc::new(Mutex::new(builder)), version: 0, mesh: None }
    }

    fn builder(&self) -> MutexGuard<'_, SnapshotBuilder> {
        self.builder.lock().unwrap()
    }

    /// Starts endpoint discovery. Without it, the proxy uses slots as earlier releases do.
    pub(crate) fn discover_endpoints(&self) {
        tokio::spawn(crate::control::endpoint_discovery::run(Arc::clone(&self.context)));
        let (current, builder) = (Arc::clone(&self.context.current), Arc::clone(&self.builder));
        tokio::spawn(async move {
            loop {
                let result = current.endpoint_watches.next_result().await;
                builder.lock().unwrap().apply_discovered(result, &current);
            }
        });
    }

    /// Makes this proxy's pod meshed, at the address 127.0.0.1 and without lookup ranges.
    pub(crate) fn enable_mesh(&mut self) {
        self.set_mesh(Some(MeshItem { addresses: vec![LOCALHOST], ..MeshItem::default() }));
    }

    /// Sets the mesh configuration, which later changes keep.
    pub(crate) fn set_mesh(&mut self, mesh: Option<MeshItem>) {
        self.mesh = mesh;
        self.apply(Vec::new());
    }

    /// Adds items to this proxy's configuration.
    pub(crate) fn apply(&mut self, items: Vec<ConfigItem>) {
        self.change(items, Vec::new());
    }

    pub(crate) fn change(&mut self, items: Vec<ConfigItem>, deletes: Vec<ConfigKey>) {
        self.version += 1;
        let key = |item: &ConfigItem| match item {
            ConfigItem::Outbound(o) => ConfigKey::Outbound(o.import.service.clone()),
            ConfigItem::Inbound(i) => ConfigKey::Inbound(i.service.clone()),
            ConfigItem::Peer(p) => ConfigKey::Peer(p.name.clone()),
            ConfigItem::Local(address, _) => ConfigKey::Local(*address),
        };
        let change = ConfigDelta {
            version: self.version,
            revision: Revision { generation: 1, index: self.version },
            upserts: items.into_iter().map(|item| (key(&item), item, Default::default())).collect(),
            deletes,
            mesh: self.mesh.clone(),
            ..ConfigDelta::default()
        };
        self.context.current.store(self.builder().apply(change));
    }

    /// Sets the gateway drain time in seconds, as its agent would.
    pub(crate) fn set_gateway_drain(&mut self, gateway_drain: Option<u32>) {
        self.version += 1;
        let revision = Revision { generation: 1, index: self.version };
        let change = ConfigDelta {
            version: self.version,
            revision,
            gateway_drain,
            mesh: self.mesh.clone(),
            ..ConfigDelta::default()
        };
        self.context.current.store(self.builder().apply(change));
    }

    /// Installs a certificate that expired five minutes ago.
    pub(crate) fn expire(&self, cluster: &TestCluster, path: &str) {
        let now = sealane_trust::clock::now();
        let validity = sealane_trust::issue::Validity {
            not_before: sealane_core::time::Millis(now.0 - 600_000),
            not_after: sealane_core::time::Millis(now.0 - 300_000),
        };
        let (certificates, key) = cluster.ca.certify_within(path, validity);
        self.context.identity.replace(certificates, &key).unwrap();
    }

    /// Starts this proxy's mTLS listener in the sidecar role.
    pub(crate) async fn sidecar(&self) -> SocketAddr {
        let (listener, address) = listener().await;
        tokio::spawn(sidecar::serve(
            Arc::clone(&self.context),
            ConnectionLimiter::new(ListenerLimits::default()),
            listener,
        ));
        address
    }

    /// Starts this proxy's listener in the gateway role.
    pub(crate) async fn gateway(&self, limits: ListenerLimits) -> SocketAddr {
        let (listener, address) = listener().await;
        tokio::spawn(gateway::serve(Arc::clone(&self.context), ConnectionLimiter::new(limits), listener));
        address
    }

    /// Starts an outbound listener for the test service.
    pub(crate) async fn outbound(&self) -> SocketAddr {
        let (listener, address) = listener().await;
        let import = ImportPort { service: service(), port: 80 };
        tokio::spawn(listeners::serve(Arc::clone(&self.context), listener, import));
        address
    }

    /// The connection log as JSON, once `ended` connections of this direction have ended.
    pub(crate) async fn connections(&self, direction: &str, ended: usize) -> Vec<serde_json::Value> {
        poll_until_ok(async || {
            let dump = serde_json::to_value(self.context.connections.dump()).unwrap();
            let of = |c: &&serde_json::Value| c["direction"] == direction && c["result"] != "active";
            let found: Vec<_> = dump.as_array().unwrap().iter().filter(of).cloned().collect();
            if found.len() < ended {
                return Err(format!(
                    "{ended} ended {direction} connections did not come; there are {found:#?}"
                ));
            }
            Ok(found)
        })
        .await
    }
}

pub(crate) fn target(endpoint: &str, inbound: Option<SocketAddr>, app: SocketAddr) -> TargetItem {
    TargetItem {
        endpoint: EndpointId::parse(endpoint).unwrap(),
        address: app.ip(),
        app_port: app.port(),
        inbound_port: inbound.map(|a| a.port()),
        ready: true,
        pod: None,
        access: Default::default(),
        rate_limit: None,
        exit: None,
    }
}

/// An inbound service with sessions disabled.
pub(crate) fn inbound(targets: Vec<TargetItem>, importers: &[&str]) -> ConfigItem {
    let ports = BTreeMap::from([(80, targets)]);
    let multiplex_mode = MultiplexMode::Dedicated;
    ConfigItem::Inbound(InboundItem {
        service: service(),
        ports,
        importers: names(importers),
        foreign_callers: Vec::new(),
        http2_ports: Default::default(),
        required_policy: None,
        is_headless: false,
        multiplex_mode,
    })
}

/// Enables sessions for an inbound service.
pub(crate) fn with_sessions(item: ConfigItem) -> ConfigItem {
    match item {
        ConfigItem::Inbound(item) => {
            ConfigItem::Inbound(InboundItem { multiplex_mode: MultiplexMode::Sessions, ..item })
        }
        other => other,
    }
}

pub(crate) fn gateway_address(address: SocketAddr) -> GatewayAddress {
    GatewayAddress { host: GatewayHost::Ip(address.ip()), port: address.port() }
}

pub(crate) fn port_name() -> PortName {
    PortName::parse("http").unwrap()
}

/// Builds a routing candidate that is reached through a gateway.
pub(crate) fn by_gateway(
    cluster: &str,
    tier: Tier,
    gateway: SocketAddr,
    identities: &[SpiffeId],
) -> Candidate {
    let path = CandidateRoute::Gateway {
        address: gateway_address(gateway),
        locality: Locality::default(),
        weights: BTreeMap::from([(port_name(), 1)]),
        milli_weights: BTreeMap::new(),
        identities: identities.iter().cloned().collect(),
        answered: BTreeMap::new(),
        endpoints: Vec::new(),
    };
    Candidate { draining: false, cluster: name(cluster), tier, path }
}

/// Builds a routing candidate for an endpoint in the same network, which is dialled directly.
pub(crate) fn direct(
    cluster: &str,
    tier: Tier,
    endpoint: &str,
    at: SocketAddr,
    id: Option<SpiffeId>,
) -> Candidate {
    let path = CandidateRoute::Direct {
        id: EndpointId::parse(endpoint).unwrap(),
        address: at.ip(),
        ports: BTreeMap::from([(port_name(), 8080)]),
        locality: Locality::default(),
        spiffe_id: id,
        inbound_port: Some(at.port()),
        hostname: None,
        stray: false,
    };
    Candidate { draining: false, cluster: name(cluster), tier, path }
}

pub(crate) fn outbound(candidates: Vec<Candidate>) -> ConfigItem {
    let port = Port { name: port_name(), protocol: Protocol::Tcp, port: 80, app_protocol: None };
    let import = Import {
        service: service(),
        service_type: ServiceType::ClusterSetIp,
        ports: vec![port],
        session_affinity: SessionAffinity::None,
        session_affinity_timeout_s: None,
        internal_traffic_policy: InternalTrafficPolicy::Cluster,
        traffic_distribution: None,
        ip_families: Vec::new(),
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
        clusters: candidates.iter().map(|c| c.cluster.clone()).collect(),
        candidates,
        unreached: BTreeMap::new(),
        headless: None,
        routing: None,
    };
    let gateway_ports = BTreeMap::new();
    ConfigItem::Outbound(OutboundItem {
        drains: Default::default(),
        local_name: None,
        import,
        addresses: Vec::new(),
        traffic: TrafficPolicy::Local,
        gateway_ports,
        by_request: false,
        routing: None,
        foreign: None,
    })
}

/// Two clusters and three configured proxies.
pub(crate) struct ProxyChain {
    pub(crate) east: TestCluster,
    pub(crate) west: TestCluster,
    pub(crate) client: TestProxy,
    pub(crate) gateway: TestProxy,
    pub(crate) server: TestProxy,
    /// The outbound listener address that an application in east connects to.
    pub(crate) entry: SocketAddr,
    pub(crate) gateway_address: SocketAddr,
}

impl ProxyChain {
    /// Builds a test chain of proxies (calling sidecar, gateway, called sidecar) to the application at `app`.
    pub(crate) async fn to(app: SocketAddr) -> ProxyChain {
        let (east, west) = (TestCluster::new("east"), TestCluster::new("west"));
        let mut server = TestProxy::new(&west, "ns/shop/sa/cart");
        let both = |own: &TestCluster, other: &TestCluster| {
            vec![ConfigItem::Peer(own.peer(true)), ConfigItem::Peer(other.peer(false))]
        };
        server.apply(both(&west, &east));
        server.apply(vec![inbound(vec![target(ENDPOINT, None, app)], &["east", "west"])]);
        let sidecar = server.sidecar().await;

        let mut gateway = TestProxy::new(&west, "sealane/gateway");
        gateway.apply(both(&west, &east));
        gateway.apply(vec![inbound(vec![target(ENDPOINT, Some(sidecar), app)], &["east", "west"])]);
        let gateway_address = gateway.gateway(ListenerLimits::default()).await;

        let mut client = TestProxy::new(&east, "ns/shop/sa/web");
        let accepted = [west.id("ns/shop/sa/cart")];
        client.apply(vec![outbound(vec![by_gateway("west", Tier::Remote, gateway_address, &accepted)])]);
        client.apply(both(&east, &west));
        let entry = client.outbound().await;
        ProxyChain { east, west, client, gateway, server, entry, gateway_address }
    }
}

/// An application that echoes all input after EOF.
pub(crate) async fn echo_at_end() -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let mut all = Vec::new();
                if stream.read_to_end(&mut all).await.is_ok() {
                    all.extend_from_slice(b" and back");
                    // Ignore write errors: in rejection tests the caller may have disconnected.
                    let _ = stream.write_all(&all).await;
                }
            });
        }
    });
    address
}

/// Calls [`echo_at_end`] through its proxies.
pub(crate) async fn assert_round_trip(entry: SocketAddr) {
    let mut stream = TcpStream::connect(entry).await.unwrap();
    stream.write_all(b"there").await.unwrap();
    stream.shutdown().await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert_eq!(answer, "there and back");
}

/// An application that sends a greeting and closes.
pub(crate) async fn greeting_app(greeting: &'static str) -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let _ = stream.write_all(greeting.as_bytes()).await;
            });
        }
    });
    address
}

/// Random bytes from the kernel. In a debug build, `rand` blocks the runtime for seconds to generate a few megabytes.
fn random(size: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(size);
    while bytes.len() < size {
        bytes.extend_from_slice(&sealane_trust::random::<4096>().unwrap());
    }
    bytes.truncate(size);
    bytes
}

/// Connects and reads to EOF. Returns the error kind on failure.
pub(crate) async fn read_response(entry: SocketAddr) -> Result<String, std::io::ErrorKind> {
    let mut stream = TcpStream::connect(entry).await.unwrap();
    let mut received = String::new();
    let read = tokio::time::timeout(WAIT_TIMEOUT, stream.read_to_string(&mut received)).await;
    read.expect("an answer in time").map(|_| received).map_err(|e| e.kind())
}
