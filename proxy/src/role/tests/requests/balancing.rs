//! Load balancing by request, configuration changes on open connections, and request metrics.

use super::*;

mod gateway;
mod shutdown;

#[derive(Debug, Clone, Copy, PartialEq)]
enum HttpVersion {
    Http1,
    Http2,
}

const VERSIONS: [HttpVersion; 2] = [HttpVersion::Http1, HttpVersion::Http2];
const SETUPS: [(HttpVersion, Topology); 4] = [
    (HttpVersion::Http1, Topology::Gateway),
    (HttpVersion::Http1, Topology::Direct),
    (HttpVersion::Http2, Topology::Gateway),
    (HttpVersion::Http2, Topology::Direct),
];

/// How an application answers each request.
#[derive(Debug, Clone, Copy)]
struct Behavior {
    status: u16,
    /// Sent in trailers, over HTTP/2 only.
    grpc_status: &'static str,
    delay: Duration,
}

const HEALTHY: Behavior = Behavior { status: 200, grpc_status: "0", delay: Duration::ZERO };
const FAILING: Behavior = Behavior { status: 500, ..HEALTHY };
const GRPC_FAILING: Behavior = Behavior { grpc_status: "14", ..HEALTHY };
const SLOW: Behavior = Behavior { delay: Duration::from_millis(200), ..HEALTHY };

impl Behavior {
    async fn wait(self) {
        if !self.delay.is_zero() {
            sleep(self.delay).await;
        }
    }

    async fn serve_http1(self, pod: usize, mut conn: RawConn) {
        let response = crlf(&format!("HTTP/1.1 {} Status|x-pod: {pod}|Content-Length: 0||", self.status));
        while conn.read_head().await.is_some() {
            self.wait().await;
            if conn.io.write_all(response.as_bytes()).await.is_err() {
                return;
            }
        }
    }

    async fn serve_http2(self, pod: usize, (_request, mut respond): H2Stream) {
        self.wait().await;
        let head = Response::builder().status(self.status).header("x-pod", pod);
        let head = head.header("content-type", "application/grpc").body(()).unwrap();
        let mut send = respond.send_response(head, self.status != 200).unwrap();
        if self.status == 200 {
            send.send_trailers(headers(&[("grpc-status", self.grpc_status)])).unwrap();
        }
    }

    /// Starts an application that names its pod in the header `x-pod`.
    async fn start(self, version: HttpVersion, pod: usize) -> SocketAddr {
        if version == HttpVersion::Http2 {
            let handler = move |stream: H2Stream| {
                tokio::spawn(self.serve_http2(pod, stream));
            };
            return serve_h2(usize::MAX, handler).await;
        }
        let (listener, address) = listener().await;
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(self.serve_http1(pod, RawConn::new(stream)));
            }
        });
        address
    }
}

async fn start_apps(version: HttpVersion, behaviors: &[Behavior]) -> Vec<SocketAddr> {
    let mut apps = Vec::new();
    for (pod, behavior) in behaviors.iter().enumerate() {
        apps.push(behavior.start(version, pod).await);
    }
    apps
}

async fn start_mesh(version: HttpVersion, topology: Topology, behaviors: &[Behavior]) -> TestMesh {
    TestMesh::new(&start_apps(version, behaviors).await, topology, MultiplexMode::Sessions).await
}

/// One client connection.
enum Client {
    Http1(RawConn),
    Http2(H2Client),
}

impl Client {
    async fn connect(mesh: &TestMesh, version: HttpVersion) -> Self {
        match version {
            HttpVersion::Http1 => Client::Http1(mesh.connect().await),
            HttpVersion::Http2 => Client::Http2(mesh.connect_h2().await),
        }
    }

    /// Sends a POST, so that no retry hides a failure. Returns the status and the pod. Panics on the proxy's own errors.
    async fn call(&mut self) -> (u16, usize) {
        match self {
            Client::Http1(conn) => {
                conn.send("POST / HTTP/1.1|Host: cart|Content-Length: 0||").await;
                let head = within("a response", conn.read_head()).await.expect("a response");
                let pod = head.lines().find_map(|line| line.strip_prefix("x-pod: "));
                let pod = pod.unwrap_or_else(|| panic!("no pod answered: {head}"));
                (head[9..12].parse().unwrap(), pod.parse().unwrap())
            }
            Client::Http2(client) => {
                let (head, mut body) = client.call(grpc_request()).await.into_parts();
                read_body(&mut body).await.unwrap();
                let pod = head.headers.get("x-pod").unwrap_or_else(|| panic!("no pod answered: {head:?}"));
                (head.status.as_u16(), pod.to_str().unwrap().parse().unwrap())
            }
        }
    }

    /// Sends sequential requests, and returns how many each pod answered.
    async fn distribution(&mut self, requests: usize) -> [usize; 3] {
        let mut counts = [0; 3];
        for _ in 0..requests {
            counts[self.call().await.1] += 1;
        }
        counts
    }
}

/// Balancing: the requests of one connection reach all pods.
#[tokio::test]
async fn requests_of_one_connection_reach_all_pods() {
    for (version, topology) in SETUPS {
        let mesh = start_mesh(version, topology, &[HEALTHY; 3]).await;
        let counts = Client::connect(&mesh, version).await.distribution(300).await;
        assert!(!counts.contains(&0), "{version:?} {topology:?}: {counts:?}");
    }
}

/// Balancing: the same with sessions off.
#[tokio::test]
async fn requests_reach_all_pods_without_sessions() {
    for version in VERSIONS {
        let apps = start_apps(version, &[HEALTHY; 3]).await;
        let mesh = TestMesh::new(&apps, Topology::Gateway, MultiplexMode::Dedicated).await;
        let counts = Client::connect(&mesh, version).await.distribution(300).await;
        assert!(!counts.contains(&0), "{version:?}: {counts:?}");
    }
}

/// Opaque TCP: a caller that is not meshed sends all requests of a connection to one pod.
#[tokio::test]
async fn unmeshed_caller_balances_by_connection() {
    for version in VERSIONS {
        let apps = start_apps(version, &[HEALTHY; 3]).await;
        let mesh = TestMesh::unmeshed(&apps, Topology::Gateway, MultiplexMode::Sessions).await;
        let counts = Client::connect(&mesh, version).await.distribution(30).await;
        assert!(counts.contains(&30), "{version:?}: {counts:?}");
        assert!(!mesh.chain.client.context.metrics.text().contains("sealane_proxy_requests_total{"));
    }
}

/// Opaque TCP: a caller that is not meshed reaches a meshed pod, and its bytes pass unchanged.
#[tokio::test]
async fn unmeshed_caller_reaches_a_meshed_pod() {
    for mode in MODES {
        for topology in [Topology::Gateway, Topology::Direct] {
            let mut app = RawApp::start().await;
            let mut mesh = TestMesh::unmeshed(&[app.address], topology, mode).await;
            mesh.pods[0].proxy.enable_mesh();
            app.exchange(&mut mesh.connect().await, "GET / HTTP/1.1|Connection: close||", OK).await;
        }
    }
}

async fn assert_pod_is_avoided(version: HttpVersion, topology: Topology, behavior: Behavior) {
    let mesh = start_mesh(version, topology, &[behavior, HEALTHY, HEALTHY]).await;
    let counts = Client::connect(&mesh, version).await.distribution(300).await;
    assert!(counts[0] < 30, "{version:?} {topology:?}: {counts:?}");
}

/// Outlier detection: a pod that answers 500 gets less than a tenth of the requests.
#[tokio::test]
async fn failing_pod_is_avoided() {
    for (version, topology) in SETUPS {
        assert_pod_is_avoided(version, topology, FAILING).await;
    }
}

/// Case 39: a gRPC status in the trailers counts as a failure.
#[tokio::test]
async fn pod_with_grpc_failures_is_avoided() {
    for topology in [Topology::Gateway, Topology::Direct] {
        assert_pod_is_avoided(HttpVersion::Http2, topology, GRPC_FAILING).await;
    }
}

/// Peak EWMA: a slow pod gets less than a tenth of the requests.
#[tokio::test]
async fn slow_pod_is_avoided() {
    for (version, topology) in SETUPS {
        assert_pod_is_avoided(version, topology, SLOW).await;
    }
}

/// Panic threshold: if all pods fail, the client gets their responses.
#[tokio::test]
async fn client_gets_the_errors_if_all_pods_fail() {
    for (version, topology) in SETUPS {
        let mesh = start_mesh(version, topology, &[FAILING; 3]).await;
        let mut client = Client::connect(&mesh, version).await;
        for _ in 0..50 {
            assert_eq!(client.call().await.0, 500, "{version:?} {topology:?}");
        }
    }
}

/// Case 36: a POST that reached no application goes to another endpoint.
#[tokio::test]
async fn undelivered_request_goes_to_another_endpoint() {
    let stopped = closed_address();
    for mode in MODES {
        for (version, topology) in SETUPS {
            let mesh = TestMesh::new(&[stopped, HEALTHY.start(version, 1).await], topology, mode).await;
            assert_eq!(Client::connect(&mesh, version).await.distribution(15).await, [0, 15, 0]);
        }
    }
}

/// A terminating application closes connections that it has just accepted. The client's connection is a reused one, so its
/// idempotent request is repeated, at another pod.
#[tokio::test]
async fn repeated_request_goes_to_another_pod() {
    for topology in [Topology::Direct, Topology::Gateway] {
        let mut closing = RawApp::start().await;
        let apps = [closing.address, HEALTHY.start(HttpVersion::Http1, 1).await];
        let mut mesh = TestMesh::new(&apps, topology, MultiplexMode::Sessions).await;
        mesh.endpoints = vec![0];
        mesh.configure();
        let mut client = mesh.connect().await;
        client.send(GET).await;
        closing.expect(GET).await.send("HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n").await;
        client.expect("HTTP/1.1 204 No Content\r\n\r\n").await;
        mesh.endpoints = vec![0, 1];
        mesh.configure();
        eventually("a route to each pod", || mesh.named_routes() == 2).await;
        let closed = std::cell::Cell::new(0);
        let close_all = async {
            loop {
                drop(closing.expect(GET).await);
                closed.set(closed.get() + 1);
            }
        };
        let requests = async {
            while closed.get() == 0 {
                client.send(GET).await;
                assert!(client.read_head().await.expect("a response").contains("x-pod: 1"));
            }
        };
        tokio::select! {
            () = close_all => {}
            () = requests => assert_eq!(closed.get(), 1),
        }
    }
}

/// Configuration: an added endpoint gets requests of an open connection.
#[tokio::test]
async fn added_endpoint_gets_requests_of_an_open_connection() {
    for (version, topology) in SETUPS {
        let mut mesh = start_mesh(version, topology, &[HEALTHY; 2]).await;
        mesh.endpoints = vec![0];
        mesh.configure();
        let mut client = Client::connect(&mesh, version).await;
        assert_eq!(client.distribution(5).await, [5, 0, 0]);
        mesh.endpoints = vec![0, 1];
        mesh.configure();
        within("a request to the added endpoint", async { while client.call().await.1 != 1 {} }).await;
    }
}

/// Configuration: a removed endpoint gets no more requests of an open connection.
#[tokio::test]
async fn removed_endpoint_gets_no_more_requests() {
    for version in VERSIONS {
        let mut mesh = start_mesh(version, Topology::Direct, &[HEALTHY; 2]).await;
        let mut client = Client::connect(&mesh, version).await;
        let (_, removed) = client.call().await;
        mesh.endpoints.retain(|pod| *pod != removed);
        mesh.configure();
        assert_eq!(client.distribution(30).await[removed], 0, "{version:?}");
    }
}

/// Configuration: the caller does not see that a pod behind a gateway was replaced, because their number is the same.
#[tokio::test]
async fn replaced_pod_behind_a_gateway_gets_no_more_requests() {
    for version in VERSIONS {
        let mut mesh = start_mesh(version, Topology::Gateway, &[HEALTHY; 2]).await;
        let context = Arc::clone(&mesh.pods[0].proxy.context);
        mesh.endpoints = vec![0];
        mesh.configure();
        // With a long gateway drain time, only GOAWAY moves the caller, and not the age of its session.
        mesh.pods[0].proxy.set_gateway_drain(Some(3_600));
        // As after a restart, the checks begin with a configuration, and the replacement is the first change that they see.
        tokio::spawn(crate::inbound::revocation::run_revocation(context, Duration::from_secs(3_600)));
        settle().await;
        let mut client = Client::connect(&mesh, version).await;
        assert_eq!(client.call().await, (200, 0));
        mesh.endpoints = vec![1];
        mesh.configure();
        let old = &mut mesh.pods[0];
        let terminating = TargetItem { ready: false, ..target(&old.endpoint, None, old.app) };
        old.proxy.apply(vec![with_sessions(inbound(vec![terminating], &["east"]))]);
        within("a request to the new pod", async { while client.call().await.1 != 1 {} }).await;
        assert_eq!(client.distribution(10).await, [0, 10, 0], "{version:?}");
    }
}

/// Configuration: a port that becomes opaque closes an open connection after a response, and relays new ones.
#[tokio::test]
async fn opaque_port_closes_open_connections_gracefully() {
    let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let mut client = mesh.connect().await;
    let server = app.exchange(&mut client, GET, OK).await;
    app.release(server);
    mesh.app_protocol = Some("tcp");
    mesh.configure();
    client.send(GET).await;
    app.expect(GET).await.send(OK).await;
    let (received, error) = client.read_to_close().await;
    assert!(received.contains("\r\nConnection: close\r\n"), "{received}");
    assert_eq!((received.replacen("Connection: close\r\n", "", 1), error), (crlf(OK), None));
    app.exchange(&mut mesh.connect().await, "GET / HTTP/1.1|Connection: close||", OK).await;
}

/// Sends 20 rounds of 4 concurrent requests to two pods, and calls `change` with the round while they are in flight.
async fn assert_no_request_fails(change: impl Fn(&mut TestMesh, usize)) {
    for (version, topology) in SETUPS {
        let mut mesh = start_mesh(version, topology, &[HEALTHY; 2]).await;
        let mut clients = join_all((0..4).map(|_| Client::connect(&mesh, version))).await;
        for round in 0..20 {
            let calls = join_all(clients.iter_mut().map(|client| client.call()));
            let (responses, ()) = tokio::join!(calls, async {
                // Each round changes at another stage of the requests.
                for _ in 0..round % 7 {
                    tokio::task::yield_now().await;
                }
                change(&mut mesh, round);
            });
            assert!(responses.iter().all(|(status, _)| *status == 200), "{version:?} {topology:?}");
        }
    }
}

/// Configuration: no request fails while the configuration is applied again and again.
#[tokio::test]
async fn no_request_fails_while_the_configuration_is_reapplied() {
    assert_no_request_fails(|mesh, _| mesh.configure()).await;
}

/// Rotation: no request fails while the caller's certificate is replaced.
#[tokio::test]
async fn no_request_fails_while_the_certificate_rotates() {
    assert_no_request_fails(|mesh, round| {
        if [4, 9, 14].contains(&round) {
            let (certificates, key) = mesh.chain.east.ca.certify("ns/shop/sa/web");
            mesh.chain.client.context.identity.replace(certificates, &key).unwrap();
        }
    })
    .await;
}

/// Drain: no request fails while one of two called sidecars drains.
#[tokio::test]
async fn no_request_fails_while_a_sidecar_drains() {
    assert_no_request_fails(|mesh, round| {
        if round == 9 {
            mesh.pods[0].proxy.context.connections.drain.begin();
        }
    })
    .await;
}

/// Case 39 and metrics: requests are counted by status and gRPC status, and their durations are recorded.
#[tokio::test]
async fn requests_are_counted() {
    for (version, behavior, grpc_status) in [
        (HttpVersion::Http1, HEALTHY, ""),
        (HttpVersion::Http1, FAILING, ""),
        (HttpVersion::Http2, HEALTHY, "0"),
        (HttpVersion::Http2, GRPC_FAILING, "14"),
    ] {
        let mesh = start_mesh(version, Topology::Gateway, &[behavior]).await;
        let mut client = Client::connect(&mesh, version).await;
        client.distribution(3).await;
        mesh.expect_requests(behavior.status, grpc_status, 3).await;
        let text = mesh.chain.client.context.metrics.text();
        let count =
            text.lines().find(|line| line.starts_with("sealane_proxy_request_duration_seconds_count{"));
        assert!(count.is_some_and(|line| line.contains("shop/cart") && line.ends_with(" 3")), "{text}");
    }
}

#[tokio::test]
async fn http_on_an_undeclared_port_is_reported() {
    for (app_protocol, is_reported) in [(None, true), (Some("tcp"), false)] {
        let mut app = RawApp::start().await;
        let mut mesh = TestMesh::new(&[app.address], Topology::Direct, MultiplexMode::Sessions).await;
        let mut candidates = mesh.candidates();
        let name = sealane_core::name::PortName::parse("web").unwrap();
        if let CandidateRoute::Direct { ports, .. } = &mut candidates[0].path {
            ports.insert(name.clone(), app.address.port());
        }
        let ConfigItem::Outbound(mut item) = outbound(candidates) else { panic!("an import") };
        (item.import.ports[0].name, item.import.ports[0].app_protocol) =
            (name, app_protocol.map(str::to_owned));
        mesh.chain.client.apply(vec![ConfigItem::Outbound(item)]);
        app.exchange(&mut mesh.connect().await, GET, OK).await;
        let report = mesh.chain.client.context.metrics.undeclared_http.take_report();
        assert_eq!(report.map(|report| report.ports[0].port), is_reported.then_some(80));
    }
}
