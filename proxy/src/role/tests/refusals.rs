use super::*;
use crate::telemetry::reject_reason::RejectReason;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Sends raw bytes as an unauthenticated peer, and returns the alert that came back.
async fn raw(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    let mut got = Vec::new();
    // Ignore a read error: the proxy may reset the connection after its TLS alert.
    let _ = tokio::time::timeout(WAIT_TIMEOUT, stream.read_to_end(&mut got)).await.unwrap();
    got
}

#[tokio::test]
async fn garbage_and_unknown_names_get_an_alert() {
    let chain = ProxyChain::to(closed_address()).await;
    let alert = |code: u8| vec![21, 3, 3, 0, 2, 2, code];
    assert_eq!(raw(chain.gateway_address, b"GET / HTTP/1.1\r\n\r\n").await, alert(50));
    let sidecar = chain.server.sidecar().await;
    assert_eq!(raw(sidecar, b"\x16\x03\x01\x00\x00").await, alert(50));
    let metrics = chain.gateway.context.metrics.text();
    assert!(metrics.contains("turned_away_total{reason=\"not_a_client_hello\"} 1"), "{metrics}");
}

#[tokio::test]
async fn an_unknown_service_is_refused_by_the_gateway() {
    let mut chain = ProxyChain::to(greeting_app("x").await).await;
    chain.gateway.change(Vec::new(), vec![ConfigKey::Inbound(service())]);
    assert!(read_response(chain.entry).await.is_err());
    let out = &chain.client.connections("outbound", 1).await[0];
    assert_eq!(out["result"], "refused");
    assert!(out["reason"].as_str().unwrap().contains("does not serve this service"), "{out}");
    let through = &chain.gateway.connections("gateway", 1).await[0];
    assert_eq!(through["reason"], "shop/cart is not exported here");
}

#[tokio::test]
async fn gateway_routes_only_to_exports_also_with_fragmented_client_hello() {
    let chain = ProxyChain::to(greeting_app("x").await).await;
    let answer = async |name: &str| {
        let hello = crate::tls::client_hello::tests::real(name);
        // Split one TLS message into several records, and the records into several TCP segments.
        let record = |part: &[u8]| [&[22, 3, 1, 0, u8::try_from(part.len()).unwrap()][..], part].concat();
        let records: Vec<u8> = hello[5..].chunks(50).flat_map(record).collect();
        let mut stream = TcpStream::connect(chain.gateway_address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        for segment in records.chunks(9) {
            stream.write_all(segment).await.unwrap();
            tokio::task::yield_now().await;
        }
        let mut first = [0u8; 7];
        stream.read_exact(&mut first).await.unwrap();
        first
    };
    assert_eq!(answer("p80.cart.shop.svc.clusterset.local").await[0], 22, "a handshake");
    for name in [
        "p80.stock.shop.svc.clusterset.local",
        "p8080.cart.shop.svc.clusterset.local",
        "p15443.sealane-gateway.sealane-system.svc.clusterset.local",
        "probe.east.sealane.internal",
        "cart.shop.svc.cluster.local",
    ] {
        assert_eq!(
            answer(name).await,
            crate::tls::client_hello::TlsAlert::UnrecognizedName.record(),
            "{name}"
        );
    }
}

#[tokio::test]
async fn unexported_service_is_refused_by_sidecar_and_open_connections_stay() {
    let (listener, app) = listener().await;
    let mut chain = ProxyChain::to(app).await;
    let mut open = TcpStream::connect(chain.entry).await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    chain.server.change(Vec::new(), vec![ConfigKey::Inbound(service())]);
    assert!(read_response(chain.entry).await.is_err());
    server.write_all(b"still").await.unwrap();
    drop(server);
    let mut received = String::new();
    open.read_to_string(&mut received).await.unwrap();
    assert_eq!(received, "still");
}

#[tokio::test]
async fn non_importing_cluster_is_denied_with_a_reason() {
    let app = greeting_app("secret").await;
    let mut chain = ProxyChain::to(app).await;
    chain.server.apply(vec![inbound(vec![target(ENDPOINT, None, app)], &["west"])]);
    assert!(read_response(chain.entry).await.is_err());
    let incoming = &chain.server.connections("inbound", 1).await[0];
    assert_eq!(incoming["result"], "refused", "{incoming}");
    assert_eq!(incoming["bytes_sent"], 0);
    let out = &chain.client.connections("outbound", 1).await[0];
    assert_eq!(out["result"], "refused");
    assert!(out["reason"].as_str().unwrap().contains("this caller is not authorized"), "{out}");
}

#[tokio::test]
async fn data_is_replayed_to_next_candidate_after_certificate_rejection() {
    let app = echo_at_end().await;
    let mut chain = ProxyChain::to(app).await;
    let mut refusing = TestProxy::new(&chain.west, "ns/shop/sa/cart");
    refusing.apply(vec![ConfigItem::Peer(chain.west.peer(true)), ConfigItem::Peer(chain.east.peer(false))]);
    refusing.apply(vec![inbound(vec![target(OTHER_ENDPOINT, None, app)], &["west"])]);
    let id = chain.west.id("ns/shop/sa/cart");
    let refuses = direct("west", Tier::Local, OTHER_ENDPOINT, refusing.sidecar().await, Some(id.clone()));
    let serves = by_gateway("west", Tier::Remote, chain.gateway_address, &[id]);
    chain.client.apply(vec![outbound(vec![refuses, serves])]);
    assert_round_trip(chain.entry).await;
    assert_eq!(refusing.connections("inbound", 1).await[0]["result"], "refused");
    assert_eq!(chain.client.context.metrics.ejections.get(), 1, "it counts against the first");
}

#[tokio::test]
async fn own_expired_certificate_ejects_no_endpoint() {
    let chain = ProxyChain::to(greeting_app("secret").await).await;
    chain.client.expire(&chain.east, "ns/shop/sa/web");
    for _ in 0..3 {
        assert!(read_response(chain.entry).await.is_err());
    }
    let out = &chain.client.connections("outbound", 1).await[0];
    assert!(out["reason"].as_str().unwrap().starts_with("this proxy's own certificate expired at "), "{out}");
    assert_eq!(chain.client.context.metrics.ejections.get(), 0);
}

/// An application that counts its connections and greets on each.
async fn counting_app() -> (SocketAddr, Arc<AtomicUsize>) {
    let (listener, app) = listener().await;
    let counted = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&counted);
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            counter.fetch_add(1, Ordering::Relaxed);
            let _ = stream.write_all(b"hello").await;
        }
    });
    (app, counted)
}

#[tokio::test]
async fn preauth_limit_bounds_concurrent_unauthenticated_peers_and_serves_others() {
    let (app, counted) = counting_app().await;
    let chain = ProxyChain::to(app).await;
    let sidecar = chain.server.sidecar().await;
    let hello = crate::tls::client_hello::tests::real("p80.cart.shop.svc.clusterset.local");
    let mut silent = Vec::new();
    for _ in 0..20 {
        let mut stream = TcpStream::connect(sidecar).await.unwrap();
        stream.write_all(&hello).await.unwrap();
        stream.read_exact(&mut [0u8; 5]).await.expect("the proxy answers each");
        silent.push(stream);
    }
    assert_eq!(counted.load(Ordering::Relaxed), 3);
    assert_eq!(read_response(chain.entry).await.as_deref(), Ok("hello"), "an authenticated caller is served");
    assert_eq!(counted.load(Ordering::Relaxed), 4);
}

#[tokio::test]
async fn preauth_limit_bounds_app_connections_of_denied_callers() {
    let (app, counted) = counting_app().await;
    let mut chain = ProxyChain::to(app).await;
    let admitting = |importers: &[&str]| vec![inbound(vec![target(ENDPOINT, None, app)], importers)];
    chain.server.apply(admitting(&["west"]));
    for _ in 0..12 {
        assert!(read_response(chain.entry).await.is_err());
    }
    assert_eq!(counted.load(Ordering::Relaxed), 3, "and a database would have blocked the proxy");
    chain.server.apply(admitting(&["east", "west"]));
    assert_eq!(read_response(chain.entry).await.as_deref(), Ok("hello"));
    assert_eq!(read_response(chain.entry).await.as_deref(), Ok("hello"));
}

#[tokio::test]
async fn an_identity_outside_the_set_is_refused_by_the_caller() {
    let mut chain = ProxyChain::to(greeting_app("impostor").await).await;
    let other = chain.west.id("ns/shop/sa/other");
    let via = by_gateway("west", Tier::Remote, chain.gateway_address, &[other]);
    chain.client.apply(vec![outbound(vec![via])]);
    assert!(read_response(chain.entry).await.is_err());
    let out = &chain.client.connections("outbound", 1).await[0];
    assert!(out["reason"].as_str().unwrap().contains("which is not accepted here"), "{out}");
}

#[tokio::test]
async fn a_test_call_reports_why_it_failed() {
    use crate::outbound::test_call::{TestCallRequest, call};
    use sealane_proto::summary::v1::TestCallFailureReason;
    let reason = async |chain: &ProxyChain| {
        let request = TestCallRequest {
            service: service(),
            port: None,
            cluster: None,
            http_path: Some("/".to_owned()),
        };
        call(&chain.client.context, &request).await.failure_reason()
    };
    let (listener, app) = listener().await;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            // A refused caller resets its connection.
            drop(stream.write_all(b"HTTP/1.1 429 Too Many Requests\r\n\r\n").await);
            tokio::spawn(async move { stream.read_to_end(&mut Vec::new()).await });
        }
    });
    assert_eq!(reason(&ProxyChain::to(app).await).await, TestCallFailureReason::RateLimited);
    assert_eq!(reason(&ProxyChain::to(closed_address()).await).await, TestCallFailureReason::Other);

    let mut chain = ProxyChain::to(app).await;
    chain.server.apply(vec![inbound(vec![target(ENDPOINT, None, app)], &["west"])]);
    assert_eq!(reason(&chain).await, TestCallFailureReason::CallerDenied);

    let mut chain = ProxyChain::to(app).await;
    let via = by_gateway("west", Tier::Remote, chain.gateway_address, &[chain.west.id("ns/shop/sa/other")]);
    chain.client.apply(vec![outbound(vec![via])]);
    assert_eq!(reason(&chain).await, TestCallFailureReason::WrongPeerIdentity);
}

#[tokio::test]
async fn identity_signed_by_another_ca_is_refused() {
    // Configure the caller with another CA's root for west's trust domain, so that the real server's certificate is not
    // trusted.
    let mut chain = ProxyChain::to(greeting_app("impostor").await).await;
    let impostor = TestCluster::new("west");
    chain.client.apply(vec![ConfigItem::Peer(impostor.peer(false))]);
    assert!(read_response(chain.entry).await.is_err());
    let out = &chain.client.connections("outbound", 1).await[0];
    assert!(out["reason"].as_str().unwrap().contains("not signed by a root that is trusted here"), "{out}");
}

#[tokio::test]
async fn a_removed_cluster_has_its_connections_ended_on_both_sides() {
    let (listener, app) = listener().await;
    for removed_at_server in [true, false] {
        let mut chain = ProxyChain::to(app).await;
        let mut client = TcpStream::connect(chain.entry).await.unwrap();
        client.write_all(b"x").await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        server.read_exact(&mut [0u8; 1]).await.unwrap();
        if removed_at_server {
            chain.server.change(Vec::new(), vec![ConfigKey::Peer(name("east"))]);
        } else {
            chain.client.change(Vec::new(), vec![ConfigKey::Peer(name("west"))]);
        }
        let mut byte = [0u8; 1];
        let ended =
            async { (client.read(&mut byte).await.is_err(), server.read(&mut [0u8; 1]).await.is_err()) };
        let ended = tokio::time::timeout(WAIT_TIMEOUT, ended).await.unwrap();
        assert_eq!(ended, (true, true), "removed at server: {removed_at_server}");
    }
}

#[tokio::test]
async fn slow_handshakes_are_evicted_and_cost_little() {
    let chain = ProxyChain::to(greeting_app("served").await).await;
    let limits =
        ListenerLimits { max_handshakes: 8, eviction_grace: Duration::ZERO, ..ListenerLimits::default() };
    let gateway_addr = chain.gateway.gateway(limits).await;
    let mut slow = Vec::new();
    for _ in 0..50 {
        let mut stream = TcpStream::connect(gateway_addr).await.unwrap();
        stream.write_all(&[22, 3, 1]).await.unwrap();
        slow.push(stream);
    }
    let mut client = chain.client;
    let accepted = [chain.west.id("ns/shop/sa/cart")];
    client.apply(vec![outbound(vec![by_gateway("west", Tier::Remote, gateway_addr, &accepted)])]);
    assert_eq!(read_response(chain.entry).await.as_deref(), Ok("served"), "a prompt client gets through");
    let metrics = chain.gateway.context.metrics.text();
    let evicted =
        metrics.lines().find_map(|l| l.strip_prefix("sealane_proxy_turned_away_total{reason=\"evicted\"} "));
    assert!(evicted.unwrap().parse::<u32>().unwrap() >= 42, "{metrics}");
}

#[tokio::test]
async fn unauthenticated_client_hellos_do_not_fill_gateway() {
    let chain = ProxyChain::to(greeting_app("served").await).await;
    let gateway_addr = chain
        .gateway
        .gateway(ListenerLimits {
            max_handshakes: 8,
            eviction_grace: Duration::ZERO,
            ..ListenerLimits::default()
        })
        .await;
    let hello = crate::tls::client_hello::tests::real("p80.cart.shop.svc.clusterset.local");
    let mut slow = Vec::new();
    for _ in 0..20 {
        let mut stream = TcpStream::connect(gateway_addr).await.unwrap();
        stream.write_all(&hello).await.unwrap();
        stream.read_exact(&mut [0u8; 5]).await.expect("the inbound proxy answers");
        slow.push(stream);
    }
    let ended = chain.gateway.connections("gateway", 12).await;
    assert!(
        ended.iter().all(|c| c["reason"].as_str().unwrap().contains("too many connections")),
        "{ended:#?}"
    );
    let mut client = chain.client;
    let accepted = [chain.west.id("ns/shop/sa/cart")];
    client.apply(vec![outbound(vec![by_gateway("west", Tier::Remote, gateway_addr, &accepted)])]);
    assert_eq!(read_response(chain.entry).await.as_deref(), Ok("served"), "a prompt client gets through");
}

#[tokio::test]
async fn stalled_partial_record_holds_no_gateway_slot() {
    let chain = ProxyChain::to(greeting_app("secret").await).await;
    let hello = crate::tls::client_hello::tests::real("p80.cart.shop.svc.clusterset.local");
    // After the ClientHello, one client sends only part of a plausible TLS record, and another a complete but invalid one.
    let half = [&[23u8, 3, 3, 0x10, 0][..], &[7; 200]].concat();
    let wrong = [&[23u8, 3, 3, 0, 200][..], &[7; 200]].concat();
    let mut silent = Vec::new();
    for more in [half, wrong] {
        let mut stream = TcpStream::connect(chain.gateway_address).await.unwrap();
        stream.write_all(&hello).await.unwrap();
        stream.read_exact(&mut [0u8; 5]).await.expect("the inbound proxy answers");
        stream.write_all(&more).await.unwrap();
        silent.push(stream);
    }
    let is_free = || chain.gateway.context.metrics.active(TrafficDirection::Gateway).get() == 0;
    assert!(advance_until(Duration::from_secs(8), is_free).await, "the gateway is free of them");
    drop(silent);
}

#[tokio::test(start_paused = true)]
async fn client_hello_times_out_after_five_seconds() {
    let (listener, address) = listener().await;
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(&[22, 3, 1]).await.unwrap();
    let (mut stream, _) = listener.accept().await.unwrap();
    let began = tokio::time::Instant::now();
    let refused = crate::tls::read_hello::hello(&mut stream).await.unwrap_err();
    assert_eq!(
        (RejectReason::from(&refused).label(), began.elapsed().as_secs()),
        ("client_hello_timeout", 5)
    );
}

#[tokio::test]
async fn unimported_service_is_refused_with_a_reason() {
    let chain = ProxyChain::to(closed_address()).await;
    let mut client = chain.client;
    client.change(Vec::new(), vec![ConfigKey::Outbound(service())]);
    assert!(read_response(chain.entry).await.is_err());
    let out = &client.connections("outbound", 1).await[0];
    assert_eq!(out["reason"], "port 80 of shop/cart is not imported here");
}

#[tokio::test]
async fn every_candidate_is_named_when_none_answers() {
    let chain = ProxyChain::to(closed_address()).await;
    let mut client = chain.client;
    let id = chain.west.id("ns/shop/sa/cart");
    client.apply(vec![outbound(vec![
        direct("west", Tier::Remote, ENDPOINT, closed_address(), Some(id)),
        direct("edge", Tier::Remote, OTHER_ENDPOINT, closed_address(), None),
    ])]);
    assert!(read_response(chain.entry).await.is_err());
    let reason = client.connections("outbound", 1).await[0]["reason"].as_str().unwrap().to_owned();
    assert!(
        reason.starts_with(
            "edge direct e-bbbbbbbbbbbbb: its cluster is not among the trusted peers; west direct"
        )
    );
    assert!(reason.contains("cannot connect to 127.0.0.1"), "{reason}");
}

#[tokio::test]
async fn silent_connection_uses_little_memory() {
    let (_listener, address) = listener().await;
    let (context, limiter) = (context(Vec::new()), ConnectionLimiter::new(ListenerLimits::default()));
    let open = || TcpStream::connect(address);
    let (one, other) = (open().await.unwrap(), open().await.unwrap());
    let sidecar = sidecar::handle_connection(Arc::clone(&context), Arc::clone(&limiter), one, address);
    let gateway = gateway::handle_connection(context, limiter, other, address);
    let sizes = (size_of_val(&sidecar), size_of_val(&gateway));
    assert!(
        sizes.0 <= 2048 && sizes.1 <= 2048,
        "bytes of a connection at a sidecar and a gateway: {sizes:?}"
    );
}
