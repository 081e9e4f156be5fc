//! Calls inside a cluster: lookups, mTLS and plaintext endpoints, authorization, and agent outages.

mod agent;
mod called;
mod cluster_addresses;
mod egress;
mod import_lookups;
mod kube_proxy;
mod lookups;
mod original_source;
mod strict;
mod syn_checks;

use super::*;
use crate::app::admin::dump::ConfigDump;
use crate::connections::StatsReporter;
use crate::outbound::capture::handle_captured;
use agent::{Caller, MockAgent};
use sealane_core::diagnostics::observed::ObservedCall;
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::local_destination::Kind;
use sealane_proto::convert::{Wire, field};
use sealane_route::access::{AccessPolicy, AccessRule, AccessTable, PolicyMode};
use std::io::ErrorKind;
use tokio::time::{Instant, timeout};

const WEB: &str = "ns/shop/sa/web";
const CART: &str = "ns/shop/sa/cart";
/// The calling pod's address.
const CALLER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 9));
const CLUSTER_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 77, 0, 1));
const SERVICE: SocketAddr = SocketAddr::new(CLUSTER_IP, 80);

/// Opens a connection that the proxy treats as captured on its way to `to`.
pub(super) async fn connect(context: &Arc<ProxyContext>, to: SocketAddr) -> TcpStream {
    let (listener, address) = listener().await;
    let client = TcpStream::connect(address).await.unwrap();
    let (stream, from) = listener.accept().await.unwrap();
    tokio::spawn(handle_captured(Arc::clone(context), stream, from, Some(to)));
    client
}

async fn call(context: &Arc<ProxyContext>, to: SocketAddr) -> Result<String, ErrorKind> {
    let (mut stream, mut received) = (connect(context, to).await, String::new());
    let read = timeout(WAIT_TIMEOUT, stream.read_to_string(&mut received)).await;
    read.expect("a response in time").map(|_| received).map_err(|error| error.kind())
}

/// Starts an application at this IP address that sends a greeting and closes.
async fn app_at(ip: IpAddr, greeting: &'static str) -> SocketAddr {
    let listener = TcpListener::bind((ip, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let _ = listener.accept().await.unwrap().0.write_all(greeting.as_bytes()).await;
        }
    });
    address
}

/// The newest record of a direction in the connection log.
pub(super) fn last_connection(context: &ProxyContext, direction: &str) -> serde_json::Value {
    let dump = serde_json::to_value(context.connections.dump()).unwrap();
    dump.as_array().unwrap().iter().rfind(|record| record["direction"] == direction).unwrap().clone()
}

/// The observed calls that a proxy has not yet reported.
pub(super) fn observed_calls(context: &ProxyContext) -> Vec<ObservedCall> {
    let reporter = StatsReporter::new(Arc::clone(&context.connections), context.identity.clone());
    reporter.take_calls().unwrap_or_default().calls.into_iter().map(|record| record.call).collect()
}

/// A meshed pod at 127.0.0.1.
struct Pod {
    proxy: TestProxy,
    app: SocketAddr,
    sidecar: SocketAddr,
    peer: wire::MeshedPeer,
}

impl Pod {
    async fn start(cluster: &TestCluster, app: SocketAddr) -> Self {
        Pod::with_proxy(TestProxy::new(cluster, CART), cluster, app).await
    }

    async fn with_proxy(mut proxy: TestProxy, cluster: &TestCluster, app: SocketAddr) -> Self {
        proxy.apply(vec![ConfigItem::Peer(cluster.peer(true))]);
        let sidecar = proxy.sidecar().await;
        let (inbound_port, spiffe_id) = (sidecar.port().into(), cluster.id(CART).to_string());
        let peer = wire::MeshedPeer { inbound_port, spiffe_id, direct_ports: Vec::new() };
        let mut pod = Pod { proxy, app, sidecar, peer };
        pod.set_policies(AccessTable::default());
        pod
    }

    fn set_policies(&mut self, access: AccessTable) {
        let (addresses, ports) = (vec![LOCALHOST], [(self.app.port(), service())].into());
        self.proxy.set_mesh(Some(MeshItem { addresses, access, ports, ..MeshItem::default() }));
    }

    fn endpoint(&self) -> wire::LocalEndpoint {
        wire::LocalEndpoint { meshed: Some(self.peer.clone()), ..plaintext(self.app) }
    }

    /// The agent's answer for the pod's address.
    fn answer(&self) -> Kind {
        let (app_port, service) = (self.app.port().into(), Some(service().to_wire()));
        Kind::Pod(wire::LocalPod {
            namespace: "shop".into(),
            name: "cart-0".into(),
            meshed: Some(self.peer.clone()),
            ports: vec![wire::LocalPodPort { app_port, service, ..Default::default() }],
        })
    }
}

fn plaintext(app: SocketAddr) -> wire::LocalEndpoint {
    let (address, app_port) = (field::address_bytes(app.ip()), app.port().into());
    wire::LocalEndpoint { address, app_port, ..Default::default() }
}

fn local_service(port: u16, endpoints: Vec<wire::LocalEndpoint>) -> wire::LocalService {
    let ports = vec![wire::LocalServicePort { port: port.into(), endpoints, ..Default::default() }];
    wire::LocalService { service: Some(service().to_wire()), ports, ..Default::default() }
}

/// A cluster with its agent and a meshed caller.
struct Mesh {
    cluster: TestCluster,
    agent: MockAgent,
    caller: Caller,
}

impl Mesh {
    async fn start() -> Self {
        Mesh::with(|_| ()).await
    }

    async fn with(configure: impl FnOnce(&mut wire::MeshConfig)) -> Self {
        let cluster = TestCluster::new("east");
        let agent = MockAgent::start(&cluster).await;
        configure(&mut agent.state().mesh);
        let caller = Caller::start(&cluster, &agent, None).await;
        Mesh { cluster, agent, caller }
    }

    /// Sets the endpoints of [`SERVICE`].
    fn set_endpoints(&self, endpoints: Vec<wire::LocalEndpoint>) {
        self.agent.answer(CLUSTER_IP, Kind::Service(local_service(SERVICE.port(), endpoints)));
    }
}

#[tokio::test]
async fn call_to_a_service_uses_mtls_and_one_session() {
    let mesh = Mesh::start().await;
    let pod = Pod::start(&mesh.cluster, greeting_app("cart").await).await;
    mesh.set_endpoints(vec![pod.endpoint()]);
    for _ in 0..3 {
        assert_eq!(mesh.caller.call(SERVICE).await.as_deref(), Ok("cart"));
    }
    let record = last_connection(&pod.proxy.context, "inbound");
    assert_eq!(record["sni"], format!("p{}.pod.sealane.internal", pod.app.port()));
    assert_eq!(record["service"], "shop/cart");
    assert_eq!(record["peer_identity"], mesh.cluster.id(WEB).to_string());
    assert_eq!(mesh.caller.context.metrics.sessions.open(TrafficDirection::Outbound).0, 1);
    let dump = serde_json::to_value(ConfigDump::of(&mesh.caller.context)).unwrap();
    assert_eq!(
        (&dump["local"][0]["kind"], &dump["local"][0]["name"]),
        (&"service".into(), &"shop/cart".into())
    );
    assert_eq!(dump["local"][0]["ports"][0]["candidates"][0]["path"], "pod");
}

#[tokio::test]
async fn a_call_to_a_meshed_or_unmeshed_endpoint_is_observed_as_local() {
    for is_meshed in [true, false] {
        let mesh = Mesh::start().await;
        let pod = Pod::start(&mesh.cluster, greeting_app("cart").await).await;
        mesh.set_endpoints(vec![if is_meshed { pod.endpoint() } else { plaintext(pod.app) }]);
        assert_eq!(mesh.caller.call(SERVICE).await.as_deref(), Ok("cart"));
        assert_eq!(observed_calls(&mesh.caller.context), [ObservedCall::Local(service())]);
    }
}

#[tokio::test]
async fn unmeshed_endpoints_and_direct_ports_are_called_in_plaintext() {
    for is_direct_port in [false, true] {
        let mesh = Mesh::start().await;
        let mut pod = Pod::start(&mesh.cluster, echo_at_end().await).await;
        pod.peer.direct_ports = vec![pod.app.port().into()];
        let endpoint = if is_direct_port { pod.endpoint() } else { plaintext(pod.app) };
        mesh.set_endpoints(vec![endpoint]);
        let (mut stream, mut response) = (connect(&mesh.caller.context, SERVICE).await, String::new());
        stream.write_all(b"there").await.unwrap();
        stream.shutdown().await.unwrap();
        stream.read_to_string(&mut response).await.unwrap();
        assert_eq!(response, "there and back");
        assert_eq!(last_connection(&mesh.caller.context, "outbound")["path"], "plaintext");
        assert!(pod.proxy.context.connections.dump().is_empty());
    }
}

#[tokio::test]
async fn reset_of_a_plaintext_endpoint_reaches_the_client() {
    let (mesh, (listener, app)) = (Mesh::start().await, listener().await);
    mesh.set_endpoints(vec![plaintext(app)]);
    let mut client = connect(&mesh.caller.context, SERVICE).await;
    let (mut server, _) = listener.accept().await.unwrap();
    server.write_u8(1).await.unwrap();
    client.read_u8().await.unwrap();
    crate::io::linger::reset_on_drop(&server);
    drop(server);
    assert_eq!(client.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn wrong_identity_is_refused_without_a_plaintext_fallback() {
    let mesh = Mesh::start().await;
    let mut pod = Pod::start(&mesh.cluster, greeting_app("secret").await).await;
    pod.peer.spiffe_id = mesh.cluster.id("ns/shop/sa/other").to_string();
    let cluster_ip = app_at(CLUSTER_IP, "secret").await;
    mesh.agent.answer(CLUSTER_IP, Kind::Service(local_service(cluster_ip.port(), vec![pod.endpoint()])));
    mesh.agent.answer(LOCALHOST, pod.answer());
    assert!(mesh.caller.call(cluster_ip).await.is_err());
    assert!(mesh.caller.call(pod.app).await.is_err());
    mesh.agent.stop(&mesh.caller).await;
    assert!(mesh.caller.call(cluster_ip).await.is_err(), "also without an agent");
    assert!(mesh.caller.call(pod.app).await.is_err());
}

#[tokio::test]
async fn fallback_endpoints_are_used_only_when_the_others_fail() {
    let fallback = wire::LocalEndpoint { fallback: true, ..plaintext(greeting_app("far").await) };
    for (preferred, expected) in [(greeting_app("near").await, "near"), ((CALLER, 1).into(), "far")] {
        let mesh = Mesh::start().await;
        mesh.set_endpoints(vec![fallback.clone(), plaintext(preferred)]);
        for _ in 0..10 {
            assert_eq!(mesh.caller.call(SERVICE).await.as_deref(), Ok(expected));
        }
    }
}

#[tokio::test]
async fn client_ip_affinity_keeps_one_endpoint() {
    for (client_ip_affinity, expected) in [(true, 1), (false, 2)] {
        let mesh = Mesh::start().await;
        let apps = [app_at(LOCALHOST, "a").await, app_at([127, 0, 0, 2].into(), "b").await];
        let local =
            wire::LocalService { client_ip_affinity, ..local_service(80, apps.map(plaintext).into()) };
        mesh.agent.answer(CLUSTER_IP, Kind::Service(local));
        let mut responses = BTreeSet::new();
        for _ in 0..40 {
            responses.insert(mesh.caller.call(SERVICE).await.unwrap());
        }
        assert_eq!(responses.len(), expected);
    }
}

#[tokio::test]
async fn pod_reaches_itself_through_its_service() {
    let mesh = Mesh::with(|config| config.addresses = vec![field::address_bytes(LOCALHOST)]).await;
    let (context, app) = (&mesh.caller.context, greeting_app("self").await);
    let (listener, inbound) = listener().await;
    tokio::spawn(sidecar::serve(
        Arc::clone(context),
        ConnectionLimiter::new(ListenerLimits::default()),
        listener,
    ));
    let (inbound_port, spiffe_id) = (inbound.port().into(), mesh.cluster.id(WEB).to_string());
    let meshed = Some(wire::MeshedPeer { inbound_port, spiffe_id, direct_ports: Vec::new() });
    mesh.set_endpoints(vec![wire::LocalEndpoint { meshed, ..plaintext(app) }]);
    assert_eq!(mesh.caller.call(SERVICE).await.as_deref(), Ok("self"));
    assert_eq!(mesh.caller.call(app).await.as_deref(), Ok("self"));
    assert!(!mesh.agent.state().subscribed.contains(&LOCALHOST), "its own address needs no lookup");
}

#[tokio::test]
async fn call_to_a_pod_uses_mtls_on_every_port_except_direct_ports() {
    let mesh = Mesh::start().await;
    let mut pod = Pod::start(&mesh.cluster, greeting_app("listed").await).await;
    let (unlisted, excluded) = (greeting_app("unlisted").await, greeting_app("excluded").await);
    pod.peer.direct_ports = vec![excluded.port().into()];
    mesh.agent.answer(LOCALHOST, pod.answer());
    for (to, greeting) in
        [(pod.app, "listed"), (unlisted, "unlisted"), (unlisted, "unlisted"), (excluded, "excluded")]
    {
        assert_eq!(mesh.caller.call(to).await.as_deref(), Ok(greeting));
    }
    assert_eq!(pod.proxy.context.connections.dump().len(), 3);
    assert_eq!(mesh.caller.context.metrics.sessions.open(TrafficDirection::Outbound).0, 2);
    assert_eq!(last_connection(&mesh.caller.context, "passthrough")["upstream"], excluded.to_string());
    assert!(mesh.caller.call((LOCALHOST, 1).into()).await.is_err(), "a closed port");
}

#[tokio::test]
async fn pod_address_of_an_import_uses_mtls_only_from_a_meshed_pod() {
    let app = greeting_app("west").await;
    let mut chain = ProxyChain::to(app).await;
    let id = Some(chain.west.id(CART));
    let mut candidate = direct("west", Tier::Remote, ENDPOINT, chain.server.sidecar().await, id);
    let CandidateRoute::Direct { ports, .. } = &mut candidate.path else { unreachable!() };
    ports.insert(port_name(), app.port());
    let ConfigItem::Outbound(mut import) = outbound(vec![candidate]) else { unreachable!() };
    import.import.ports[0].app_protocol = Some("tcp".into());
    chain.client.apply(vec![ConfigItem::Outbound(import)]);
    assert_eq!(call(&chain.client.context, app).await.as_deref(), Ok("west"));
    assert!(chain.server.context.connections.dump().is_empty());
    chain.client.set_mesh(Some(MeshItem { addresses: vec![CALLER], ..MeshItem::default() }));
    assert_eq!(call(&chain.client.context, app).await.as_deref(), Ok("west"));
    let sni = format!("{ENDPOINT}.p80.cart.shop.svc.clusterset.local");
    assert_eq!(last_connection(&chain.server.context, "inbound")["sni"], sni);
    chain.client.change(Vec::new(), vec![ConfigKey::Outbound(service())]);
    assert_eq!(chain.client.context.current.load().by_endpoint_address, Default::default());
}
