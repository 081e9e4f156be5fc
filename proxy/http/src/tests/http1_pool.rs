//! HTTP/1 pooling adds no failure, and keeps no worker of a server from other requests. All times are virtual.

use super::*;
use futures::future::join_all;
use tokio::io::AsyncBufReadExt;
use tokio::sync::Semaphore;
use tokio::time::Instant;

const GET: &str = "GET / HTTP/1.1||";
const POST: &str = "POST / HTTP/1.1||";
const OK: &str = "HTTP/1.1 204 No Content||";
const MS: Duration = Duration::from_millis(1);

/// A server in which each connection occupies a worker. Further connections wait in its listen queue.
struct PreforkServer {
    workers: Semaphore,
    response_time: Duration,
    /// Whether it closes each connection soon after the first response, without announcing that.
    closes: bool,
    connections: AtomicUsize,
    lost_requests: AtomicUsize,
}

impl PreforkServer {
    fn new(workers: usize, response_time: Duration) -> Self {
        let (connections, lost_requests) = Default::default();
        PreforkServer {
            workers: Semaphore::new(workers),
            response_time,
            closes: false,
            connections,
            lost_requests,
        }
    }

    /// Starts a proxy with a pool of its own for this server.
    fn proxy(self: &Arc<Self>) -> TestProxy {
        let ((proxy, mut app), server) = (TestProxy::new(), Arc::clone(self));
        tokio::spawn(async move {
            while let Some(stream) = app.0.recv().await {
                tokio::spawn(Arc::clone(&server).serve(stream));
            }
        });
        proxy
    }

    async fn serve(self: Arc<Self>, stream: DuplexStream) {
        self.connections.fetch_add(1, Ordering::Relaxed);
        let _worker = self.workers.acquire().await.unwrap();
        let mut lines = BufReader::new(stream).lines();
        while let Some(line) = lines.next_line().await.unwrap() {
            if line.starts_with("GET /poll") {
                sleep(5000 * MS).await;
            }
            if !line.is_empty() {
                continue;
            }
            sleep(self.response_time).await;
            send(lines.get_mut().get_mut(), OK).await;
            if self.closes {
                if let Ok(Ok(Some(_))) = timeout(3 * MS, lines.next_line()).await {
                    self.lost_requests.fetch_add(1, Ordering::Relaxed);
                }
                return;
            }
        }
    }
}

fn three_pods(workers: usize, response_time: Duration) -> [Arc<PreforkServer>; 3] {
    std::array::from_fn(|_| Arc::new(PreforkServer::new(workers, response_time)))
}

/// Connects a client whose requests go to the endpoints in turn.
fn connect_balanced(endpoints: &[TestProxy; 3], first: usize) -> DuplexStream {
    let ((client, mut stream), endpoints, next) = (duplex(KIB), endpoints.clone(), AtomicUsize::new(first));
    let dispatch = move || endpoints[next.fetch_add(1, Ordering::Relaxed) % 3].clone();
    tokio::spawn(async move {
        crate::http1::serve(&mut stream, Vec::new(), Limits::DEFAULT, || NoFilters, dispatch).await
    });
    client
}

/// Asserts that a request succeeds, and returns its latency.
async fn call(client: &mut DuplexStream, request: &str) -> Duration {
    let (start, mut response) = (Instant::now(), [0; KIB]);
    send(client, request).await;
    let length = within(client.read(&mut response)).await.unwrap();
    assert!(response[..length].starts_with(b"HTTP/1.1 204 "), "{request} failed");
    start.elapsed()
}

/// The highest latency of `count` requests on one connection.
async fn keep_alive_load(mut client: DuplexStream, request: &str, count: usize) -> Duration {
    let mut slowest = Duration::ZERO;
    for _ in 0..count {
        slowest = slowest.max(call(&mut client, request).await);
    }
    slowest
}

/// The highest latency of `count` requests, each on a new connection.
async fn new_connection_load(proxy: &TestProxy, request: &str, count: usize) -> Duration {
    let mut slowest = Duration::ZERO;
    for _ in 0..count {
        slowest = slowest.max(call(&mut proxy.connect_http1(), request).await);
    }
    slowest
}

/// A client and its upstream connection after two requests, of which the second got `response`.
async fn reused_connection(proxy: &TestProxy, app: &mut TestApp, response: &str) -> [DuplexStream; 2] {
    let mut client = proxy.connect_http1();
    send(&mut client, &GET.repeat(2)).await;
    let mut server = app.accept().await;
    for response in [OK, response] {
        assert_eq!(received(&mut server).await, GET);
        send(&mut server, response).await;
        assert_eq!(received(&mut client).await, response);
    }
    [client, server]
}

#[tokio::test(start_paused = true)]
async fn only_a_repeatable_request_uses_the_connection_of_another_client() {
    for (request, is_repeatable) in [
        (GET, true),
        ("PUT / HTTP/1.1|Content-Length: 2||ok", true),
        (POST, false),
        ("PUT / HTTP/1.1|Content-Length: 100000||", false),
        ("PUT / HTTP/1.1|Transfer-Encoding: chunked||", false),
        ("PUT / HTTP/1.1|Expect: 100-continue|Content-Length: 2||", false),
    ] {
        for is_own in [false, true] {
            let (proxy, mut app) = TestProxy::new();
            let [mut own, mut server] = reused_connection(&proxy, &mut app, OK).await;
            let mut other = proxy.connect_http1();
            send(if is_own { &mut own } else { &mut other }, request).await;
            assert_eq!(received(&mut server).await == request, is_own || is_repeatable, "{request}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn post_avoids_its_own_connection_after_a_500_and_near_an_idle_timeout() {
    for (response, pause) in [("HTTP/1.1 500 Error|Content-Length: 0||", MS), (OK, 950 * MS)] {
        let (proxy, mut app) = TestProxy::new();
        let [mut client, _server] = reused_connection(&proxy, &mut app, response).await;
        sleep(pause).await;
        send(&mut client, POST).await;
        assert_eq!(received(&mut app.accept().await).await, POST);
    }
}

#[tokio::test(start_paused = true)]
async fn unannounced_closes_lose_no_post_and_repeat_one_get() {
    for (request, lost) in [(POST, 0), (GET, 1)] {
        let server = Arc::new(PreforkServer { closes: true, ..PreforkServer::new(8, MS) });
        let proxy = server.proxy();
        keep_alive_load(proxy.connect_http1(), request, 100).await;
        new_connection_load(&proxy, request, 100).await;
        assert_eq!(server.lost_requests.load(Ordering::Relaxed), lost, "{request}");
    }
}

#[tokio::test(start_paused = true)]
async fn get_of_a_half_closed_client_is_repeated_only_if_it_met_a_closing_connection() {
    for (pause, is_repeated) in [(MS, true), (50 * MS, false)] {
        let (proxy, mut app) = TestProxy::new();
        let [_other, mut server] = reused_connection(&proxy, &mut app, OK).await;
        let mut client = proxy.connect_http1();
        send(&mut client, GET).await;
        sleep(pause).await;
        client.shutdown().await.unwrap();
        assert_eq!(received(&mut server).await, GET);
        drop(server);
        settle().await;
        assert_eq!(!app.0.is_empty(), is_repeated);
    }
}

#[tokio::test(start_paused = true)]
async fn server_closes_first_after_a_post_with_connection_close() {
    let ((proxy, mut app), request) = (TestProxy::new(), "POST / HTTP/1.1|Connection: close||");
    let mut client = proxy.connect_http1();
    send(&mut client, request).await;
    let mut server = app.accept().await;
    assert_eq!(received(&mut server).await, request);
    send(&mut server, "HTTP/1.1 204 No Content|Connection: close||").await;
    assert!(timeout(5 * MS, server.read_u8()).await.is_err(), "the proxy closed first");
    assert_eq!(read_to_close(&mut server).await, b"");
}

#[tokio::test(start_paused = true)]
async fn connection_of_a_client_that_left_frees_its_worker() {
    for (request, delay) in [(POST, MS), (GET, 12 * MS)] {
        let server = Arc::new(PreforkServer::new(4, MS));
        new_connection_load(&server.proxy(), request, 10).await;
        sleep(delay).await;
        assert_eq!(server.workers.available_permits(), 4, "{request}");
    }
}

#[tokio::test(start_paused = true)]
async fn short_clients_do_not_starve_the_listen_queue() {
    for request in ["GET / HTTP/1.1|Connection: close||", GET, POST] {
        for sidecars in [1, 8] {
            let server = Arc::new(PreforkServer::new(4, 20 * MS));
            let proxies: Vec<_> = (0..sidecars).map(|_| server.proxy()).collect();
            let loads = (0..8).map(|client| new_connection_load(&proxies[client % sidecars], request, 30));
            let slowest = join_all(loads).await;
            assert!(slowest.iter().all(|latency| *latency < 150 * MS), "{request} {sidecars}: {slowest:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn balanced_clients_of_one_sidecar_yield_their_workers() {
    for request in [GET, POST] {
        let (endpoints, start) = (three_pods(2, 5 * MS).each_ref().map(PreforkServer::proxy), Instant::now());
        let loads = (0..6).map(|client| keep_alive_load(connect_balanced(&endpoints, client), request, 60));
        join_all(loads).await;
        assert!(start.elapsed() < 60 * 5 * MS + 100 * MS, "{request}: {:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn busy_balanced_client_yields_to_another_sidecar() {
    let pods = three_pods(1, 20 * MS);
    let busy = connect_balanced(&pods.each_ref().map(PreforkServer::proxy), 0);
    tokio::spawn(keep_alive_load(busy, GET, 1000));
    sleep(100 * MS).await;
    assert!(new_connection_load(&pods[0].proxy(), GET, 1).await < 1100 * MS);
}

#[tokio::test(start_paused = true)]
async fn connections_are_reused_under_load() {
    let server = Arc::new(PreforkServer::new(100, MS));
    let proxy = server.proxy();
    join_all((0..4).map(|_| new_connection_load(&proxy, GET, 150))).await;
    assert_eq!(server.connections.load(Ordering::Relaxed), 8);
    for (request, response_time) in [(GET, 5 * MS), (POST, 5 * MS), (POST, 80 * MS)] {
        let pods = three_pods(100, response_time);
        let endpoints = pods.each_ref().map(PreforkServer::proxy);
        join_all((0..8).map(|client| keep_alive_load(connect_balanced(&endpoints, client), request, 120)))
            .await;
        let connections = pods[0].connections.load(Ordering::Relaxed);
        // Most are opened before the pool knows that the server keeps connections open.
        assert!(connections <= 40, "{request}: {connections} connections for 320 requests");
    }
}

#[tokio::test(start_paused = true)]
async fn long_poll_does_not_turn_pooling_off() {
    let pods = three_pods(100, 10 * MS);
    let endpoints = pods.each_ref().map(PreforkServer::proxy);
    tokio::spawn(keep_alive_load(endpoints[0].connect_http1(), "GET /poll HTTP/1.1||", 1));
    sleep(300 * MS).await;
    keep_alive_load(connect_balanced(&endpoints, 0), GET, 90).await;
    assert_eq!(pods[0].connections.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn connection_that_was_slow_to_open_serves_later_clients() {
    let server = Arc::new(PreforkServer::new(4, MS));
    let proxy = TestProxy { connect_time: Some(150 * MS), ..server.proxy() };
    for _ in 0..20 {
        new_connection_load(&proxy, GET, 1).await;
        sleep(500 * MS).await;
    }
    assert_eq!(server.connections.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn mirrored_posts_reuse_connections() {
    let server = Arc::new(PreforkServer::new(100, 10 * MS));
    let proxy = server.proxy();
    for _ in 0..50 {
        let (original, copy) = crate::mirror_channel(&proxy.limits);
        original.send_data(POST.replace('|', "\r\n").as_bytes());
        original.send_end(None);
        assert!(crate::forward_mirror(copy, proxy.limits, proxy.clone()).await);
    }
    assert!(server.connections.load(Ordering::Relaxed) < 10);
}
