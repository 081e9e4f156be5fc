//! What `strict` of an EgressPolicy covers: the outside endpoints of a Service, and the reports of UDP.

use super::*;
use crate::connections::StatsReporter;
use crate::outbound::egress::datagrams::{self, DatagramResult};
use sealane_core::diagnostics::observed::{NameCaveat, ObservedCall};
use wire::AccessMode::Enforce;

pub(super) fn policy(addresses: &[&str]) -> wire::EgressPolicy {
    let rule = |range: &&str| wire::EgressRule { addresses: vec![(*range).to_owned()], ..Default::default() };
    let strict = vec![wire::StrictCheck::ServiceEndpoints.into(), wire::StrictCheck::PrivateUdp.into()];
    wire::EgressPolicy {
        mode: Enforce.into(),
        strict,
        rules: addresses.iter().map(rule).collect(),
        ..Default::default()
    }
}

fn outside(app: SocketAddr) -> wire::LocalEndpoint {
    wire::LocalEndpoint { outside: true, ..plaintext(app) }
}

fn reporter(mesh: &Mesh) -> StatsReporter {
    StatsReporter::new(Arc::clone(&mesh.caller.context.connections), mesh.caller.context.identity.clone())
}

/// The rows of the new connections since the last call.
fn rows(mesh: &Mesh) -> Vec<String> {
    let edges = reporter(mesh).take_calls().unwrap_or_default().outside.edges;
    let new = edges.into_iter().filter(|(_, counts)| counts.connections > 0);
    new.map(|(edge, _)| format!("{} {} {}", edge.destination, edge.verdict.as_str(), edge.denied_by))
        .collect()
}

#[tokio::test]
async fn an_outside_endpoint_is_reported_and_refused_only_with_the_check() {
    let (mesh, host) = (Mesh::start().await, app_at([127, 200, 0, 1].into(), "host").await);
    mesh.set_endpoints(vec![outside(host)]);
    mesh.agent.set_egress(&mesh.caller, Enforce, Vec::new()).await;
    assert_eq!(mesh.caller.call(SERVICE).await.as_deref(), Ok("host"));
    assert_eq!(
        rows(&mesh),
        [format!("{host} audited EgressPolicy shop/web with strict: [ServiceEndpoints]")]
    );

    mesh.agent.set_egress_policy(&mesh.caller, policy(&[])).await;
    assert_eq!(mesh.caller.call(SERVICE).await, Err(ErrorKind::ConnectionReset));
    assert_eq!(rows(&mesh), [format!("{host} refused EgressPolicy shop/web")]);

    mesh.agent.set_egress_policy(&mesh.caller, policy(&["127.200.0.1/32"])).await;
    assert_eq!(mesh.caller.call(SERVICE).await.as_deref(), Ok("host"));
    assert_eq!(rows(&mesh), [format!("{host} allowed ")]);
}

#[tokio::test]
async fn calls_go_to_the_other_endpoints_also_without_the_agent() {
    let mesh = Mesh::start().await;
    mesh.set_endpoints(vec![
        outside(app_at([127, 200, 0, 1].into(), "host").await),
        plaintext(greeting_app("pod").await),
    ]);
    mesh.agent.set_egress_policy(&mesh.caller, policy(&[])).await;
    for _ in 0..20 {
        assert_eq!(mesh.caller.call(SERVICE).await.as_deref(), Ok("pod"));
    }
    mesh.agent.stop(&mesh.caller).await;
    let snapshot = mesh.caller.context.current.load();
    let port = snapshot
        .resolve(&crate::config::snapshot::destination::OutboundDestination::Local(SERVICE))
        .unwrap()
        .port;
    assert_eq!(Vec::from_iter(port.choices.iter().map(|choice| choice.via.kind())), ["plaintext"; 2]);
}

#[tokio::test]
async fn an_open_connection_is_observed_and_reset_and_a_request_gets_403() {
    let (mesh, host) = (Mesh::start().await, TcpListener::bind("127.200.0.1:0").await.unwrap());
    let to = host.local_addr().unwrap();
    let mut service = local_service(SERVICE.port(), vec![outside(to)]);
    service.ports[0].name = "http".to_owned();
    mesh.agent.answer(CLUSTER_IP, Kind::Service(service));
    let send = async |bytes: &[u8]| {
        let mut client = connect(&mesh.caller.context, SERVICE).await;
        client.write_all(bytes).await.unwrap();
        client
    };
    let mut open = send(b"\0 not HTTP").await;
    let (mut server, _) = timeout(WAIT_TIMEOUT, host.accept()).await.unwrap().unwrap();
    server.read_exact(&mut [0; 10]).await.unwrap();
    let mut reporter = reporter(&mesh);
    eventually("the endpoint is observed", || {
        reporter.take_report();
        let is_endpoint =
            |call: &ObservedCall| matches!(call, ObservedCall::Outside(_, Some(NameCaveat::ServiceEndpoint)));
        reporter
            .take_calls()
            .is_some_and(|report| report.calls.iter().any(|record| is_endpoint(&record.call)))
    })
    .await;

    mesh.agent.set_egress_policy(&mesh.caller, policy(&[])).await;
    let ended = timeout(WAIT_TIMEOUT, open.read(&mut [0])).await.unwrap();
    assert_eq!(ended.map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
    let (mut client, mut response) =
        (send(b"GET / HTTP/1.1\r\nHost: cart\r\nConnection: close\r\n\r\n").await, String::new());
    timeout(WAIT_TIMEOUT, client.read_to_string(&mut response)).await.unwrap().unwrap();
    assert!(response.starts_with("HTTP/1.1 403"), "{response}");
    assert!(
        response.contains(&format!("endpoint {to} is not allowed by EgressPolicy shop/web")),
        "{response}"
    );
}

#[tokio::test]
async fn a_flow_of_datagrams_is_reported_with_what_happened_to_it() {
    use DatagramResult::{Passed, Rejected};
    let mesh = Mesh::start().await;
    mesh.set_endpoints(Vec::new());
    let ntp = wire::EgressRule {
        udp_addresses: vec!["192.0.2.1/32".to_owned()],
        ports: vec![123],
        ..Default::default()
    };
    mesh.agent.set_egress(&mesh.caller, Enforce, vec![ntp]).await;
    for (to, result, expected) in [
        ("192.168.9.9:8443", Passed, Some("audited EgressPolicy shop/web with strict: [PrivateUDP]")),
        ("192.0.2.1:123", Passed, Some("allowed ")),
        ("192.0.2.1:124", Rejected, Some("refused EgressPolicy shop/web")),
        ("192.0.2.1:124", Passed, Some("audited EgressPolicy shop/web with current capture rules")),
        ("192.0.2.1:123", Rejected, Some("refused a UDP rule from the pod's start (replace the pod)")),
        ("224.0.0.251:5353", Passed, None),
        (&SERVICE.to_string(), Passed, None),
    ] {
        datagrams::record(&mesh.caller.context, to.parse().unwrap(), result).await;
        assert_eq!(rows(&mesh), Vec::from_iter(expected.map(|row| format!("{to}/UDP {row}"))));
    }
}

#[tokio::test]
async fn a_strict_pod_does_not_leave_a_node_port_to_kube_proxy() {
    let mesh = Mesh::with(|mesh| mesh.port_mapping_ranges.push("127.201.0.0/16".to_owned())).await;
    let node = app_at([127, 201, 0, 1].into(), "kube-proxy").await;
    let (target_address, target_port) = (field::address_bytes(CLUSTER_IP), SERVICE.port().into());
    let ports = vec![wire::PortMapping { port: node.port().into(), target_address, target_port }];
    mesh.agent.answer(node.ip(), Kind::PortMappings(wire::PortMappings { ports }));
    mesh.set_endpoints(vec![plaintext(greeting_app("pod").await)]);
    assert_eq!(mesh.caller.call(node).await.as_deref(), Ok("kube-proxy"));
    mesh.agent.set_egress_policy(&mesh.caller, policy(&[])).await;
    assert_eq!(mesh.caller.call(node).await.as_deref(), Ok("pod"));
}
