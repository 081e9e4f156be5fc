//! Transparency tests: the same scripts run with and without proxies. Both ends must observe the same behaviour, and the
//! proxies must free all resources afterwards.

use super::*;
use crate::io::dead_peer::{SendQueue, send_queue};
use crate::io::linger::reset_on_drop;
use crate::io::relay::keepalive::MAX_PINGS;
use crate::io::tcp_stream::PING_INTERVAL;
use crate::listen::original_dst::forward_plain;
use crate::session::MAX_ABORTED_STREAMS;
use futures::future::join_all;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::time::sleep;

const TEST_TIMEOUT: Duration = Duration::from_secs(60);
const ANSWER: &[u8] = b"HTTP/1.0 501 Not Implemented\r\n\r\n";

/// The network path between a test client and server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Via {
    Direct,
    /// A captured connection whose destination is not an import.
    Passthrough,
    /// Two sidecars and a gateway, without sessions.
    Tls,
    /// Two sidecars and a gateway, with sessions.
    Session,
    /// A stream that has migrated to a dedicated connection.
    Moved,
}

const PROXIED: [Via; 4] = [Via::Passthrough, Via::Tls, Via::Session, Via::Moved];

struct Network {
    via: Via,
    server: TcpListener,
    entry: SocketAddr,
    chain: ProxyChain,
}

impl Network {
    async fn new(via: Via) -> Self {
        let (server, app) = listener().await;
        let chain = if via == Via::Tls { ProxyChain::to(app).await } else { chain(app).await };
        let entry = match via {
            Via::Direct => app,
            Via::Passthrough => passthrough(Arc::clone(&chain.client.context), app).await,
            Via::Tls | Via::Session | Via::Moved => chain.entry,
        };
        Network { via, server, entry, chain }
    }

    /// The client's and the server's end of a new connection.
    async fn connect(&self) -> (TcpStream, TcpStream) {
        let mut client = TcpStream::connect(self.entry).await.unwrap();
        let (mut server, _) = self.server.accept().await.unwrap();
        transfer(&mut server, &mut client, 1).await;
        transfer(&mut client, &mut server, 1).await;
        if self.via == Via::Moved {
            transfer(&mut client, &mut server, 1100 * 1024).await;
            eventually("the stream migrates", || outbound_session_counts(&self.chain.client).1 == 0).await;
        }
        (client, server)
    }

    /// Waits until the proxies have released all application connections.
    async fn freed(&self) {
        let ProxyChain { client, gateway, server, .. } = &self.chain;
        let sessions = || usize::try_from(outbound_session_counts(client).0).unwrap();
        let open = |proxy: &TestProxy| proxy.context.connections.open().len();
        while open(client) + open(server) > 0 || open(gateway) > sessions() {
            sleep(Duration::from_millis(10)).await;
        }
    }
}

async fn passthrough(context: Arc<ProxyContext>, to: SocketAddr) -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        while let Ok((stream, from)) = listener.accept().await {
            let context = Arc::clone(&context);
            let connection = context.connections.begin(TrafficDirection::Passthrough, None, from);
            tokio::spawn(async move { forward_plain(&context, stream, to, connection).await });
        }
    });
    address
}

async fn transfer(from: &mut TcpStream, to: &mut TcpStream, length: usize) {
    let (sent, mut received) = (vec![7; length], vec![0; length]);
    tokio::try_join!(from.write_all(&sent), to.read_exact(&mut received)).unwrap();
}

fn abort(stream: TcpStream) {
    reset_on_drop(&stream);
}

/// What one end of a connection read: the number of bytes, and whether the stream ended with a FIN or an error.
type Outcome = (usize, Result<(), ErrorKind>);

async fn read_all(stream: &mut (impl tokio::io::AsyncRead + Unpin)) -> Outcome {
    let mut received = Vec::new();
    let ended = stream.read_to_end(&mut received).await.map(drop).map_err(|error| error.kind());
    (received.len(), ended)
}

/// Writes until a write fails, or the path is full.
async fn fill(stream: &mut TcpStream) {
    let chunk = vec![7; 64 * 1024];
    while let Ok(Ok(())) = timeout(Duration::from_millis(300), stream.write_all(&chunk)).await {}
}

/// Runs a test script `rounds` times on each network path, once from the client's side and once from the server's. The
/// script returns the end of the connection that stays open.
async fn compare<T: PartialEq + std::fmt::Debug>(
    rounds: usize,
    script: impl AsyncFn(TcpStream, TcpStream) -> (T, TcpStream),
) {
    let play = async |via, is_swapped| {
        let network = Network::new(via).await;
        let mut outcomes = Vec::new();
        for _ in 0..rounds {
            let (client, server) = network.connect().await;
            let (one, other) = if is_swapped { (server, client) } else { (client, server) };
            let (outcome, _open) = script(one, other).await;
            network.freed().await;
            outcomes.push(outcome);
        }
        outcomes
    };
    let direct = play(Via::Direct, false).await;
    let cases = PROXIED.into_iter().flat_map(|via| [(via, false), (via, true)]);
    let played = cases.map(async |(via, is_swapped)| {
        let outcomes = timeout(TEST_TIMEOUT, play(via, is_swapped)).await.ok();
        (outcomes.as_ref() != Some(&direct)).then_some((via, is_swapped, outcomes))
    });
    let different: Vec<_> = join_all(played).await.into_iter().flatten().collect();
    assert!(different.is_empty(), "direct: {direct:?}; different (None is a timeout): {different:?}");
}

/// Like [`compare`] with one round, for a script after which only timers free the connections. Advances the clock once the
/// script has ended on every path.
async fn compare_and_advance<T: PartialEq + std::fmt::Debug>(
    script: impl AsyncFn(TcpStream, TcpStream) -> (T, TcpStream),
) {
    let running = std::cell::Cell::new(1 + 2 * PROXIED.len());
    let counted = async |one, other| {
        let ended = script(one, other).await;
        running.set(running.get() - 1);
        ended
    };
    let clock = async {
        eventually("the script ends on every path", || running.get() == 0).await;
        advance(TEST_TIMEOUT).await;
        std::future::pending().await
    };
    tokio::select! {
        () = compare(1, counted) => {}
        () = clock => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_early_answer_arrives_although_the_upload_fails() {
    compare(3, async |mut uploader, mut terminator| {
        let answering = async move {
            terminator.read_exact(&mut [0; 100]).await.unwrap();
            terminator.write_all(ANSWER).await.unwrap();
            abort(terminator);
        };
        let chunk = vec![7; 900_000];
        tokio::join!(answering, async { while uploader.write_all(&chunk).await.is_ok() {} });
        // The failed write has already consumed the socket's error, so compare only how many bytes are read.
        (read_all(&mut uploader).await.0, uploader)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn early_rejection_of_an_upload_always_reaches_the_client() {
    for via in [Via::Direct, Via::Passthrough, Via::Tls, Via::Session] {
        let Network { server, entry, chain: _chain, .. } = Network::new(via).await;
        for _ in 0..20 {
            let answering = async {
                let (mut stream, _) = server.accept().await.unwrap();
                stream.read_exact(&mut [0; 100]).await.unwrap();
                stream.write_all(ANSWER).await.unwrap();
                stream.shutdown().await.unwrap();
            };
            let uploading = async {
                let mut stream = TcpStream::connect(entry).await.unwrap();
                // Ignore a write error: the server's reset may arrive before the upload is finished.
                let _ = stream.write_all(&vec![7; 900_000]).await;
                read_all(&mut stream).await.0
            };
            let both = timeout(TEST_TIMEOUT, async { tokio::join!(answering, uploading) });
            assert_eq!(both.await.unwrap().1, ANSWER.len(), "{via:?}");
        }
    }
}

#[tokio::test]
async fn an_early_answer_keeps_its_fin_when_a_reset_follows() {
    compare(1, async |mut uploader, mut terminator| {
        fill(&mut uploader).await;
        terminator.write_all(ANSWER).await.unwrap();
        terminator.shutdown().await.unwrap();
        drop(terminator);
        (read_all(&mut uploader).await, uploader)
    })
    .await;
}

#[tokio::test]
async fn a_reset_during_an_upload_is_never_taken_for_a_fin() {
    compare(1, async |mut uploader, mut terminator| {
        fill(&mut uploader).await;
        terminator.write_all(ANSWER).await.unwrap();
        abort(terminator);
        (read_all(&mut uploader).await, uploader)
    })
    .await;
}

#[tokio::test]
async fn a_half_closed_connection_carries_the_other_direction() {
    compare(1, async |mut first, mut second| {
        first.shutdown().await.unwrap();
        let request = read_all(&mut second).await;
        let answering = async move { second.write_all(&vec![7; 300_000]).await.unwrap() };
        let (answer, ()) = tokio::join!(read_all(&mut first), answering);
        ((request, answer), first)
    })
    .await;
}

#[tokio::test]
async fn a_socket_that_dies_after_its_fin_is_freed_although_its_peer_stays_silent() {
    compare_and_advance(async |mut dying, mut silent| {
        dying.write_all(ANSWER).await.unwrap();
        dying.shutdown().await.unwrap();
        let outcome = read_all(&mut silent).await;
        abort(dying);
        (outcome, silent)
    })
    .await;
}

#[tokio::test]
async fn a_socket_that_dies_behind_a_full_path_is_freed_although_its_peer_reads_nothing() {
    compare_and_advance(async |mut dying, stalled| {
        fill(&mut dying).await;
        abort(dying);
        ((), stalled)
    })
    .await;
}

#[tokio::test]
async fn a_late_reader_gets_everything_from_a_socket_that_closed_in_order_and_is_gone() {
    const SIZE: usize = 400_000;
    let write_and_close = async |via| {
        let network = Network::new(via).await;
        let (mut writer, reader) = network.connect().await;
        writer.write_all(&vec![7; SIZE]).await.unwrap();
        writer.shutdown().await.unwrap();
        eventually("all data is acknowledged", || send_queue(writer.as_fd()) == SendQueue::Empty).await;
        // Send a reset, as the kernel does for a keepalive probe once it has forgotten a closed socket.
        abort(writer);
        (network, reader)
    };
    let play = async {
        let readers = join_all([Via::Tls, Via::Session, Via::Moved].map(write_and_close)).await;
        // Longer than a dead peer check plus the timeout for delivering a dead socket's remaining data (the final flush).
        advance(Duration::from_secs(7)).await;
        for (network, mut reader) in readers {
            assert_eq!(read_all(&mut reader).await, (SIZE, Ok(())), "{:?}", network.via);
            network.freed().await;
        }
    };
    timeout(TEST_TIMEOUT, play).await.unwrap();
}

#[tokio::test]
async fn a_storm_of_aborted_connections_spares_the_others_of_their_session() {
    let mut network = Network::new(Via::Session).await;
    // Set a long gateway drain time, so that the session does not stop accepting streams because of its age.
    network.chain.server.set_gateway_drain(Some(3_600));
    let (mut client, mut server) = network.connect().await;
    let Network { server: listener, entry, chain, .. } = network;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move { read_all(&mut stream).await });
        }
    });
    let (mut aborted, connections) = (0, &chain.client.context.connections);
    // Wait until the session of the open connection accepts no new streams.
    while pooled_sessions(&chain).iter().any(|session| session["streams"] != 0) {
        assert!(aborted < 2 * MAX_ABORTED_STREAMS, "{:#?}", connections.dump().last());
        for _ in 0..50 {
            // Use a blocking connect, so that the proxy sees the reset before the called side can respond.
            reset_on_drop(&std::net::TcpStream::connect(entry).unwrap());
        }
        aborted += 50;
        // The proxy accepts connections in order, so once this one gets a response, it has seen all the aborted ones.
        assert_eq!(
            timeout(TEST_TIMEOUT, exchange(TcpStream::connect(entry).await.unwrap(), vec![])).await,
            Ok(vec![])
        );
        eventually("they end", || connections.open().len() == 1).await;
    }
    assert!(aborted >= MAX_ABORTED_STREAMS, "the session was retired after {aborted}");
    transfer(&mut client, &mut server, 100).await;
    let metrics = chain.server.context.metrics.text();
    assert!(!metrics.contains("session_abused"), "{metrics}");
}

/// A load balancer that terminates TCP, and counts the reads of data from callers.
async fn load_balancer(to: SocketAddr, reads: Arc<AtomicUsize>) -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let (mut from_far, mut to_far) = TcpStream::connect(to).await.unwrap().into_split();
            let (mut from_near, mut to_near) = near.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_far, &mut to_near).await });
            let reads = Arc::clone(&reads);
            tokio::spawn(async move {
                let mut buffer = vec![0; 64 * 1024];
                while let Ok(n @ 1..) = from_near.read(&mut buffer).await
                    && to_far.write_all(&buffer[..n]).await.is_ok()
                {
                    reads.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
    });
    address
}

/// A connection through a load balancer, and the count of that balancer's reads.
async fn balanced(via: Via) -> (Network, (TcpStream, TcpStream), Arc<AtomicUsize>) {
    let mut network = Network::new(via).await;
    let (chain, reads) = (&mut network.chain, Arc::<AtomicUsize>::default());
    let balancer = load_balancer(chain.gateway_address, Arc::clone(&reads)).await;
    let accepted = [chain.west.id("ns/shop/sa/cart")];
    chain.client.apply(vec![outbound(vec![by_gateway("west", Tier::Remote, balancer, &accepted)])]);
    let ends = network.connect().await;
    (network, ends, reads)
}

#[tokio::test]
async fn idle_session_sends_pings_through_a_load_balancer() {
    let (_network, (mut client, mut server), reads) = balanced(Via::Session).await;
    for _ in 0..5 {
        // Exchange a byte first. Its response arrives after the reply to the last HTTP/2 ping, which ensures that no ping is
        // outstanding.
        transfer(&mut client, &mut server, 1).await;
        transfer(&mut server, &mut client, 1).await;
        settle().await;
        let before = reads.load(Ordering::Relaxed);
        skip(PING_INTERVAL).await;
        eventually("a ping passes", || reads.load(Ordering::Relaxed) > before).await;
    }
    transfer(&mut client, &mut server, 100).await;
}

#[tokio::test]
async fn a_connection_outside_a_session_sends_as_many_pings_as_its_peer_accepts() {
    for via in [Via::Tls, Via::Moved] {
        let (network, (mut client, mut server), reads) = balanced(via).await;
        while outbound_session_counts(&network.chain.client).0 > 0 {
            skip(SESSION_IDLE_TIMEOUT).await;
        }
        for _ in 0..2 {
            transfer(&mut client, &mut server, 100).await;
            transfer(&mut server, &mut client, 100).await;
            let before = reads.load(Ordering::Relaxed);
            let pings = || reads.load(Ordering::Relaxed) - before;
            let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
            while pings() < MAX_PINGS.into() {
                assert!(std::time::Instant::now() < deadline, "{via:?}: {} pings", pings());
                skip(PING_INTERVAL / 2).await;
            }
            for _ in 0..20 {
                skip(PING_INTERVAL / 2).await;
            }
            assert_eq!(pings(), usize::from(MAX_PINGS), "{via:?}");
        }
        server.shutdown().await.unwrap();
        assert_eq!(read_all(&mut client).await, (0, Ok(())), "{via:?}");
    }
}
