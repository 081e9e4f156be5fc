//! Migration of bulk transfers from their session to a dedicated connection.

use super::*;
use crate::session::migration::ticket::Ticket;
use crate::session::migration::{GO, READY, UNKNOWN};

const MIB: usize = 1024 * 1024;

fn random(size: usize) -> Vec<u8> {
    let mut bytes = vec![0u8; size];
    rand::Rng::fill(&mut rand::rng(), &mut bytes[..]);
    bytes
}

/// The number of migrated transfers, as counted by the caller and by the called side.
fn moved(chain: &Chain) -> [u64; 2] {
    let count = |proxy: &Proxy, direction| proxy.context.metrics.sessions.all_moved(direction);
    [count(&chain.client, Direction::Outbound), count(&chain.server, Direction::Inbound)]
}

/// Waits until both ends have migrated the transfer.
async fn has_moved(chain: &Chain) {
    eventually("the transfer moves", || moved(chain) == [1, 1]).await;
}

/// Both ends of a connection through the proxies.
async fn connected(chain: &Chain, listener: &TcpListener) -> (TcpStream, TcpStream) {
    let mut client = TcpStream::connect(chain.entry).await.unwrap();
    client.write_all(b"x").await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    server.read_exact(&mut [0u8; 1]).await.unwrap();
    (client, server)
}

/// Sends all bytes and reads them at the other end, without closing.
async fn carry(from: &mut TcpStream, to: &mut TcpStream, bytes: &[u8]) {
    let mut heard = vec![0u8; bytes.len()];
    let (said, read) = tokio::join!(from.write_all(bytes), to.read_exact(&mut heard));
    said.unwrap();
    read.unwrap();
    assert!(heard == bytes);
}

async fn ends(from: &mut TcpStream, to: &mut TcpStream) {
    from.shutdown().await.unwrap();
    assert_eq!(to.read(&mut [0u8; 1]).await.unwrap(), 0);
}

#[tokio::test]
async fn a_bulk_transfer_in_either_direction_leaves_its_session_and_arrives_whole() {
    for is_download in [true, false] {
        let (listener, app) = listener().await;
        let chain = chain(app).await;
        let (mut client, mut server) = connected(&chain, &listener).await;
        let (from, to) = if is_download { (&mut server, &mut client) } else { (&mut client, &mut server) };
        carry(from, to, &random(3 * MIB)).await;
        has_moved(&chain).await;
        carry(from, to, &random(3 * MIB)).await;
        carry(to, from, b"and back").await;
        carry(from, to, b"and on").await;
        eventually("the session is free", || calling(&chain.client).1 == 0).await;
        ends(from, to).await;
        carry(to, from, &random(MIB)).await;
        ends(to, from).await;
        let ended = &chain.client.connections("outbound", 1).await[0];
        assert_eq!(ended["result"], "closed", "{ended}");
        let sum = ended["bytes_sent"].as_u64().unwrap() + ended["bytes_received"].as_u64().unwrap();
        let few = "x".len() + "and back".len() + "and on".len();
        assert_eq!(sum, (7 * MIB + few) as u64, "one connection on record has all");
    }
}

#[tokio::test]
async fn a_direction_that_had_ended_stays_ended() {
    for is_download in [true, false] {
        let (listener, app) = listener().await;
        let chain = chain(app).await;
        let (mut client, mut server) = connected(&chain, &listener).await;
        let (from, to) = if is_download { (&mut server, &mut client) } else { (&mut client, &mut server) };
        ends(to, from).await;
        carry(from, to, &random(3 * MIB)).await;
        has_moved(&chain).await;
        carry(from, to, &random(3 * MIB)).await;
        ends(from, to).await;
        assert_eq!(chain.client.connections("outbound", 1).await[0]["result"], "closed");
        assert_eq!(chain.server.connections("inbound", 1).await[0]["result"], "closed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_directions_at_once_arrive_whole_whenever_they_move() {
    let (listener, app) = listener().await;
    let chain = chain(app).await;
    let both_ways = async |up: usize, down: usize| {
        let (up, down) = (random(up * MIB + 77), random(down * MIB + 777));
        let client = tokio::spawn(exchange(TcpStream::connect(chain.entry).await.unwrap(), up.clone()));
        let (server, _) = listener.accept().await.unwrap();
        assert!(exchange(server, down.clone()).await == up);
        assert!(client.await.unwrap() == down);
    };
    for (up, down) in [(24, 24), (2, 24), (24, 2), (1, 1), (0, 16), (16, 0)] {
        both_ways(up, down).await;
    }
    // However busy the machine is, some transfers migrate while they run.
    while moved(&chain)[0] == 0 {
        both_ways(24, 24).await;
    }
}

#[tokio::test]
async fn a_moved_transfer_that_nobody_reads_keeps_no_others_out_of_its_session() {
    let (listener, app) = listener().await;
    let chain = chain(app).await;
    let (mut client, mut server) = connected(&chain, &listener).await;
    carry(&mut server, &mut client, &random(2 * MIB)).await;
    let talking = tokio::spawn(async move {
        let more = random(MIB);
        while server.write_all(&more).await.is_ok() {}
    });
    has_moved(&chain).await;
    let is_open = || on_shelf(&chain)[0]["has_bulk"] == false;
    eventually("the session takes new streams", is_open).await;
    let _other = connected(&chain, &listener).await;
    assert_eq!(calling(&chain.client).0, 1);
    drop(client);
    timeout(PATIENCE, talking).await.expect("the server hears that nobody reads").unwrap();
}

/// The fault injected into connections whose SNI names an endpoint.
#[derive(Clone)]
enum Fate {
    /// They are refused as unknown.
    Refused,
    /// They are closed at the first response of the endpoint's proxy.
    Lost,
    /// They are closed when the token is cancelled.
    Cut(CancellationToken),
}

/// Puts a faulty relay between the caller's proxy and the gateway.
async fn by_way_of(chain: &mut Chain, fate: Fate) {
    let (listener, address) = listener().await;
    let to = chain.gateway_address;
    tokio::spawn(async move {
        loop {
            let (mut near, _) = listener.accept().await.unwrap();
            let fate = fate.clone();
            tokio::spawn(async move {
                let hello = tls::read_hello::hello(&mut near).await.unwrap();
                let is_continued = hello.asks.offers(tls::ALPN_CONTINUE);
                if is_continued && matches!(fate, Fate::Refused) {
                    return tls::read_hello::refuse(near, Alert::UnrecognizedName).await;
                }
                let mut far = TcpStream::connect(to).await.unwrap();
                far.write_all(hello.bytes.rest()).await.unwrap();
                if is_continued && matches!(fate, Fate::Lost) {
                    far.readable().await.unwrap();
                    return;
                }
                let word = async {
                    match fate {
                        Fate::Cut(word) if is_continued => word.cancelled().await,
                        _ => std::future::pending().await,
                    }
                };
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
                    () = word => {}
                }
            });
        }
    });
    let identities = [chain.west.id("ns/shop/sa/cart")];
    chain.client.tell(vec![outbound(vec![by_gateway("west", Tier::Remote, address, &identities)])]);
}

#[tokio::test]
async fn a_transfer_that_can_not_move_stays_and_arrives_whole() {
    for fate in [Fate::Refused, Fate::Lost] {
        let (listener, app) = listener().await;
        let mut chain = chain(app).await;
        by_way_of(&mut chain, fate).await;
        let (mut client, mut server) = connected(&chain, &listener).await;
        for _ in 0..4 {
            carry(&mut server, &mut client, &random(2 * MIB)).await;
            carry(&mut client, &mut server, &random(2 * MIB)).await;
        }
        assert_eq!((moved(&chain), calling(&chain.client)), ([0, 0], (1, 1)));
        let _other = connected(&chain, &listener).await;
        assert_eq!(calling(&chain.client), (2, 2), "others do not go by its session");
        assert_eq!(on_shelf(&chain).len(), 1, "on a slow link neither");
        ends(&mut server, &mut client).await;
        ends(&mut client, &mut server).await;
        assert_eq!(chain.client.connections("outbound", 1).await[0]["result"], "closed");
        assert_eq!(chain.client.context.metrics.ejections.get(), 0, "nobody is to blame");
    }
}

#[tokio::test]
async fn a_transfer_whose_own_connection_breaks_is_broken_for_both_applications() {
    let (listener, app) = listener().await;
    let mut chain = chain(app).await;
    let word = CancellationToken::new();
    by_way_of(&mut chain, Fate::Cut(word.clone())).await;
    let (mut client, mut server) = connected(&chain, &listener).await;
    carry(&mut server, &mut client, &random(3 * MIB)).await;
    has_moved(&chain).await;
    carry(&mut server, &mut client, &random(3 * MIB)).await;
    carry(&mut client, &mut server, b"x").await;
    word.cancel();
    for end in [&mut client, &mut server] {
        let broken = timeout(PATIENCE, end.read(&mut [0u8; 1])).await.expect("it is known");
        assert_eq!(broken.unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
}

#[tokio::test]
async fn a_moved_transfer_ends_with_the_right_to_call() {
    let (listener, app) = listener().await;
    let chain = chain(app).await;
    let (mut client, mut server) = connected(&chain, &listener).await;
    carry(&mut server, &mut client, &random(3 * MIB)).await;
    has_moved(&chain).await;
    carry(&mut server, &mut client, &random(MIB)).await;
    let open = chain.server.context.connections.open();
    assert_eq!(open.len(), 1, "the connection by which it goes on is not another one");
    open[0].revoked.tell(crate::telemetry::connections::REVOKED);
    let broken = timeout(PATIENCE, client.read(&mut [0u8; 1])).await.expect("it is known");
    assert_eq!(broken.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

/// Sends a migration token to the called proxy under this identity. Returns the connection and the response.
async fn says_token(chain: &Chain, at: SocketAddr, own: &Identity, token: u128) -> (ClientStream, u8) {
    let accepted = BTreeSet::from([chain.west.id("ns/shop/sa/cart")]);
    let config = tls::client::config(own, chain.west.ca.bundle(), accepted, Answerer::Anyone);
    let name = format!("{ENDPOINT}.p80.cart.shop.svc.clusterset.local");
    let name = tls_name(&ServerName::parse(&name).unwrap()).unwrap();
    let config = tls::client::continuing(&config);
    let (mut stream, ..) =
        tls::client::dial(&gateway_address(at), &name, &config, None, false).await.unwrap();
    stream.write_u128(token).await.unwrap();
    stream.flush().await.unwrap();
    let answer = stream.read_u8().await.unwrap();
    (stream, answer)
}

#[tokio::test]
async fn a_token_is_for_its_caller_and_for_one_time() {
    let (listener, app) = listener().await;
    let chain = chain(app).await;
    let mut session = session(&chain).await;
    let (answer, mut send) = session.send_request(request(TUNNEL), false).unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    let mut answer = answer.await.unwrap();
    let Ticket { endpoint, token } = Ticket::read(answer.headers()).unwrap();
    assert_eq!(endpoint.as_str(), ENDPOINT);

    let at = chain.server.sidecar().await;
    let own = &chain.client.context.identity;
    let other = chain.east.ca.identity("ns/shop/sa/other");
    assert_eq!(says_token(&chain, at, own, token ^ 1).await.1, UNKNOWN);
    assert_eq!(says_token(&chain, at, &other, token).await.1, UNKNOWN);
    let (mut stream, ready) = says_token(&chain, at, own, token).await;
    assert_eq!(ready, READY);
    assert_eq!(says_token(&chain, at, own, token).await.1, UNKNOWN, "it was used");
    assert!(timeout(Duration::ZERO, listener.accept()).await.is_err(), "no application is dialled for them");

    // Continue as a real caller does, with the first data right behind the confirmation.
    send.send_data(Bytes::from_static(b"by the stream, "), false).unwrap();
    let mut trailers = http::HeaderMap::new();
    trailers.insert("sealane-continued", http::HeaderValue::from_static("1"));
    send.send_trailers(trailers).unwrap();
    stream.write_all(&[&[GO][..], b"and by its own"].concat()).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut heard = String::new();
    server.read_to_string(&mut heard).await.unwrap();
    assert_eq!(heard, "by the stream, and by its own");
    server.write_all(b"heard").await.unwrap();
    drop(server);
    let mut back = String::new();
    stream.read_to_string(&mut back).await.unwrap();
    assert_eq!(back, "heard");
    assert!(answer.body_mut().data().await.is_none(), "nothing went by the stream");
    let trailers = answer.body_mut().trailers().await.unwrap().unwrap();
    assert!(trailers.contains_key("sealane-continued"));
}
