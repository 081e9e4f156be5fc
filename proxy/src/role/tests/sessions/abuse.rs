//! Callers that violate HTTP/2 or exceed their limits. They lose their session, and no other caller is affected.

use super::*;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Opens a session on which the test writes raw HTTP/2 frames and never responds.
async fn raw(chain: &ProxyChain) -> ClientStream {
    let mut stream = dial_with_alpn(chain, chain.server.sidecar().await, &[tls::ALPN_SESSION]).await.unwrap();
    stream.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()).await.unwrap();
    stream.flush().await.unwrap();
    stream
}

/// Waits until the called proxy has closed the session.
async fn assert_session_ends(stream: &mut ClientStream, what: &str) {
    let mut nowhere = tokio::io::sink();
    // Ignore a read error: the proxy may end the session with a reset instead of a close.
    let ended = timeout(WAIT_TIMEOUT, tokio::io::copy(stream, &mut nowhere)).await;
    assert!(ended.is_ok(), "the session goes on after {what}");
}

#[tokio::test]
async fn header_flood_and_window_abuse_end_only_their_session() {
    let chain = chain(echo_at_end().await).await;
    assert_round_trip(chain.entry).await;
    let begun = frame(HEADERS, 0, 1, &[0x82]);
    let more = |bytes: u32| frame(WINDOW_UPDATE, 0, 0, &bytes.to_be_bytes());
    for (what, frames) in [
        ("empty headers without end", [begun.clone(), frame(CONTINUATION, 0, 1, &[]).repeat(2_000)].concat()),
        (
            "large headers without end",
            [begun, frame(CONTINUATION, 0, 1, &[0x90; 1_000]).repeat(200)].concat(),
        ),
        ("a window that overflows", more(0x7fff_ffff)),
        ("a window that grows by nothing", more(0)),
        ("windows larger than any", frame(SETTINGS, 0, 0, &[0, 4, 0xff, 0xff, 0xff, 0xff])),
        ("data for no stream", frame(DATA, 0, 1, b"early")),
    ] {
        let mut stream = raw(&chain).await;
        // Ignore a write error: the proxy may end the session before all frames are written.
        let _ = stream.write_all(&frames).await.and(stream.flush().await);
        assert_session_ends(&mut stream, what).await;
        assert_round_trip(chain.entry).await;
    }
    assert_eq!(outbound_session_counts(&chain.client).0, 1, "the other caller has kept its session");
}

#[tokio::test]
async fn a_caller_that_goes_on_after_many_refusals_loses_its_session() {
    let chain = chain(greeting_app("hello").await).await;
    let session = session(&chain).await;
    let refused = async {
        while let Ok((answer, _)) = session.clone().send_request(request("websocket"), false)
            && answer.await.is_ok()
        {}
    };
    timeout(WAIT_TIMEOUT, refused).await.expect("the session takes no more");
    assert_eq!(read_response(chain.entry).await.as_deref(), Ok("hello"));
}

#[tokio::test]
async fn idle_session_ends_although_caller_never_acknowledges_goaway() {
    let chain = chain(greeting_app("hello").await).await;
    let mut stream = raw(&chain).await;
    let sessions = &chain.server.context.metrics.sessions;
    eventually("it begins", || sessions.open(TrafficDirection::Inbound).0 == 1).await;
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(130)).await;
    tokio::time::resume();
    assert_session_ends(&mut stream, "two minutes without a stream").await;
}

#[tokio::test]
async fn connections_beyond_callers_stream_limit_get_a_session_each() {
    let chain = chain(echo_at_end().await).await;
    assert_round_trip(chain.entry).await;
    let guest = chain
        .server
        .context
        .memory_budget
        .admit_session(&Arc::from("spiffe://east.test/ns/shop/sa/web"))
        .unwrap();
    eventually("the first stream ends", || {
        chain.server.context.metrics.sessions.open(TrafficDirection::Inbound).1 == 0
    })
    .await;
    let _all: Vec<_> = std::iter::from_fn(|| guest.stream()).collect();
    for _ in 0..3 {
        assert_round_trip(chain.entry).await;
    }
    assert_eq!(chain.gateway.connections("gateway", 4).await.len(), 4);
}

#[tokio::test]
async fn a_root_that_is_replaced_during_a_handshake_opens_no_further_stream() {
    let mut chain = chain(greeting_app("hello").await).await;
    let (between, at) = listener().await;
    let to = chain.server.sidecar().await;
    let (answered, replaced) = (CancellationToken::new(), CancellationToken::new());
    let (has_answered, is_replaced) = (answered.clone(), replaced.clone());
    tokio::spawn(async move {
        let (mut near, _) = between.accept().await.unwrap();
        let mut far = TcpStream::connect(to).await.unwrap();
        let mut piece = [0u8; 8192];
        let hello = near.read(&mut piece).await.unwrap();
        far.write_all(&piece[..hello]).await.unwrap();
        let answer = far.read(&mut piece).await.unwrap();
        near.write_all(&piece[..answer]).await.unwrap();
        // Forward the rest of the server's handshake messages, but hold back the caller's certificate until the root is
        // replaced.
        let (mut from_far, mut to_far) = far.into_split();
        let (mut from_near, mut to_near) = near.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_far, &mut to_near).await });
        has_answered.cancel();
        is_replaced.cancelled().await;
        tokio::io::copy(&mut from_near, &mut to_far).await
    });
    let stream = dial_with_alpn(&chain, at, &[tls::ALPN_SESSION]).await.unwrap();
    answered.cancelled().await;
    chain.server.apply(vec![ConfigItem::Peer(TestCluster::new("east").peer(false))]);
    replaced.cancel();
    let (mut session, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let (first, _first) = session.send_request(request(TUNNEL_PROTOCOL), false).unwrap();
    assert_eq!(first.await.unwrap().status(), StatusCode::OK);
    let (second, _second) = session.send_request(request(TUNNEL_PROTOCOL), false).unwrap();
    assert_eq!(second.await.unwrap_err().reason(), Some(h2::Reason::REFUSED_STREAM));
}
