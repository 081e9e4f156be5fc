//! EgressPolicies in a meshed caller. The outside hosts are on loopback, so the policies allow their address as well.

use super::*;
use crate::connections::StatsReporter;
use crate::outbound::egress::decision::{EgressCall, OutsideRoute};
use crate::outbound::egress::dial::connect_host;
use crate::outbound::test_call::{TestHost, connect_outside};
use crate::tls::client_hello::tests::real as client_hello;
use sealane_core::diagnostics::observed::ObservedCall;
use sealane_core::diagnostics::outside::{OutsideDestination, OutsideHost, OutsideProtocol};
use sealane_route::egress::HostName;
use wire::AccessMode::{Audit, Enforce};

/// The address of `api.example`.
const HOST_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 200, 0, 1));
/// An outside address that no policy allows.
pub(super) const OTHER_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 200, 0, 2));

fn host_rule(host: &str, port: u16) -> wire::EgressRule {
    wire::EgressRule {
        hosts: vec![host.to_owned()],
        addresses: vec![format!("{HOST_IP}/32")],
        ports: vec![port.into()],
        ..Default::default()
    }
}

/// A caller that may call `*.example`, and the server of `api.example`.
struct Outside {
    mesh: Mesh,
    host: TcpListener,
    port: u16,
}

impl Outside {
    async fn start() -> Self {
        let (mesh, host) = (Mesh::start().await, TcpListener::bind((HOST_IP, 0)).await.unwrap());
        mesh.caller.context.resolver.learn_for_test("api.example", &[HOST_IP]);
        let outside = Outside { mesh, port: host.local_addr().unwrap().port(), host };
        outside.set_rules(Enforce, vec![host_rule("*.example", outside.port)]).await;
        outside
    }

    async fn set_rules(&self, mode: wire::AccessMode, rules: Vec<wire::EgressRule>) {
        self.mesh.agent.set_egress(&self.mesh.caller, mode, rules).await;
    }

    async fn send(&self, ip: IpAddr, bytes: &[u8]) -> TcpStream {
        let mut client = connect(&self.mesh.caller.context, SocketAddr::new(ip, self.port)).await;
        client.write_all(bytes).await.unwrap();
        client
    }

    async fn accept(&self) -> TcpStream {
        timeout(WAIT_TIMEOUT, self.host.accept()).await.unwrap().unwrap().0
    }
}

async fn assert_receives(stream: &mut TcpStream, expected: &[u8]) {
    let mut received = vec![0; expected.len()];
    timeout(WAIT_TIMEOUT, stream.read_exact(&mut received)).await.unwrap().unwrap();
    assert_eq!(received, expected);
}

async fn read_all(mut stream: TcpStream) -> Result<String, ErrorKind> {
    let mut text = String::new();
    let read = timeout(WAIT_TIMEOUT, stream.read_to_string(&mut text)).await.unwrap();
    read.map(|_| text).map_err(|error| error.kind())
}

#[tokio::test]
async fn a_refusal_says_that_the_client_did_not_name_an_allowed_host() {
    let outside = Outside::start().await;
    let (context, to) = (&outside.mesh.caller.context, SocketAddr::from(([192, 0, 2, 7], outside.port)));
    context.resolver.learn_for_test("api.example", &[to.ip()]);
    let error = EgressCall::new(context, to).route(context).await.unwrap_err();
    assert!(error.is_refusal());
    assert!(error.to_string().contains("the rule for api.example needs a TLS server name"), "{error}");
}

#[tokio::test]
async fn a_server_name_reaches_only_its_own_address_and_only_while_it_is_allowed() {
    let (outside, hello) = (Outside::start().await, client_hello("api.example"));
    let refused = outside.send(OTHER_IP, &client_hello("other.test")).await;
    assert_eq!(read_all(refused).await, Err(ErrorKind::ConnectionReset));
    let reason = format!("other.test:{} is not allowed by EgressPolicy shop/web", outside.port);
    assert_eq!(last_connection(&outside.mesh.caller.context, "passthrough")["reason"], reason);

    let (mut client, mut server) = (outside.send(OTHER_IP, &hello).await, outside.accept().await);
    assert_receives(&mut server, &hello).await;
    outside.set_rules(Enforce, vec![host_rule("api.example", outside.port)]).await;
    server.write_all(b"open").await.unwrap();
    assert_receives(&mut client, b"open").await;
    outside.set_rules(Enforce, Vec::new()).await;
    assert_eq!(read_all(client).await, Err(ErrorKind::ConnectionReset));
}

#[tokio::test]
async fn a_test_connection_obeys_the_policy_and_dials_no_local_address() {
    let outside = Outside::start().await;
    let last_step = async || {
        let host = TestHost::Name(HostName::parse("api.example").unwrap());
        let step =
            connect_outside(&outside.mesh.caller.context, host, outside.port).await.hops.pop().unwrap();
        format!("{}: {}", step.name, step.failed)
    };
    let local =
        format!("connection: not tested, because {HOST_IP} is a loopback, link-local or cluster address");
    assert_eq!(last_step().await, local);
    outside.set_rules(Enforce, Vec::new()).await;
    assert_eq!(
        last_step().await,
        format!("policy: api.example:{} is not allowed by EgressPolicy shop/web", outside.port)
    );
}

#[tokio::test]
async fn each_http1_request_is_decided_by_its_own_host() {
    const ALLOWED: &[u8] = b"GET / HTTP/1.1\r\nHost: API.example.\r\n\r\n";
    const RESPONSE: &[u8] = b"HTTP/1.1 204 No Content\r\n\r\n";
    let outside = Outside::start().await;
    for (start, host) in [
        ("GET /", "other.test"),
        ("GET http://other.test/", "api.example"),
        ("CONNECT other.test:443", "api.example"),
    ] {
        let (mut client, mut server) = (outside.send(OTHER_IP, ALLOWED).await, outside.accept().await);
        assert_receives(&mut server, ALLOWED).await;
        server.write_all(RESPONSE).await.unwrap();
        assert_receives(&mut client, RESPONSE).await;
        let request = format!("{start} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let response = read_all(client).await.unwrap();
        assert!(
            response.starts_with("HTTP/1.1 403") && response.contains("EgressPolicy shop/web"),
            "{response}"
        );
    }
    let (waiting, _server) = (outside.send(OTHER_IP, ALLOWED).await, outside.accept().await);
    outside.set_rules(Enforce, Vec::new()).await;
    assert_eq!(read_all(waiting).await, Err(ErrorKind::ConnectionReset));
    assert_receives(&mut outside.send(OTHER_IP, ALLOWED).await, b"HTTP/1.1 403").await;
}

#[tokio::test]
async fn each_http2_stream_is_decided_by_its_own_authority() {
    let outside = Outside::start().await;
    let (client, connection) = h2::client::handshake(outside.send(OTHER_IP, b"").await).await.unwrap();
    tokio::spawn(connection);
    let host = outside.host;
    tokio::spawn(async move {
        let mut server = h2::server::handshake(host.accept().await.unwrap().0).await.unwrap();
        while let Some(Ok((_, mut respond))) = server.accept().await {
            respond.send_response(http::Response::new(()), true).unwrap();
        }
    });
    for (authority, host, status) in [
        ("api.example", None, 200),
        ("other.test", None, 403),
        ("api.example", Some("other.test"), 403),
        ("api.example", Some("api.example"), 200),
    ] {
        let mut request = http::Request::get(format!("http://{authority}/")).body(()).unwrap();
        request
            .headers_mut()
            .extend(host.map(|host| (http::header::HOST, http::HeaderValue::from_static(host))));
        let (response, _) = client.clone().ready().await.unwrap().send_request(request, true).unwrap();
        assert_eq!(
            timeout(WAIT_TIMEOUT, response).await.unwrap().unwrap().status(),
            status,
            "{authority} {host:?}"
        );
    }
}

#[tokio::test]
async fn audit_lets_the_server_speak_first_and_reports_a_name_that_arrives_in_parts() {
    let (outside, hello) = (Outside::start().await, client_hello("other.test"));
    outside.set_rules(Audit, Vec::new()).await;
    let (mut client, mut server) = (outside.send(HOST_IP, b"").await, outside.accept().await);
    let silent = (outside.send(HOST_IP, b"").await, outside.accept().await);
    server.write_all(b"first").await.unwrap();
    assert_receives(&mut client, b"first").await;
    for part in hello.chunks(hello.len() / 3) {
        client.write_all(part).await.unwrap();
        assert_receives(&mut server, part).await;
    }
    let context = &outside.mesh.caller.context;
    let mut reporter = StatsReporter::new(Arc::clone(&context.connections), context.identity.clone());
    let report = wait::poll_until_ok(async || reporter.take_calls().ok_or("no report".to_owned())).await;
    let edges = report.outside.edges.keys().map(|edge| {
        format!(
            "{} {:?} {:?} by {}",
            edge.destination.host, edge.destination.protocol, edge.verdict, edge.denied_by
        )
    });
    assert_eq!(Vec::from_iter(edges), ["other.test Tls Audited by EgressPolicy shop/web"]);
    outside.set_rules(Audit, vec![host_rule("other.test", outside.port)]).await;
    eventually("the open connection is reported as allowed", || {
        reporter.take_report();
        reporter.take_calls().is_some_and(|it| it.outside.edges.keys().any(|edge| edge.denied_by.is_empty()))
    })
    .await;
    outside.set_rules(Enforce, Vec::new()).await;
    for client in [client, silent.0] {
        assert_eq!(read_all(client).await, Err(ErrorKind::ConnectionReset));
    }
}

#[tokio::test]
async fn a_client_reaches_the_second_address_of_a_host_with_and_without_a_policy() {
    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: two.example\r\n\r\n";
    let (outside, hello) = (Outside::start().await, client_hello("two.example"));
    let refusing = tokio::net::TcpSocket::new_v4().unwrap();
    refusing.bind((OTHER_IP, outside.port).into()).unwrap();
    outside.mesh.caller.context.resolver.learn_for_test("two.example", &[OTHER_IP, HOST_IP]);
    let only = |ip: IpAddr| wire::EgressRule { addresses: vec![format!("{ip}/32")], ..Default::default() };
    for (mode, rules, requests) in [
        (Enforce, vec![host_rule("two.example", outside.port)], vec![&hello[..], REQUEST]),
        (Enforce, vec![only(OTHER_IP), only(HOST_IP)], vec![&hello[..], b""]),
        (Audit, Vec::new(), vec![&hello[..], REQUEST, b""]),
    ] {
        outside.set_rules(mode, rules).await;
        for request in requests {
            let (_client, mut server) = (outside.send(OTHER_IP, request).await, outside.accept().await);
            assert_receives(&mut server, request).await;
        }
    }
    // A rule for a name keeps the dialled address only if that is not on loopback, so dial as the proxy then does.
    outside.set_rules(Enforce, vec![host_rule("two.example", outside.port)]).await;
    let (context, dialled) = (&outside.mesh.caller.context, SocketAddr::new(OTHER_IP, outside.port));
    let mut call = EgressCall::new(context, dialled);
    call.claimed_name = HostName::parse("two.example");
    assert_eq!(connect_host(context, &call, &[dialled]).await.unwrap().peer_addr().unwrap().ip(), HOST_IP);

    outside.set_rules(Enforce, vec![only(OTHER_IP), only(HOST_IP)]).await;
    // This is the connection that the test has just dialled.
    outside.accept().await;
    let (reached, _server) = (outside.send(OTHER_IP, b"").await, outside.accept().await);
    outside.set_rules(Enforce, vec![only(OTHER_IP)]).await;
    assert_eq!(read_all(reached).await, Err(ErrorKind::ConnectionReset));
    assert_eq!(read_all(outside.send(OTHER_IP, &hello).await).await, Err(ErrorKind::ConnectionReset));
}

#[tokio::test]
async fn a_host_that_speaks_first_or_does_not_answer_in_http_is_observed_as_tcp() {
    const REQUEST: &[u8] = b"GET / HTTP/1.0\r\nHost: api.example\r\n\r\n";
    let hello = client_hello("api.example");
    for (greeting, request, response) in
        [(&b""[..], REQUEST, &b"ICY 200 OK\r\n"[..]), (b"INFO {}\r\n", &hello, b"")]
    {
        let outside = Outside::start().await;
        outside.set_rules(Audit, Vec::new()).await;
        let (mut client, mut server) = (outside.send(HOST_IP, b"").await, outside.accept().await);
        server.write_all(greeting).await.unwrap();
        assert_receives(&mut client, greeting).await;
        client.write_all(request).await.unwrap();
        assert_receives(&mut server, request).await;
        server.write_all(response).await.unwrap();
        assert_receives(&mut client, response).await;
        let context = &outside.mesh.caller.context;
        let mut reporter = StatsReporter::new(Arc::clone(&context.connections), context.identity.clone());
        let (host, port) = (OutsideHost::Address(HOST_IP), outside.port);
        let expected =
            ObservedCall::Outside(OutsideDestination { host, port, protocol: OutsideProtocol::Tcp }, None);
        eventually("the call is observed as TCP", || {
            reporter.take_report();
            reporter.take_calls().is_some_and(|it| it.calls.iter().any(|record| record.call == expected))
        })
        .await;
    }
}

#[tokio::test]
async fn without_the_agent_only_known_pods_and_allowed_addresses_are_reached() {
    let outside = Outside::start().await;
    let Mesh { agent, caller, .. } = &outside.mesh;
    let (pod, unknown) = (app_at(LOCALHOST, "pod").await, app_at(CLUSTER_IP, "unknown").await);
    agent.state().unmeshed_pods.insert(pod.ip());
    assert_eq!(caller.call(pod).await.as_deref(), Ok("pod"));
    agent.stop(caller).await;
    wait::skip(Duration::from_secs(6)).await;
    assert_eq!(caller.call(pod).await.as_deref(), Ok("pod"));
    let mut client = connect(&caller.context, unknown).await;
    client.write_all(b"\0").await.unwrap();
    assert_eq!(read_all(client).await, Err(ErrorKind::ConnectionReset));
    let (mut client, mut server) = (outside.send(HOST_IP, b"").await, outside.accept().await);
    server.write_all(b"first").await.unwrap();
    assert_receives(&mut client, b"first").await;
}

/// Only decides: nothing is dialled.
#[tokio::test]
async fn a_name_allows_only_its_own_outside_addresses() {
    let Mesh { agent, caller, .. } =
        &Mesh::with(|mesh| mesh.lookup_ranges.push("192.0.2.0/24".to_owned())).await;
    let (context, ip) = (&caller.context, |last: u8| IpAddr::from([192, 0, 2, last]));
    agent.state().unmeshed_pods.insert(ip(9));
    context.resolver.learn_for_test("api.example", &[ip(1), ip(2)]);
    context.resolver.learn_for_test("inside.example", &[ip(9), LOCALHOST]);
    context.resolver.learn_for_test("db.test", &[ip(5), LOCALHOST]);
    let rules =
        vec![host_rule("*.example", 443), wire::EgressRule { tcp: true, ..host_rule("db.test", 443) }];
    agent.set_egress(caller, Enforce, rules).await;
    for (dialled, name, expected) in [
        (ip(2), "api.example", vec![ip(2)]),
        (ip(3), "api.example", vec![ip(1), ip(2)]),
        (ip(1), "", vec![]),
        (ip(3), "inside.example", vec![]),
        (LOCALHOST, "inside.example", vec![]),
        (ip(5), "", vec![ip(5)]),
        (ip(3), "db.test", vec![]),
        (LOCALHOST, "", vec![]),
    ] {
        let mut call = EgressCall::new(context, SocketAddr::new(dialled, 443));
        assert_eq!(call.keeps_destination(context).await, dialled == ip(5));
        call.claimed_name = HostName::parse(name);
        let addresses: BTreeSet<_> = match call.route(context).await {
            Ok(OutsideRoute::Direct(addresses)) => addresses.iter().map(SocketAddr::ip).collect(),
            Err(error) if error.is_refusal() => BTreeSet::new(),
            other => panic!("{other:?}"),
        };
        assert_eq!(Vec::from_iter(addresses), expected, "{name} at {dialled}");
    }
}
