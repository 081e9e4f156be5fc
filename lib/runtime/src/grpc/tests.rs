use super::*;
use crate::acceptor::PeerIdentity;
use crate::acceptor::revocation::Revocations;
use crate::error_text::error_chain;
use sealane_trust::fixture::{DAY, TestPki};
use sealane_trust::tls::{
    ALPN_H2, ALPN_HTTP1, ClientAuth, PeerPolicy, TlsClientConfig, TlsIdentity, TrustDomainPolicy,
    client_config, server_config,
};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::Channel;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Signals from the handler of a never-ending call.
#[derive(Clone, Default)]
struct EndlessCallSignals {
    entered: CancellationToken,
    dropped: CancellationToken,
}

/// A response body: either one frame, or endless with a signal when it is dropped.
enum TestBody {
    Text(Option<String>),
    Endless(#[expect(dead_code, reason = "it acts when it is dropped")] DropGuard),
}

impl Body for TestBody {
    type Data = hyper::body::Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<hyper::body::Frame<Self::Data>, Infallible>>> {
        match &mut *self {
            TestBody::Text(text) => Poll::Ready(text.take().map(|t| Ok(hyper::body::Frame::data(t.into())))),
            TestBody::Endless(_) => Poll::Pending,
        }
    }
}

async fn answer(
    request: Request<Incoming>,
    endless: EndlessCallSignals,
) -> Result<Response<TestBody>, Infallible> {
    let peer = request.extensions().get::<PeerIdentity>().unwrap();
    let peer = peer.verified().map_or("nobody".to_owned(), |v| v.spiffe_id.to_string());
    let remote = request.extensions().get::<RemoteAddr>().unwrap().0.to_string();
    let body = match request.uri().path() {
        "/endless" => TestBody::Endless(endless.dropped.drop_guard()),
        "/silent" => {
            endless.entered.cancel();
            let _guard = endless.dropped.drop_guard();
            std::future::pending().await
        }
        _ => TestBody::Text(Some(peer.clone())),
    };
    Ok(Response::builder().header("peer", peer).header("remote", remote).body(body).unwrap())
}

struct TestGrpcServer {
    federation: TestPki,
    addresses: Vec<String>,
    revocations: Revocations,
    shutdown: CancellationToken,
    endless: EndlessCallSignals,
    done: tokio::task::JoinHandle<()>,
}

async fn start_server(
    limits: AcceptorLimits,
    versions: HttpVersions,
    server: impl FnOnce(&TestPki) -> TlsIdentity,
) -> TestGrpcServer {
    let federation = TestPki::generate();
    let policy = Arc::new(TrustDomainPolicy::matching(federation.bundle(), |_| true));
    let alpn: &[&[u8]] = if versions == HttpVersions::Http2 { &[ALPN_H2] } else { &[ALPN_H2, ALPN_HTTP1] };
    let tls = server_config(&server(&federation), ClientAuth::Optional(policy), alpn);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = vec![listener.local_addr().unwrap().to_string()];
    let (revocations, shutdown) = (Revocations::none(), CancellationToken::new());
    let acceptor = BoundedAcceptor {
        listener,
        tls,
        limits,
        revocations: revocations.clone(),
        shutdown: shutdown.clone(),
    };
    let endless = EndlessCallSignals::default();
    let told = endless.clone();
    let service = tower::service_fn(move |request| answer(request, told.clone()));
    let done = match versions {
        HttpVersions::Http2 => tokio::spawn(serve(acceptor, service)),
        HttpVersions::Negotiated => tokio::spawn(serve_http(acceptor, service)),
    };
    TestGrpcServer { federation, addresses, revocations, shutdown, endless, done }
}

async fn grpc_server(limits: AcceptorLimits) -> TestGrpcServer {
    start_server(limits, HttpVersions::Http2, |f| f.identity("server/1")).await
}

impl TestGrpcServer {
    fn client(&self, identity: Option<&TlsIdentity>, alpn: &[&[u8]]) -> Arc<TlsClientConfig> {
        let policy: Arc<dyn PeerPolicy> = Arc::new(TrustDomainPolicy::servers(self.federation.bundle()));
        client_config(identity, policy, alpn)
    }

    fn channel(&self, path: &str) -> Channel {
        let identity = self.federation.identity(path);
        self.channel_of(&identity)
    }

    fn channel_of(&self, identity: &TlsIdentity) -> Channel {
        channel(&self.addresses, self.client(Some(identity), &[ALPN_H2]), &DialOptions::default()).unwrap()
    }
}

type CallResult = Result<Response<tonic::body::Body>, String>;

async fn call(channel: &mut Channel, path: &str) -> CallResult {
    let request = Request::builder().uri(path).body(tonic::body::Body::empty()).unwrap();
    let called = async { channel.ready().await?.call(request).await };
    tokio::time::timeout(TEST_TIMEOUT, called)
        .await
        .unwrap()
        .map_err(|e: tonic::transport::Error| error_chain(&e))
}

fn header<'a>(answered: &'a CallResult, name: &str) -> &'a str {
    answered.as_ref().unwrap().headers()[name].to_str().unwrap()
}

/// Waits until a never-ending response is aborted.
async fn wait_for_abort(answered: CallResult) {
    let mut body = answered.unwrap().into_body();
    let next = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx));
    let frame = tokio::time::timeout(TEST_TIMEOUT, next).await.expect("the stream ends");
    assert!(matches!(frame, Some(Err(_))), "by an error");
}

#[tokio::test]
async fn a_call_carries_its_peer_and_uses_one_connection() {
    let served = grpc_server(AcceptorLimits::default()).await;
    let mut channel = served.channel("agent/west");
    let first = call(&mut channel, "/").await;
    assert_eq!(header(&first, "peer"), "spiffe://fed.example/agent/west");
    let second = call(&mut channel, "/").await;
    assert_eq!(header(&first, "remote"), header(&second, "remote"));
}

#[tokio::test]
async fn client_that_stalls_mid_record_after_handshake_is_dropped() {
    let limits = AcceptorLimits { handshake_timeout: Duration::from_secs(1), ..AcceptorLimits::default() };
    let served = grpc_server(limits).await;
    let config = served.client(None, &[ALPN_H2]);
    let stream = TcpStream::connect(&served.addresses[0]).await.unwrap();
    let name = rustls_pki_types::ServerName::try_from("ignored").unwrap();
    let mut stream =
        tokio_rustls::TlsConnector::from(config.preferred()).connect(name, stream).await.unwrap();
    stream.get_mut().0.write_all(&[23, 3, 3, 0x10, 0, 1, 2, 3]).await.unwrap();
    let mut rest = Vec::new();
    // Ignore the read result: the server may end the connection with a clean close or with a reset.
    let _ = tokio::time::timeout(TEST_TIMEOUT, stream.read_to_end(&mut rest)).await.expect("it is let go");
}

#[tokio::test]
async fn a_refused_server_is_named_in_the_causes() {
    let served =
        start_server(AcceptorLimits::default(), HttpVersions::Http2, |f| f.identity("agent/west")).await;
    let refused = call(&mut served.channel("agent/east"), "/").await.unwrap_err();
    assert!(refused.contains("spiffe://fed.example/agent/west, which is not accepted here"), "{refused}");
}

#[tokio::test]
async fn a_server_that_refuses_this_sides_certificate_is_named_with_the_reason() {
    let served = grpc_server(AcceptorLimits::default()).await;
    let foreign = TestPki::generate().identity("agent/west");
    let refused = call(&mut served.channel_of(&foreign), "/").await.unwrap_err();
    let address = &served.addresses[0];
    let expected = format!("cannot connect to {address} (the peer refuses this side's certificate: ");
    assert!(refused.starts_with(&expected), "{refused}");
}

#[tokio::test]
async fn servers_that_cannot_be_reached_are_all_named() {
    let served = grpc_server(AcceptorLimits::default()).await;
    let gone = || TcpListener::bind("127.0.0.1:0");
    let (one, other) = (gone().await.unwrap(), gone().await.unwrap());
    let addresses = [one, other].map(|listener| listener.local_addr().unwrap().to_string());
    let tls = served.client(Some(&served.federation.identity("agent/west")), &[ALPN_H2]);
    let mut channel = channel(&addresses, tls, &DialOptions::default()).unwrap();
    let why = "(connection refused, because nothing listens there)";
    let expected = format!("cannot connect to {} {why}, {} {why}", addresses[0], addresses[1]);
    assert_eq!(call(&mut channel, "/").await.unwrap_err(), expected);
}

#[tokio::test]
async fn the_next_address_is_tried() {
    let served = grpc_server(AcceptorLimits::default()).await;
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let addresses = vec![closed.local_addr().unwrap().to_string(), served.addresses[0].clone()];
    let tls = served.client(Some(&served.federation.identity("agent/west")), &[ALPN_H2]);
    let mut channel = channel(&addresses, tls, &DialOptions::default()).unwrap();
    assert_eq!(header(&call(&mut channel, "/").await, "peer"), "spiffe://fed.example/agent/west");
}

#[tokio::test]
async fn unresponsive_address_is_skipped_before_its_timeout() {
    let served = grpc_server(AcceptorLimits::default()).await;
    // An unresponsive server: the kernel accepts connections into the listen backlog, but nothing responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = vec![silent.local_addr().unwrap().to_string(), served.addresses[0].clone()];
    let tls = served.client(Some(&served.federation.identity("agent/west")), &[ALPN_H2]);
    let options = DialOptions { connect_timeout: TEST_TIMEOUT * 2, ..DialOptions::default() };
    let mut channel = channel(&addresses, tls, &options).unwrap();
    assert!(call(&mut channel, "/").await.is_ok());
}

/// A TCP relay that can be turned into a black hole: it stops forwarding without closing.
async fn blackhole_relay(to: String) -> (String, CancellationToken) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, blocked) = (listener.local_addr().unwrap().to_string(), CancellationToken::new());
    let told = blocked.clone();
    tokio::spawn(async move {
        let (mut near, _) = listener.accept().await.unwrap();
        let mut far = TcpStream::connect(to).await.unwrap();
        told.run_until_cancelled(tokio::io::copy_bidirectional(&mut near, &mut far)).await;
        std::future::pending::<()>().await;
    });
    (address, blocked)
}

#[tokio::test]
async fn channel_fails_over_from_unresponsive_server_within_a_lease() {
    let served = grpc_server(AcceptorLimits::default()).await;
    let (address, blocked) = blackhole_relay(served.addresses[0].clone()).await;
    let addresses = vec![address, served.addresses[0].clone()];
    let tls = served.client(Some(&served.federation.identity("agent/west")), &[ALPN_H2]);
    let mut channel = channel(&addresses, tls, &DialOptions::default()).unwrap();
    let stream = call(&mut channel, "/endless").await;
    blocked.cancel();
    // Nothing passes the relay any more, so only timers decide, and the clock may jump.
    tokio::time::pause();
    let began = tokio::time::Instant::now();
    wait_for_abort(stream).await;
    // Failover takes 4 s. A channel with only one address takes 10 s to detect the loss.
    assert!(began.elapsed() < Duration::from_secs(7), "{:?}", began.elapsed());
    tokio::time::resume();
    assert!(call(&mut channel, "/").await.is_ok(), "and the other one is found");
}

#[tokio::test]
async fn passive_channel_keeps_a_server_that_only_answers_probes_and_drops_a_silent_one() {
    let served =
        grpc_server(AcceptorLimits { keepalive: 10 * TEST_TIMEOUT, ..AcceptorLimits::default() }).await;
    let (relay, blackhole) = blackhole_relay(served.addresses[0].clone()).await;
    let keepalive_timeout = Duration::from_secs(2);
    let options =
        DialOptions { keepalive: Duration::from_millis(100), keepalive_timeout, ..DialOptions::default() };
    let passive = passive_channel(&[relay], served.client(None, &[ALPN_H2]), &options).unwrap();
    let stream = call(&mut passive.channel(), "/endless").await;
    tokio::time::sleep(keepalive_timeout * 3 / 2).await;
    assert_eq!(header(&call(&mut passive.channel(), "/").await, "remote"), header(&stream, "remote"));
    blackhole.cancel();
    wait_for_abort(stream).await;
}

#[tokio::test]
async fn malformed_addresses_are_refused() {
    let served = grpc_server(AcceptorLimits::default()).await;
    let make = |addresses: &[&str]| {
        let addresses: Vec<String> = addresses.iter().map(|a| (*a).to_owned()).collect();
        channel(&addresses, served.client(None, &[ALPN_H2]), &DialOptions::default()).map(|_| ())
    };
    assert_eq!(make(&[]), Err(ChannelError::Count(0)));
    for bad in ["fed.example", "fed.example:x", "fed example:1"] {
        assert_eq!(make(&[bad]), Err(ChannelError::BadAddress(bad.to_owned())));
    }
    assert_eq!(make(&["[::1]:7443", "127.0.0.1:1", "fed.example:7443"]), Ok(()));
}

#[tokio::test]
async fn a_long_stream_ends_by_revocation() {
    let served = grpc_server(AcceptorLimits::default()).await;
    let stream = call(&mut served.channel("agent/west"), "/endless").await;
    served.revocations.set(|_| true);
    wait_for_abort(stream).await;
    tokio::time::timeout(TEST_TIMEOUT, served.endless.dropped.cancelled())
        .await
        .expect("the server forgets the stream");
    let refused = call(&mut served.channel("agent/west"), "/").await;
    assert!(refused.is_err());
}

#[tokio::test]
async fn a_handler_that_waits_is_dropped_with_its_connection() {
    let served = grpc_server(AcceptorLimits::default()).await;
    let mut channel = served.channel("agent/west");
    call(&mut channel, "/").await.unwrap();
    let (answered, ()) = tokio::join!(call(&mut channel, "/silent"), async {
        served.endless.entered.cancelled().await;
        served.revocations.set(|_| true);
    });
    assert!(answered.is_err());
    tokio::time::timeout(TEST_TIMEOUT, served.endless.dropped.cancelled())
        .await
        .expect("the server forgets the handler");
}

#[tokio::test]
async fn a_long_stream_ends_with_the_clients_certificate() {
    let served = grpc_server(AcceptorLimits::default()).await;
    let (issued, key) = served.federation.leaf("agent/west", Duration::from_secs(2));
    let identity = TlsIdentity::new(issued.chain, &key).unwrap();
    let mut channel = served.channel_of(&identity);
    wait_for_abort(call(&mut channel, "/endless").await).await;
    let (renewed, key) = served.federation.leaf("agent/west", DAY);
    identity.replace(renewed.chain, &key).unwrap();
    assert!(call(&mut channel, "/").await.is_ok(), "the same channel goes on with the renewed one");
}

#[tokio::test]
async fn a_long_stream_ends_with_the_servers_certificate() {
    let served = start_server(AcceptorLimits::default(), HttpVersions::Http2, |f| {
        let (issued, key) = f.leaf("server/1", Duration::from_secs(2));
        TlsIdentity::new(issued.chain, &key).unwrap()
    })
    .await;
    wait_for_abort(call(&mut served.channel("agent/west"), "/endless").await).await;
}

#[tokio::test]
async fn shutdown_ends_long_streams_at_the_deadline() {
    let served =
        grpc_server(AcceptorLimits { drain: Duration::from_millis(200), ..AcceptorLimits::default() }).await;
    let stream = call(&mut served.channel("agent/west"), "/endless").await;
    served.shutdown.cancel();
    tokio::time::timeout(TEST_TIMEOUT, served.done).await.unwrap().unwrap();
    wait_for_abort(stream).await;
}

#[tokio::test]
async fn shutdown_waits_for_nothing_when_connections_are_idle() {
    let served =
        grpc_server(AcceptorLimits { drain: Duration::from_secs(3600), ..AcceptorLimits::default() }).await;
    let mut channel = served.channel("agent/west");
    call(&mut channel, "/").await.unwrap();
    served.shutdown.cancel();
    tokio::time::timeout(TEST_TIMEOUT, served.done).await.unwrap().unwrap();
}

#[tokio::test]
async fn http_version_follows_alpn() {
    let served =
        start_server(AcceptorLimits::default(), HttpVersions::Negotiated, |f| f.identity("server/1")).await;
    let mut channel = served.channel("reader/me");
    assert_eq!(header(&call(&mut channel, "/").await, "peer"), "spiffe://fed.example/reader/me");

    for alpn in [&[ALPN_HTTP1][..], &[]] {
        let tcp = TcpStream::connect(&served.addresses[0]).await.unwrap();
        let name = rustls_pki_types::ServerName::try_from("ignored").unwrap();
        let connector = tokio_rustls::TlsConnector::from(served.client(None, alpn).preferred());
        let mut stream = connector.connect(name, tcp).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
        let mut text = String::new();
        // Ignore a read error: the response is complete even without a TLS close_notify.
        let _ = tokio::time::timeout(TEST_TIMEOUT, stream.read_to_string(&mut text)).await.unwrap();
        assert!(text.starts_with("HTTP/1.1 200 OK") && text.contains("peer: nobody"), "{text}");
    }
}

#[tokio::test]
async fn a_silent_http_1_client_is_dropped() {
    let limits =
        AcceptorLimits { keepalive_timeout: Duration::from_millis(200), ..AcceptorLimits::default() };
    let served = start_server(limits, HttpVersions::Negotiated, |f| f.identity("server/1")).await;
    let tcp = TcpStream::connect(&served.addresses[0]).await.unwrap();
    let name = rustls_pki_types::ServerName::try_from("ignored").unwrap();
    let connector = tokio_rustls::TlsConnector::from(served.client(None, &[ALPN_HTTP1]).preferred());
    let mut stream = connector.connect(name, tcp).await.unwrap();
    let mut rest = Vec::new();
    let _ = tokio::time::timeout(TEST_TIMEOUT, stream.read_to_end(&mut rest)).await.expect("it is dropped");
}
