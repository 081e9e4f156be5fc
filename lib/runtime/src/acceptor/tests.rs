use super::*;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use sealane_core::time::Millis;
use sealane_trust::clock;
use sealane_trust::fixture::{DAY, TestPki, id};
use sealane_trust::issue::Validity;
use sealane_trust::tls::{
    ALPN_H2, ClientAuth, PeerPolicy, TlsIdentity, TrustDomainPolicy, client_config, server_config,
};
use sealane_trust::verify::ExpiryPolicy;
use std::net::IpAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The timeout for every wait in these tests.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

struct TestAcceptor {
    federation: TestPki,
    address: SocketAddr,
    revocations: Revocations,
    shutdown: CancellationToken,
    done: tokio::task::JoinHandle<()>,
    /// Keeps other tests from getting the port after the listener is closed.
    _reservation: TcpSocket,
}

/// Starts a server that sends the peer's identity, then holds the connection until drain or until the peer closes.
async fn serve(limits: AcceptorLimits) -> TestAcceptor {
    let federation = TestPki::generate();
    let policy =
        TrustDomainPolicy::matching(federation.bundle(), |_| true).with_expiry(ExpiryPolicy::Grace(30 * DAY));
    let tls =
        server_config(&federation.identity("server/1"), ClientAuth::Optional(Arc::new(policy)), &[ALPN_H2]);
    let reservation = TcpSocket::new_v4().unwrap();
    reservation.set_reuseaddr(true).unwrap();
    reservation.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = reservation.local_addr().unwrap();
    let listener = TcpListener::bind(address).await.unwrap();
    let (revocations, shutdown) = (Revocations::none(), CancellationToken::new());
    let acceptor = BoundedAcceptor {
        listener,
        tls,
        limits,
        revocations: revocations.clone(),
        shutdown: shutdown.clone(),
    };
    let done = tokio::spawn(acceptor.run(greet));
    TestAcceptor { federation, address, revocations, shutdown, done, _reservation: reservation }
}

async fn greet(mut accepted: AcceptedConnection) {
    let greeting = match &accepted.peer {
        PeerIdentity::Anonymous => "anonymous".to_owned(),
        PeerIdentity::Expired(v) => format!("expired {}", v.spiffe_id),
        PeerIdentity::Verified(v) => format!("verified {}", v.spiffe_id),
    };
    let sent = async {
        accepted.stream.write_all(format!("{greeting}\n").as_bytes()).await?;
        accepted.stream.flush().await
    };
    if sent.await.is_err() {
        return;
    }
    let mut byte = [0; 1];
    tokio::select! {
        () = accepted.drain.cancelled() => {}
        _ = accepted.stream.read(&mut byte) => {}
    }
    // Shut down TLS cleanly, because the tests check whether close_notify arrives.
    let _ = accepted.stream.shutdown().await;
}

impl TestAcceptor {
    fn client(&self, identity: Option<&TlsIdentity>) -> Arc<ClientConfig> {
        let policy: Arc<dyn PeerPolicy> = Arc::new(TrustDomainPolicy::servers(self.federation.bundle()));
        client_config(identity, policy, &[ALPN_H2]).preferred()
    }

    async fn dial(&self, config: Arc<ClientConfig>) -> io::Result<TlsStream<TcpStream>> {
        self.dial_from(config, "127.0.0.1".parse().unwrap()).await
    }

    async fn dial_from(&self, config: Arc<ClientConfig>, from: IpAddr) -> io::Result<TlsStream<TcpStream>> {
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::new(from, 0))?;
        let stream = socket.connect(self.address).await?;
        TlsConnector::from(config).connect(ServerName::try_from("ignored").unwrap(), stream).await
    }

    /// Connects and reads the greeting. Fails if the server closes the connection instead.
    async fn read_greeting(&self, config: Arc<ClientConfig>) -> io::Result<(TlsStream<TcpStream>, String)> {
        let mut stream = self.dial(config).await?;
        let greeting = line(&mut stream).await?;
        Ok((stream, greeting))
    }
}

async fn line(stream: &mut TlsStream<TcpStream>) -> io::Result<String> {
    let mut text = String::new();
    loop {
        match stream.read_u8().await? {
            b'\n' => return Ok(text),
            byte => text.push(char::from(byte)),
        }
    }
}

/// Waits until the server closes the connection.
async fn wait_for_close(stream: &mut TlsStream<TcpStream>) {
    let mut rest = Vec::new();
    // Ignore the read result: the connection may end with a clean close or with a reset.
    let _ =
        tokio::time::timeout(TEST_TIMEOUT, stream.read_to_end(&mut rest)).await.expect("the connection ends");
}

#[tokio::test]
async fn handler_gets_the_peer_identity() {
    let served = serve(AcceptorLimits::default()).await;
    let agent = served.federation.identity("agent/west");
    let (_a, greeting) = served.read_greeting(served.client(Some(&agent))).await.unwrap();
    assert_eq!(greeting, "verified spiffe://fed.example/agent/west");
    let (_b, greeting) = served.read_greeting(served.client(None)).await.unwrap();
    assert_eq!(greeting, "anonymous");
}

#[tokio::test]
async fn expired_certificate_in_grace_period_is_marked_and_disconnected() {
    let served =
        serve(AcceptorLimits { expired_peer_timeout: Duration::from_secs(2), ..AcceptorLimits::default() })
            .await;
    let now = clock::now();
    let past = Validity { not_before: Millis(now.0 - 600_000), not_after: Millis(now.0 - 300_000) };
    let (issued, key) = served.federation.leaf_within("agent/west", past);
    let identity = TlsIdentity::new(issued.chain, &key).unwrap();
    let (mut stream, greeting) = served.read_greeting(served.client(Some(&identity))).await.unwrap();
    assert_eq!(greeting, "expired spiffe://fed.example/agent/west");
    wait_for_close(&mut stream).await;
}

#[tokio::test]
async fn a_connection_ends_with_its_certificate() {
    let served = serve(AcceptorLimits::default()).await;
    let (issued, key) = served.federation.leaf("agent/west", Duration::from_secs(4));
    let identity = TlsIdentity::new(issued.chain, &key).unwrap();
    let (mut stream, greeting) = served.read_greeting(served.client(Some(&identity))).await.unwrap();
    assert_eq!(greeting, "verified spiffe://fed.example/agent/west");
    wait_for_close(&mut stream).await;
    assert!(clock::now() >= issued.not_after, "and not before");
}

#[tokio::test]
async fn a_revoked_peer_is_cut_off_and_stays_out() {
    let served = serve(AcceptorLimits::default()).await;
    let (west, east) = (served.federation.identity("agent/west"), served.federation.identity("agent/east"));
    let (mut cut, _) = served.read_greeting(served.client(Some(&west))).await.unwrap();
    let (mut surviving, _) = served.read_greeting(served.client(Some(&east))).await.unwrap();
    served.revocations.set(|svid| svid.spiffe_id == id("agent/west"));
    wait_for_close(&mut cut).await;
    assert!(served.read_greeting(served.client(Some(&west))).await.is_err(), "it does not come back");
    assert!(served.read_greeting(served.client(Some(&east))).await.is_ok(), "others do");
    served.revocations.set(|_| false);
    assert!(served.read_greeting(served.client(Some(&west))).await.is_ok(), "until it is forgiven");
    served.shutdown.cancel();
    // The remaining connection is drained: it ends with close_notify, not a reset.
    let mut rest = Vec::new();
    tokio::time::timeout(TEST_TIMEOUT, surviving.read_to_end(&mut rest)).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_flood_of_half_open_connections_does_not_shut_others_out() {
    let limits = AcceptorLimits {
        queued: 64,
        handshake_timeout: Duration::from_secs(600),
        ..AcceptorLimits::default()
    };
    let served = serve(limits).await;
    let agent = served.federation.identity("agent/west");
    let mut flood = Vec::new();
    for batch in 0..10 {
        for _ in 0..200 {
            flood.push(TcpStream::connect(served.address).await.unwrap());
        }
        let (_, greeting) = served.read_greeting(served.client(Some(&agent))).await.unwrap();
        assert_eq!(greeting, "verified spiffe://fed.example/agent/west", "after batch {batch}");
    }
    // The server drops all but the newest 64 connections, long before their handshakes time out.
    let until = tokio::time::Instant::now() + TEST_TIMEOUT;
    loop {
        let open = flood.iter().filter(|s| is_open(s)).count();
        if open <= 64 {
            break;
        }
        assert!(tokio::time::Instant::now() < until, "{open} half-open connections are kept");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_burst_above_the_handshake_limit_is_served_without_a_retry() {
    let limits =
        AcceptorLimits { handshakes: 40, handshake_timeout: TEST_TIMEOUT, ..AcceptorLimits::default() };
    let served = serve(limits).await;
    let (connector, mut clients) = (TlsConnector::from(served.client(None)), tokio::task::JoinSet::new());
    // The acceptor shares this thread, so it finds all connections in its listen queue.
    for _ in 0..100 {
        let handshake =
            connector.connect(ServerName::try_from("ignored").unwrap(), connect_and_send(&served, &[]));
        clients.spawn(async move { line(&mut handshake.await?).await });
    }
    assert_eq!(clients.join_all().await.iter().flatten().count(), 100);
}

#[tokio::test]
async fn clients_that_left_get_no_handshake_and_stalled_clients_hold_no_permit() {
    let served =
        serve(AcceptorLimits { handshake_timeout: Duration::from_secs(600), ..AcceptorLimits::default() })
            .await;
    let (name, mut hello) = (ServerName::try_from("ignored").unwrap(), Vec::new());
    rustls::ClientConnection::new(served.client(None), name).unwrap().write_tls(&mut hello).unwrap();
    let mut clients = Vec::new();
    for has_left in [true, false].repeat(20) {
        let stream = connect_and_send(&served, &hello);
        if has_left {
            socket2::SockRef::from(&stream).shutdown(std::net::Shutdown::Write).unwrap();
        }
        clients.push((stream, has_left));
    }
    for (stream, has_left) in &mut clients {
        let server_hello = tokio::time::timeout(TEST_TIMEOUT, stream.read_u8()).await.unwrap();
        assert_eq!(server_hello.is_err(), *has_left);
    }
}

/// Connects without yielding to the acceptor.
fn connect_and_send(served: &TestAcceptor, bytes: &[u8]) -> TcpStream {
    let mut stream = std::net::TcpStream::connect(served.address).unwrap();
    io::Write::write_all(&mut stream, bytes).unwrap();
    stream.set_nonblocking(true).unwrap();
    TcpStream::from_std(stream).unwrap()
}

fn is_open(stream: &TcpStream) -> bool {
    matches!(stream.try_read(&mut [0; 1]), Err(e) if e.kind() == io::ErrorKind::WouldBlock)
}

#[tokio::test]
async fn a_handshake_that_takes_too_long_is_dropped() {
    let served =
        serve(AcceptorLimits { handshake_timeout: Duration::from_millis(100), ..AcceptorLimits::default() })
            .await;
    let mut stalled = TcpStream::connect(served.address).await.unwrap();
    stalled.write_all(&[22, 3, 1]).await.unwrap();
    let mut rest = Vec::new();
    let _ = tokio::time::timeout(TEST_TIMEOUT, stalled.read_to_end(&mut rest)).await.expect("it is dropped");
}

#[tokio::test]
async fn one_source_is_bounded_and_another_is_served() {
    let served = serve(AcceptorLimits { per_source: 2, ..AcceptorLimits::default() }).await;
    let agent = served.federation.identity("agent/west");
    let config = served.client(Some(&agent));
    let _first = served.read_greeting(Arc::clone(&config)).await.unwrap();
    let second = served.read_greeting(Arc::clone(&config)).await.unwrap();
    assert!(served.read_greeting(Arc::clone(&config)).await.is_err(), "the third is refused");
    let mut elsewhere = served.dial_from(Arc::clone(&config), "127.0.0.2".parse().unwrap()).await.unwrap();
    assert!(line(&mut elsewhere).await.is_ok(), "another source is not");
    drop(second);
    let until = tokio::time::Instant::now() + TEST_TIMEOUT;
    while served.read_greeting(Arc::clone(&config)).await.is_err() {
        assert!(tokio::time::Instant::now() < until, "a place that was left is not given again");
    }
}

#[tokio::test]
async fn shutdown_drains_and_then_cuts() {
    let served =
        serve(AcceptorLimits { drain: Duration::from_millis(200), ..AcceptorLimits::default() }).await;
    let agent = served.federation.identity("agent/west");
    let (mut open, _) = served.read_greeting(served.client(Some(&agent))).await.unwrap();
    let half_open = TcpStream::connect(served.address).await.unwrap();
    served.shutdown.cancel();
    wait_for_close(&mut open).await;
    tokio::time::timeout(TEST_TIMEOUT, served.done).await.unwrap().unwrap();
    drop(half_open);
    assert!(TcpStream::connect(served.address).await.is_err(), "the listener is closed");
}

#[tokio::test]
async fn wildcard_address_binds_with_or_without_ipv6() {
    let listener = bind("[::]:0".parse().unwrap()).unwrap();
    let port = listener.local_addr().unwrap().port();
    // The wildcard listener covers IPv4 too, so binding its port again for IPv4 fails.
    assert_eq!(bind(([0, 0, 0, 0], port).into()).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    let refused = |errno: rustix::io::Errno| is_ipv6_unavailable(&io::Error::from(errno));
    let errors =
        [rustix::io::Errno::AFNOSUPPORT, rustix::io::Errno::ADDRNOTAVAIL, rustix::io::Errno::ADDRINUSE];
    assert_eq!(errors.map(refused), [true, true, false]);
}
