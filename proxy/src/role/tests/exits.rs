//! A caller in `east`, and the gateways of `west` and `north` as its exits.

use super::tls_server::terminate_tls;
use super::*;
use crate::config::exit::ExitConfig;
use crate::io::relay::ReplayBuffer;
use crate::outbound::call::OutboundCall;
use crate::outbound::test_call::{TestHost, connect_outside};
use crate::session::exit_connect::ExitTarget;
use sealane_proto::agent::v1 as wire;
use sealane_route::access::{AccessPolicy, AccessRule, PolicyMode};
use sealane_route::egress::{EgressPolicy, EgressRule, EgressTable, HostName, Via};
use sealane_route::hostname::HostPattern;
use sealane_runtime::file::{self, FileAccess};
use sealane_trust::pem::encode_certificates;

fn exit_to(host: &str) -> wire::Exit {
    wire::Exit {
        host: host.to_owned(),
        allowed_ranges: vec!["127.0.0.1/32".to_owned()],
        ..Default::default()
    }
}

struct Exits {
    client: TestProxy,
    /// In the order of failover. Both resolve `local.test`, and only the second `north.test`.
    gateways: Vec<TestProxy>,
    certificates: tempfile::TempDir,
    app: SocketAddr,
    has_sessions: bool,
}

impl Exits {
    async fn start(app: SocketAddr) -> Self {
        let (east, certificates) = (TestCluster::new("east"), tempfile::tempdir().unwrap());
        let mut client = TestProxy::new(&east, "ns/shop/sa/web");
        let (mut gateways, mut candidates) = (Vec::new(), Vec::new());
        for (cluster, tier) in [("west", Tier::Remote), ("north", Tier::Avoided)] {
            let cluster = TestCluster::new(cluster);
            let mut gateway = TestProxy::new(&cluster, "sealane/gateway");
            Arc::get_mut(&mut gateway.context).unwrap().exit_certificates =
                Some(certificates.path().to_owned());
            gateway.context.resolver.learn_for_test("local.test", &[LOCALHOST]);
            gateway.apply(vec![ConfigItem::Peer(cluster.peer(true)), ConfigItem::Peer(east.peer(false))]);
            client.apply(vec![ConfigItem::Peer(cluster.peer(false))]);
            let address = gateway.gateway(ListenerLimits::default()).await;
            candidates.push(by_gateway(cluster.name, tier, address, &[cluster.id("sealane/gateway")]));
            gateways.push(gateway);
        }
        gateways[1].context.resolver.learn_for_test("north.test", &[LOCALHOST]);
        let ConfigItem::Outbound(mut item) = outbound(candidates) else { unreachable!() };
        item.import.ports[0].port = app.port();
        client.apply(vec![ConfigItem::Outbound(item)]);
        Exits { client, gateways, certificates, app, has_sessions: true }
    }

    fn configure(&mut self, exit: &wire::Exit, rule: Option<AccessRule>) {
        let policy = |rule| AccessPolicy {
            name: "shop/exit".to_owned(),
            mode: PolicyMode::Enforce,
            rules: vec![rule],
            route: None,
        };
        let access = rule.map(policy).into_iter().collect();
        let exit = Some(Arc::new(ExitConfig::from_wire(exit.clone(), &service(), false).unwrap()));
        let endpoint = TargetItem { exit, access, ..target(ENDPOINT, None, self.app) };
        for gateway in &mut self.gateways {
            let ConfigItem::Inbound(item) = inbound(Vec::new(), &["east"]) else { unreachable!() };
            let ports = [(self.app.port(), vec![endpoint.clone()])].into();
            let item = ConfigItem::Inbound(InboundItem { ports, ..item });
            gateway.apply(vec![if self.has_sessions { with_sessions(item) } else { item }]);
        }
    }

    /// Connects to a host that speaks first. Returns its greeting and the exit's cluster, or why the connection failed.
    async fn call(&self, host: &str) -> String {
        let ((socket, entry), context) = (listener().await, &self.client.context);
        let target = ExitTarget { host: HostName::parse(host).unwrap(), port: self.app.port() };
        let snapshot = context.current.load();
        let choices = &snapshot.outbound[&service()].ports[&self.app.port()].choices;
        let call = OutboundCall { exit: Some(&target), ..OutboundCall::new(choices) };
        let log = ConnectionRegistry::new(Arc::clone(&context.metrics), Default::default(), Drain::default());
        let proxying = async {
            let (mut client, from) = socket.accept().await.unwrap();
            let connection = log.begin(TrafficDirection::Outbound, None, from);
            crate::outbound::proxy_opaque(
                context,
                &mut client,
                &mut ReplayBuffer::default(),
                &call,
                connection,
            )
            .await;
        };
        let (greeting, ()) = tokio::join!(read_response(entry), proxying);
        let record = &serde_json::to_value(log.dump()).unwrap()[0];
        match greeting {
            Ok(greeting) => format!("{greeting} through {}", record["peer_cluster"].as_str().unwrap()),
            Err(_) => record["reason"].to_string(),
        }
    }

    async fn import_listener(&self) -> SocketAddr {
        let (socket, address) = listener().await;
        let import = ImportPort { service: service(), port: self.app.port() };
        tokio::spawn(listeners::serve(Arc::clone(&self.client.context), socket, import));
        address
    }

    async fn assert_refused(&self, host: &str, reason: &str) {
        let result = self.call(host).await;
        assert!(result.contains(reason), "{host}: {result}");
    }
}

#[tokio::test]
async fn a_caller_fails_over_and_ejects_only_an_exit_that_has_no_other_host() {
    for has_sessions in [true, false] {
        let mut exits = Exits { has_sessions, ..Exits::start(greeting_app("hello").await).await };
        exits.configure(&exit_to("*.test"), None);
        assert_eq!(exits.call("north.test").await, "hello through north");
        assert_eq!(exits.call("LOCAL.test.").await, "hello through west");
        assert_eq!(exits.client.context.metrics.ejections.get(), 0);
        exits.configure(&exit_to("north.test"), None);
        assert_eq!(exits.call("north.test").await, "hello through north");
        assert_eq!(exits.client.context.metrics.ejections.get(), 1);
    }
}

#[tokio::test]
async fn an_exit_dials_nothing_for_another_host_a_local_address_or_a_denied_caller() {
    let (host, address) = listener().await;
    let mut exits = Exits::start(address).await;
    let exit = exit_to("local.test");
    exits.configure(&exit, None);
    exits.assert_refused("north.test", "leads only to local.test").await;
    let only_get =
        AccessRule { ports: vec![address.port()], methods: vec!["GET".to_owned()], ..AccessRule::default() };
    exits.configure(&exit, Some(only_get));
    exits.assert_refused("local.test", "does not check requests").await;
    exits.configure(&exit, Some(AccessRule { namespaces: vec!["pay".to_owned()], ..AccessRule::default() }));
    exits.assert_refused("local.test", "not authorized").await;
    exits.configure(&wire::Exit { allowed_ranges: Vec::new(), ..exit }, None);
    exits.assert_refused("local.test", "only loopback").await;
    assert_eq!(host.into_std().unwrap().accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn via_uses_only_its_clusters_in_their_order_and_never_dials_directly() {
    let (host, address) = listener().await;
    let mut exits = Exits::start(address).await;
    exits.configure(&exit_to("*.test"), None);
    let (context, dialled) = (&exits.client.context, SocketAddr::from(([127, 200, 0, 2], address.port())));
    let send = async |clusters: &[&str], bytes: &[u8]| {
        let via = Some(Via { service: service(), clusters: clusters.iter().map(|it| name(it)).collect() });
        let hosts = vec![HostPattern::parse("*.test").unwrap()];
        let rules = vec![EgressRule { hosts, ports: vec![address.port()], via, ..Default::default() }];
        let policy = EgressPolicy {
            name: "shop/web".to_owned(),
            mode: PolicyMode::Enforce,
            is_ceiling: false,
            strict: Vec::new(),
            rules,
        };
        let (egress, mesh) = (Some(Arc::new(EgressTable::new(vec![policy]))), Some(MeshItem::default()));
        context.current.store(exits.client.builder().apply(ConfigDelta {
            egress,
            mesh,
            ..Default::default()
        }));
        let mut client = local_calls::connect(context, dialled).await;
        client.write_all(bytes).await.unwrap();
        client
    };
    let hello = crate::tls::client_hello::tests::real("local.test");
    for clusters in [["north", "west"], ["west", "north"]] {
        for bytes in [&hello[..], b"GET / HTTP/1.1\r\nHost: local.test\r\n\r\n"] {
            let (_client, mut received) = (send(&clusters, bytes).await, vec![0; bytes.len()]);
            let (mut server, _) = tokio::time::timeout(WAIT_TIMEOUT, host.accept()).await.unwrap().unwrap();
            server.read_exact(&mut received).await.unwrap();
            assert_eq!(received, bytes);
            assert_eq!(local_calls::last_connection(context, "outbound")["peer_cluster"], clusters[0]);
        }
        context.resolver.learn_for_test("local.test", &[dialled.ip()]);
        let name = TestHost::Name(HostName::parse("local.test").unwrap());
        let step = connect_outside(context, name, address.port()).await.hops.pop().unwrap();
        assert_eq!(step.at, format!("the exit in {} reached the host", clusters[0]), "{step:?}");
        host.accept().await.unwrap();
    }
    for cluster in ["west", "south"] {
        let (mut client, mut status) =
            (send(&[cluster], b"GET / HTTP/1.1\r\nHost: north.test\r\n\r\n").await, [0; 12]);
        tokio::time::timeout(WAIT_TIMEOUT, client.read_exact(&mut status)).await.unwrap().unwrap();
        assert_eq!(&status, b"HTTP/1.1 503");
    }
    let reason = local_calls::last_connection(context, "passthrough")["reason"].to_string();
    assert!(reason.contains("no cluster in via.clusters"), "{reason}");
}

#[test]
fn a_cluster_address_must_be_allowed() {
    let (cluster_ranges, allowed_ranges) = (vec!["10.1.0.0/16".to_owned()], vec!["10.1.9.0/24".to_owned()]);
    let exit = wire::Exit { cluster_ranges, allowed_ranges, ..exit_to("*.test") };
    let exit = ExitConfig::from_wire(exit, &service(), false).unwrap();
    let addresses = ["10.1.0.1", "::ffff:10.1.0.1", "10.1.9.1", "10.2.0.1"];
    assert_eq!(addresses.map(|text| exit.may_dial(text.parse().unwrap())), [false, false, true, true]);
}

#[tokio::test]
async fn a_client_of_the_import_itself_reaches_the_only_host() {
    let mut exits = Exits::start(echo_at_end().await).await;
    exits.configure(&exit_to("local.test"), None);
    assert_round_trip(exits.import_listener().await).await;
}

#[tokio::test]
async fn an_empty_connection_to_the_import_is_no_failure() {
    let mut exits = Exits { has_sessions: false, ..Exits::start(closed_address()).await };
    exits.configure(&exit_to("*.test"), None);
    let mut stream = TcpStream::connect(exits.import_listener().await).await.unwrap();
    stream.shutdown().await.unwrap();
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(exits.gateways[0].connections("inbound", 1).await[0]["result"], "closed");
}

#[tokio::test]
async fn originated_tls_verifies_the_host_and_presents_the_gateways_certificate() {
    let (ca, anonymous, known) =
        (Ca::new("backend.test"), greeting_app("anonymous").await, greeting_app("known").await);
    let host =
        terminate_tls(&ca, move |tls| if tls.peer_certificates().is_some() { known } else { anonymous })
            .await;
    let with_tls = |ca: &Ca, client_certificate| {
        let (port, roots) = (Some(host.port().into()), Some(encode_certificates(ca.authority().chain())));
        wire::Exit { tls: Some(wire::ExitTls { port, roots, client_certificate }), ..exit_to("*.test") }
    };
    let mut exits = Exits::start(closed_address()).await;
    exits.configure(&with_tls(&ca, false), None);
    assert_eq!(exits.call("local.test").await, "anonymous through west");
    exits.assert_refused("north.test", "the TLS handshake failed").await;
    exits.configure(&with_tls(&Ca::new("other.test"), false), None);
    exits.assert_refused("local.test", "the TLS handshake failed").await;

    exits.configure(&with_tls(&ca, true), None);
    exits.assert_refused("local.test", "the client certificate cannot be read").await;
    let ((chain, key), directory) = (ca.certify("client"), exits.certificates.path().join("shop/cart"));
    std::fs::create_dir_all(&directory).unwrap();
    std::fs::write(directory.join("tls.crt"), encode_certificates(&chain)).unwrap();
    file::write(&directory.join("tls.key"), key.to_pem().as_bytes(), FileAccess::Private).unwrap();
    assert!(exits.call("local.test").await.starts_with("known"));
}
