//! HTTP/2 clients have their own upstream connections, and their pings test the servers.

use super::http2::{Client, serve_app};
use super::raw_http2::RawPeer;
use super::*;
use crate::AttemptFailure;
use crate::frame::{ACK, DATA, END_STREAM, FRAME_HEADER_BYTES, FrameHeader, GOAWAY, PING, RST_STREAM};
use crate::http2::IsolationPermit;
use http::HeaderMap;
use tokio::sync::Semaphore;

const KEEPALIVE_TIME: Duration = Duration::from_secs(10);

/// A proxy whose requests go to its pods in turn.
#[derive(Clone)]
struct Service {
    pods: Vec<TestProxy>,
    picks: Arc<AtomicUsize>,
    isolated: &'static Semaphore,
    unresponsive: Arc<AtomicUsize>,
}

impl Service {
    fn new(pods: usize, max_isolated: usize) -> (Service, Vec<TestApp>) {
        let (pods, apps) = (0..pods).map(|_| TestProxy::new()).unzip();
        let isolated = Box::leak(Box::new(Semaphore::new(max_isolated)));
        (Service { pods, picks: Arc::default(), isolated, unresponsive: Arc::default() }, apps)
    }

    fn accept(&self) -> DuplexStream {
        let ((client, mut stream), service) = (duplex(64 * KIB), self.clone());
        tokio::spawn(async move {
            crate::http2::serve(
                &mut stream,
                Vec::new(),
                Limits::DEFAULT,
                || NoFilters,
                move || service.clone(),
            )
            .await
        });
        client
    }
}

impl Dispatch for Service {
    type Selector = Self;

    fn selector(&mut self) -> &mut Self {
        self
    }

    fn record(&mut self, event: RequestEvent<'_>) {
        if matches!(event, RequestEvent::Failed(AttemptFailure::Unresponsive)) {
            self.unresponsive.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn closes_connection(&self) -> bool {
        false
    }

    fn track_buffer(&self, flow: h2::FlowControl) -> BoxFuture<'static, ()> {
        self.pods[0].track_buffer(flow)
    }
}

impl EndpointSelector for Service {
    type Endpoint = usize;

    fn pick(&mut self) -> Result<(Arc<ConnectionPool>, usize), ProxyError> {
        let pod = self.picks.fetch_add(1, Ordering::Relaxed) % self.pods.len();
        Ok((Arc::clone(&self.pods[pod].pool), pod))
    }

    fn connect(&self, pod: &usize) -> ConnectFuture {
        self.pods[*pod].connect(&())
    }

    fn isolation_permit(&self) -> Option<IsolationPermit> {
        self.isolated.try_acquire().ok().map(Into::into)
    }

    fn observe(&mut self, _: RequestEvent<'_>) {}
}

impl RawPeer {
    /// The payloads of the frames of this kind that have arrived.
    async fn take(&mut self, kind: u8) -> Vec<Vec<u8>> {
        let (mut bytes, mut payloads) = (Vec::new(), Vec::new());
        let _ = timeout(Duration::from_millis(1), self.stream.read_to_end(&mut bytes)).await;
        while let Some(header) = FrameHeader::parse(&bytes) {
            let payload =
                bytes.drain(..FRAME_HEADER_BYTES + header.length).skip(FRAME_HEADER_BYTES).collect();
            payloads.extend((header.kind == kind).then_some(payload));
        }
        payloads
    }

    /// Answers the pings that have arrived, and counts them.
    async fn pong(&mut self) -> usize {
        let pings = self.take(PING).await;
        for payload in &pings {
            self.send(PING, ACK, 0, payload).await;
        }
        pings.len()
    }

    async fn ping_after(&mut self, pause: Duration) {
        sleep(pause).await;
        self.send(PING, 0, 0, b"12345678").await;
    }
}

/// A client with one open response from each of two servers.
async fn two_watches() -> (Service, RawPeer, [RawPeer; 2]) {
    let (service, mut apps) = Service::new(2, 2);
    let mut client = RawPeer::client(service.accept(), 16 * 1024).await;
    let mut open = async |pod: usize, stream| {
        client.send_head(END_STREAM, stream, ":method=POST|:scheme=http|:authority=a|:path=/").await;
        let mut server = RawPeer::server(&mut apps[pod], 1 << 20).await;
        server.head().await;
        server.send_head(0, 1, ":status=200").await;
        server
    };
    let servers = [open(0, 1).await, open(1, 3).await];
    (service, client, servers)
}

#[tokio::test(start_paused = true)]
async fn clients_have_their_own_connections_up_to_the_limit_and_then_share() {
    let (service, mut apps) = Service::new(1, 2);
    let mut app = serve_app(apps.remove(0));
    let mut long_polls = async |connection: usize| {
        let (client, mut streams) = (Client::new(service.accept()).await, Vec::new());
        for _ in 0..2 {
            let (request, (number, received, respond)) =
                (client.post(HeaderMap::new()), within(app.recv()).await.unwrap());
            assert_eq!(number, connection);
            streams.push((request, received, respond));
        }
        streams
    };
    let first = long_polls(0).await;
    let _others = [long_polls(1).await, long_polls(2).await, long_polls(2).await];
    drop(first);
    settle().await;
    long_polls(3).await;
}

#[tokio::test(start_paused = true)]
async fn shared_connection_is_retired_after_many_resets() {
    let (service, mut apps) = Service::new(1, 0);
    let (other, mut app) = (Client::new(service.accept()).await, serve_app(apps.remove(0)));
    let ((response, _send), (_, _request, mut respond)) =
        (other.post(HeaderMap::new()), within(app.recv()).await.unwrap());
    let mut resets = 0;
    while resets < 200 && Client::new(service.accept()).await.cancel_one(&mut app).await == 0 {
        resets += 1;
    }
    assert_eq!(resets, 16);
    respond.send_response(http::Response::new(()), true).unwrap();
    assert_eq!(within(response).await.unwrap().status(), 200);
}

#[tokio::test(start_paused = true)]
async fn ping_is_answered_when_every_server_has_answered() {
    let (service, mut client, [mut healthy, mut slow]) = two_watches().await;
    for _ in 0..10 {
        client.ping_after(KEEPALIVE_TIME).await;
        assert_eq!((healthy.pong().await, client.take(PING).await.len()), (1, 0));
        assert_eq!(slow.pong().await, 1);
        assert_eq!(client.take(PING).await, [b"12345678"]);
    }
    client.ping_after(KEEPALIVE_TIME).await;
    healthy.pong().await;
    sleep(KEEPALIVE_TIME).await;
    drop(client);
    settle().await;
    assert_eq!(service.unresponsive.load(Ordering::Relaxed), 1, "only the frozen server is reported");
    assert_eq!(healthy.take(GOAWAY).await.len(), 1, "the connection closes with its client");
}

#[tokio::test(start_paused = true)]
async fn frozen_server_without_streams_delays_no_ping() {
    let (_service, mut client, [mut healthy, _frozen]) = two_watches().await;
    client.ping_after(KEEPALIVE_TIME).await;
    assert_eq!(healthy.pong().await, 1);
    client.send(RST_STREAM, 0, 3, &[0, 0, 0, 8]).await;
    assert_eq!(client.take(PING).await.len(), 1);
    client.ping_after(KEEPALIVE_TIME).await;
    assert_eq!((healthy.pong().await, client.take(PING).await.len()), (1, 1));
}

/// grpc-go pings after data, to size its windows.
#[tokio::test(start_paused = true)]
async fn servers_do_not_get_the_pings_that_follow_buffered_data() {
    let (_service, mut client, [mut fast, mut quiet]) = two_watches().await;
    for _ in 0..12 {
        fast.send(DATA, 0, 1, &[7; 16 * KIB]).await;
    }
    let mut pings = 0;
    for _ in 0..10 {
        sleep(KEEPALIVE_TIME).await;
        client.grant(1, 16 * 1024).await;
        assert!(!client.take(DATA).await.is_empty());
        client.ping_after(Duration::ZERO).await;
        pings += fast.pong().await + quiet.pong().await;
    }
    assert_eq!(pings, 2);
}

/// Directly, the data between the pings would make the server accept all of them.
#[tokio::test(start_paused = true)]
async fn quiet_server_does_not_get_the_pings_that_follow_the_data_of_another() {
    for (pause, expected) in [(Duration::from_millis(1), [0, 1]), (KEEPALIVE_TIME, [20, 1])] {
        let (_service, mut client, [mut busy, mut quiet]) = two_watches().await;
        let mut pings = [0, 0];
        sleep(KEEPALIVE_TIME).await;
        for _ in 0..20 {
            busy.send(DATA, 0, 1, b"event").await;
            client.ping_after(pause).await;
            pings = [pings[0] + busy.pong().await, pings[1] + quiet.pong().await];
            assert_eq!(client.take(PING).await.len(), 1);
        }
        assert_eq!(pings, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn too_many_pings_reaches_the_client_and_spares_the_other_servers() {
    let (_service, mut client, [mut other, mut complaining]) = two_watches().await;
    complaining.send(GOAWAY, 0, 0, b"\0\0\0\x01\0\0\0\x0btoo_many_pings").await;
    drop(complaining);
    assert_eq!(client.take(GOAWAY).await, [b"\0\0\0\x03\0\0\0\x0btoo_many_pings"]);
    let mut pings = 0;
    for _ in 0..40 {
        client.ping_after(KEEPALIVE_TIME).await;
        pings += other.pong().await;
    }
    assert_eq!(pings, 2);
}
