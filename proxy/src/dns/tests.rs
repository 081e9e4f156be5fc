//! The resolver and the forwarder, against a nameserver on loopback.

use super::known_addresses::{IDLE_TTL, MAX_NAMES_PER_ADDRESS, MAX_PAIRS};
use super::*;
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::CNAME;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use sealane_route::egress::AnsweredName;
use std::net::Ipv6Addr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::{advance, timeout};

const V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);

impl Default for Resolver {
    fn default() -> Self {
        Self::new("", "", None)
    }
}

impl Resolver {
    /// Adds entries, as if the hosts file had them.
    pub(crate) fn learn_for_test(&self, name: &str, addresses: &[IpAddr]) {
        let added = addresses.iter().map(|address| (host(name), *address));
        self.hosts.store(Arc::new(self.hosts.load().iter().cloned().chain(added).collect()));
    }

    /// Resolves a name as the application does. The proxy sees the answer only if the query is captured.
    pub(crate) async fn look_up_as_pod(&self, name: &str, is_captured: bool) -> Vec<IpAddr> {
        let mut client = DnsClient::new(None);
        if is_captured {
            self.has_captured.store(true, Ordering::Relaxed);
            client = client.with_observer(Arc::<KnownAddresses>::clone(&self.known));
        }
        client.look_up(&self.conf, name).await.unwrap()
    }
}

fn host(name: &str) -> HostName {
    HostName::parse(name).unwrap()
}

fn answered(name: &str) -> AnsweredName {
    AnsweredName { name: host(name), external_name: None, cnames: Vec::new() }
}

fn ip(last: u8) -> IpAddr {
    [192, 0, 2, last].into()
}

fn query(name: &str) -> Vec<u8> {
    let mut query = Message::new(7, MessageType::Query, OpCode::Query);
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    query.to_vec().unwrap()
}

/// A response with a TTL of 0, in which names in `corp` are aliases of `target`.
fn response(query: &[u8], address: IpAddr) -> Message {
    let mut message = Message::from_vec(query).unwrap().into_response();
    let (question, target) = (message.queries[0].clone(), Name::from_ascii("target.").unwrap());
    match question.name.to_ascii().to_ascii_lowercase().as_str() {
        "db.corp." | "large.corp." => {
            let address = if question.query_type == RecordType::A { address } else { V6.into() };
            message.answers = vec![
                Record::from_rdata(question.name, 0, RData::CNAME(CNAME(target.clone()))),
                Record::from_rdata(target, 0, RData::from(address)),
            ];
        }
        "broken." => message.metadata.response_code = ResponseCode::ServFail,
        _ => message.metadata.response_code = ResponseCode::NXDomain,
    }
    message
}

/// Starts a nameserver that answers for `large.corp` only over TCP.
async fn nameserver() -> SocketAddr {
    let (tcp, udp) = loop {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()).await {
            break (tcp, udp);
        }
    };
    let address = udp.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = tcp.accept().await {
            let mut query = vec![0; stream.read_u16().await.unwrap().into()];
            stream.read_exact(&mut query).await.unwrap();
            let bytes = response(&query, ip(2)).to_vec().unwrap();
            stream.write_u16(bytes.len().try_into().unwrap()).await.unwrap();
            stream.write_all(&bytes).await.unwrap();
        }
    });
    tokio::spawn(async move {
        loop {
            let (query, from) = receive(&udp).await;
            let mut message = response(&query, ip(1));
            message.metadata.truncation = message.queries[0].name.to_ascii() == "large.corp.";
            udp.send_to(&message.to_vec().unwrap(), from).await.unwrap();
        }
    });
    address
}

async fn socket() -> UdpSocket {
    UdpSocket::bind("127.0.0.1:0").await.unwrap()
}

async fn receive(socket: &UdpSocket) -> (Vec<u8>, SocketAddr) {
    let mut buffer = [0; 512];
    let (length, from) =
        timeout(Duration::from_secs(20), socket.recv_from(&mut buffer)).await.unwrap().unwrap();
    (buffer[..length].to_vec(), from)
}

#[tokio::test]
async fn names_resolve_as_in_the_pod() {
    // A socket that is connected to itself refuses other datagrams.
    let closed = socket().await;
    let refusing = closed.local_addr().unwrap();
    closed.connect(refusing).await.unwrap();
    let conf = format!("nameserver {refusing}\nnameserver {}\nsearch other corp", nameserver().await);
    let resolver = Resolver::new(&conf, "2001:db8::1 db.corp\n192.0.2.9 alias DB.corp # db", None);
    for (name, expected) in [
        ("db", Ok(ip(1))),
        ("large", Ok(ip(2))),
        ("db.corp", Ok(ip(9))),
        ("missing", Err(ResolveError::NotFound)),
        ("broken", Err(ResolveError::Unavailable)),
    ] {
        assert_eq!(
            resolver.resolve(&host(name)).await,
            expected.map(|v4| Arc::from([v4, V6.into()])),
            "{name}"
        );
    }
    assert_eq!(resolver.names_of(V6.into()), ["db.corp", "large.corp", "large", "db.corp", "db"].map(host));
}

#[test]
fn a_silent_search_domain_does_not_use_up_the_lookup_timeout() {
    let lines = [1, 2, 3].map(|last| format!("nameserver {}\n", ip(last)));
    for count in 1..=lines.len() {
        for options in ["", "options timeout:30 attempts:5"] {
            let conf = Resolver::new(&(lines[..count].concat() + options), "", None).conf;
            let queries = u32::try_from(conf.attempts * conf.nameservers.len()).unwrap();
            assert!(conf.timeout * queries < LOOKUP_TIMEOUT, "{conf:?}");
        }
    }
}

#[tokio::test]
async fn a_name_resolves_although_aaaa_queries_are_dropped() {
    let udp = socket().await;
    let conf = format!("nameserver {}\nsearch one two corp", udp.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            let (query, from) = receive(&udp).await;
            let message = response(&query, ip(1));
            if message.queries[0].query_type == RecordType::A {
                udp.send_to(&message.to_vec().unwrap(), from).await.unwrap();
            }
        }
    });
    let resolver = Resolver::new(&conf, "", None);
    assert_eq!(resolver.resolve(&host("db")).await.unwrap().to_vec(), [ip(1)]);
}

#[tokio::test]
async fn the_forwarder_learns_rotating_answers_only_from_the_nameserver() {
    let (app, upstream, listener) = (socket().await, socket().await, socket().await);
    let resolver = Arc::new(Resolver::new("search corp", "", None));
    app.connect(listener.local_addr().unwrap()).await.unwrap();
    tokio::spawn(forwarder::serve(Arc::clone(&resolver), listener, upstream.local_addr().unwrap()));
    app.send(&[0]).await.unwrap();
    let asked = query("DB.Corp.");
    for address in [ip(1), ip(2)] {
        app.send(&asked).await.unwrap();
        let (forwarded, from) = receive(&upstream).await;
        let mut forged = response(&forwarded, ip(66)).to_vec().unwrap();
        socket().await.send_to(&forged, from).await.unwrap();
        forged[0] ^= 1;
        upstream.send_to(&forged, from).await.unwrap();
        upstream.send_to(&response(&forwarded, address).to_vec().unwrap(), from).await.unwrap();
        assert_eq!(receive(&app).await.0, response(&asked, address).to_vec().unwrap());
    }
    let names = vec![host("db.corp"), host("db")];
    assert_eq!([1, 2, 66].map(|last| resolver.names_of(ip(last))), [names.clone(), names, Vec::new()]);
}

#[tokio::test]
async fn a_captured_answer_over_tcp_is_learned_before_the_client_gets_it() {
    let (nameserver, mut context) = (nameserver().await, crate::role::tests::context(Vec::new()));
    let resolver = Arc::new(Resolver::new(&format!("nameserver {nameserver}"), "", None));
    Arc::get_mut(&mut context).unwrap().resolver = Arc::clone(&resolver);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut app = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (captured, from) = listener.accept().await.unwrap();
    tokio::spawn(crate::outbound::capture::handle_captured(context, captured, from, Some(nameserver)));
    let (asked, mut received) = (query("large.corp."), Vec::new());
    app.write_u16(asked.len().try_into().unwrap()).await.unwrap();
    app.write_all(&asked).await.unwrap();
    let length = app.read_u16().await.unwrap();
    assert_eq!(resolver.names_of(ip(2)), [host("large.corp")]);
    assert_eq!(
        resolver.pod_names_of(ip(2)),
        [],
        "the pod's queries over UDP may have given the address other names"
    );
    app.read_to_end(&mut received).await.unwrap();
    assert_eq!((usize::from(length), response(&asked, ip(2)).to_vec().unwrap()), (received.len(), received));
}

#[tokio::test]
async fn a_lookup_is_retried_after_servfail_and_then_uses_the_answers_that_the_pod_got() {
    let udp = socket().await;
    let resolver =
        Resolver::new(&format!("nameserver {}\noptions no-aaaa", udp.local_addr().unwrap()), "", None);
    tokio::spawn(async move {
        for count in 0..u8::MAX {
            let (query, from) = receive(&udp).await;
            let mut message = response(&query, ip(1));
            if count == 0 {
                message.metadata.response_code = ResponseCode::ServFail;
            }
            udp.send_to(&message.to_vec().unwrap(), from).await.unwrap();
        }
    });
    assert_eq!(resolver.resolve(&host("db.corp")).await, Ok([ip(1)].into()));
    resolver.known.insert(answered("broken"), &[ip(7)]);
    assert_eq!(resolver.resolve(&host("broken")).await, Ok([ip(7)].into()));
}

#[tokio::test]
async fn the_newest_listener_gets_the_queries() {
    let old = forwarder::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = old.local_addr().unwrap();
    let new = forwarder::bind(address).unwrap();
    for _ in 0..8 {
        socket().await.send_to(b"query", address).await.unwrap();
        assert_eq!(receive(&new).await.0, b"query");
    }
}

#[tokio::test(start_paused = true)]
async fn an_address_in_use_survives_time_and_a_flood_of_names() {
    let known = KnownAddresses::default();
    known.insert(answered("db"), &[ip(1), ip(2), ip(3)]);
    for _ in 0..2 {
        advance(IDLE_TTL / 2).await;
        assert_eq!([1, 2].map(|last| known.names_of(ip(last)).len()), [1, 1]);
    }
    assert_eq!(known.names_of(ip(3)), []);
    for number in 0..MAX_PAIRS {
        advance(Duration::from_millis(1)).await;
        known.insert(answered(&format!("n{number}")), &[Ipv6Addr::from(number as u128).into(), ip(4)]);
        assert_eq!(known.names_of(ip(1)), [Arc::new(answered("db"))]);
    }
    assert_eq!([2, 4].map(|last| known.names_of(ip(last)).len()), [0, MAX_NAMES_PER_ADDRESS]);
}
