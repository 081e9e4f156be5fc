//! The gateway role: routes connections from other networks into the cluster by SNI, without decrypting.
//!
//! TLS 1.3 hides the client's certificate, so the gateway cannot identify the caller. It therefore routes only to its own
//! cluster's exports: to an endpoint's inbound proxy, which authorizes the caller. For an endpoint without a proxy the
//! gateway terminates TLS under the gateway identity, unless the caller accepts only proxies. It never forwards to another
//! gateway or cluster, or unauthenticated bytes to an application.
//!
//! A caller that pools sessions requests a numbered slot, so that its sessions go to different endpoints.
//!
//! An inbound proxy whose application does not answer, or whose certificate has expired, sends the alert `internal_error`.
//! That counts as a failure of its endpoint, and the same ClientHello is retried on the next one. So is one that gets no
//! response.

pub(crate) mod gateway_port;
pub(crate) mod port_listeners;

use crate::balance::picker::{self, pick_place};
use crate::balance::{Standing, reprobe};
use crate::config::snapshot::{Inbound, Place, Snapshot};
use crate::context::Context;
use crate::inbound::connect_retry::{
    AttemptError, Fallback, Load, StopReason, Tries, Unserved, more_from_caller,
};
use crate::inbound::route::{Lost, Probes, Routed, route};
use crate::inbound::{self, Arrived};
use crate::io::linger::reset_on_drop;
use crate::io::poll_on_wake::until;
use crate::io::splice;
use crate::io::tcp_stream::Lent;
use crate::listen::conn_limit::{Gate, Pass};
use crate::listen::{accept, proxy_protocol};
use crate::role::sidecar::turned_back;
use crate::session::slots;
use crate::telemetry::connection_stats::End;
use crate::telemetry::metrics::{Direction, Route, Verdict};
use crate::timeouts::{SIDECAR_HEDGE_DELAY, SIDECAR_TIMEOUT};
use crate::tls;
use crate::tls::client_hello::Alert;
use crate::tls::expected_peer::Answerer;
use crate::tls::read_hello::refuse;
use sealane_core::net::sni::Slot;
use sealane_runtime::monotonic_clock::now_ms;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// How long a probing peer may take to close.
const PROBE_CLOSE: Duration = Duration::from_secs(2);

/// Serves the east-west port until the proxy drains.
pub(crate) async fn serve(context: Arc<Context>, gate: Arc<Gate>, listener: TcpListener) {
    accept(listener, context.drain.began(), |stream, from| {
        let (shared, gate) = (Arc::clone(&context), Arc::clone(&gate));
        match gate.is_balancer(from.ip()) {
            true => context.drain.serve(announced(shared, gate, stream, from)),
            false => context.drain.serve(connection(shared, gate, stream, from)),
        }
    })
    .await;
}

/// Reads a load balancer's PROXY protocol header, then handles the connection like any other.
async fn announced(context: Arc<Context>, gate: Arc<Gate>, stream: TcpStream, from: SocketAddr) {
    if let Some((stream, from)) = proxy_protocol::client(&context, &gate, stream, from).await {
        connection(context, gate, stream, from).await;
    }
}

/// Handles a connection: limits, ClientHello, route, endpoint, relay.
pub(crate) async fn connection(context: Arc<Context>, gate: Arc<Gate>, stream: TcpStream, from: SocketAddr) {
    let Some((pass, stream, hello)) = inbound::named(&context, &gate, stream, from).await else { return };
    let snapshot = context.current.load();
    let name = hello.asks.server_name.as_deref();
    match route(&snapshot, name, Probes::Answered) {
        Ok(Routed::Service(service, places, slot)) => {
            // Boxed, so that a connection that sends nothing does not pay for this future's memory.
            let arrived = Arrived { stream, hello, from };
            Box::pin(lead(&context, &pass, arrived, &service, (places, slot))).await;
        }
        Ok(Routed::Probe) => {
            Box::pin(probed(&context, &pass, Arrived { stream, hello, from }, &snapshot)).await;
        }
        Err(lost) => turned_back(&context, Direction::Gateway, stream, hello, from, &lost).await,
    }
}

/// Forwards to the chosen endpoint's inbound proxy, or terminates TLS here if it has none. If no application answers, tries
/// the endpoints of the other kind.
async fn lead(
    context: &Arc<Context>,
    pass: &Pass,
    arrived: Arrived,
    service: &Inbound,
    (places, slot): (Vec<Arc<Place>>, Option<Slot>),
) {
    let (proxied, mut bare): (Vec<_>, Vec<_>) = places.into_iter().partition(|p| p.inbound_port.is_some());
    let answerer = Answerer::asked(&arrived.hello.asks);
    if answerer == Answerer::Proxy {
        bare.clear();
        if proxied.is_empty() {
            let Arrived { stream, hello, from } = arrived;
            let lost = Lost::NoProxy(service.service.clone());
            return turned_back(context, Direction::Gateway, stream, hello, from, &lost).await;
        }
    }
    let bare_first = proxied.is_empty()
        || (!bare.is_empty() && (answerer == Answerer::Gateway || chooses_bare(&proxied, &bare)));
    let fallback =
        if proxied.is_empty() || bare.is_empty() { Fallback::None } else { Fallback::OtherEndpoints };
    let left = match bare_first {
        true => inbound::terminate(context, pass, arrived, service, &bare, fallback).await,
        false => through(context, pass, arrived, service, (&proxied[..], slot), fallback).await,
    };
    let Some(arrived) = left else { return };
    let left = match bare_first {
        true if !proxied.is_empty() => {
            through(context, pass, arrived, service, (&proxied[..], slot), Fallback::None).await
        }
        false if !bare.is_empty() => {
            inbound::terminate(context, pass, arrived, service, &bare, Fallback::None).await
        }
        _ => Some(arrived),
    };
    if let Some(arrived) = left {
        arrived.unanswered().await;
    }
}

/// Whether to use an endpoint without a proxy. Both kinds are balanced as one set.
fn chooses_bare(proxied: &[Arc<Place>], bare: &[Arc<Place>]) -> bool {
    let now = now_ms();
    let seen: Vec<picker::Place> = (proxied.iter().chain(bare))
        .map(|p| picker::Place {
            standing: p.health.standing(now),
            load: p.load.load(Ordering::Relaxed),
            tried: false,
        })
        .collect();
    let usable = |place: &picker::Place| place.standing != Standing::Ejected;
    pick_place(&seen, rand::random()).is_some_and(|at| at >= proxied.len() && usable(&seen[at]))
}

/// The index of the endpoint that owns a slot.
fn holder(slot: Slot, places: &[Arc<Place>]) -> Option<usize> {
    let marks: Vec<u64> =
        places.iter().map(|place| picker::mark(place.endpoint.as_str().as_bytes())).collect();
    slots::holder(slot, &marks)
}

/// A connection to an inbound proxy that accepted a ClientHello.
struct Taken {
    far: TcpStream,
    to: SocketAddr,
    /// Its first response bytes; `None` if the caller sent more before they arrived.
    answer: Option<(Lent, usize)>,
    _load: Load,
}

/// Splices between the caller and an inbound proxy, inspecting only the first bytes of each. Returns the connection if no
/// application answers.
async fn through(
    context: &Context,
    pass: &Pass,
    arrived: Arrived,
    service: &Inbound,
    (places, slot): (&[Arc<Place>], Option<Slot>),
    fallback: Fallback,
) -> Option<Arrived> {
    let Arrived { stream, hello, from } = arrived;
    let connection = context.connections.begin(Direction::Gateway, Some(&service.service), from);
    connection.note(|facts| {
        facts.sni.clone_from(&hello.asks.server_name);
        facts.route = Some(Route::Spliced);
    });
    let tries =
        Tries::new(context, places, End::Proxy, fallback).first(slot.and_then(|slot| holder(slot, places)));
    let client_hello = hello.bytes.rest();
    // Box the future, so that an open connection does not keep the memory for its connect attempts.
    let asking = Box::pin(tries.run(
        |place, to| ask(context.mark, place, to, &stream, client_hello),
        |place, to| reprobe_sidecar(context.mark, place, to, client_hello),
    ));
    let Taken { far, to, answer, _load } = match until(asking, inbound::evicted(context, pass)).await {
        Ok(Ok(taken)) => taken,
        Ok(Err(Unserved { stop: StopReason::Exhausted, why, failures })) => {
            connection.fail(Verdict::Failed, format!("no endpoint is responding: {why}"), &failures);
            return Some(Arrived { stream, hello, from });
        }
        Ok(Err(Unserved { why, failures, .. })) => {
            reset_on_drop(&stream);
            connection.fail(Verdict::Failed, why, &failures);
            return None;
        }
        Err(error) => {
            reset_on_drop(&stream);
            connection.end(Verdict::Failed, tls::why(&error));
            return None;
        }
    };
    connection.note(|facts| facts.upstream = Some(to.to_string()));
    let (near, far) = match (stream.into_std(), far.into_std()) {
        (Ok(near), Ok(far)) => (near, far),
        (Err(error), _) | (_, Err(error)) => {
            connection.end(Verdict::Failed, tls::why(&error));
            return None;
        }
    };
    let passing = async {
        connection.traffic().sent(hello.bytes.rest().len());
        drop(hello);
        if let Some((said, n)) = answer {
            splice::say(&near, &said[..n]).await?;
            connection.traffic().received(n);
        }
        // Anyone can replay a ClientHello, so the connection stays evictable until the handshake continues. The inbound
        // proxy ends a fake handshake within 5 s.
        let goes_on = || pass.settle();
        splice::pass(&near, &far, connection.traffic(), &context.pipes, goes_on).await
    };
    let ended = connection.or_revoked(inbound::evicted(context, pass));
    match until(passing, ended).await.unwrap_or_else(Err) {
        Ok(()) => connection.end(Verdict::Closed, ""),
        Err(error) => {
            reset_on_drop(&near);
            reset_on_drop(&far);
            connection.end(Verdict::Failed, tls::why(&error));
        }
    }
    None
}

/// Sends a ClientHello to one inbound proxy, and waits for its response or for more data from the caller.
async fn ask(
    mark: Option<u32>,
    place: &Place,
    to: SocketAddr,
    near: &TcpStream,
    hello: &[u8],
) -> Result<Taken, AttemptError> {
    let load = Load::on(place);
    let far = send_hello(to, mark, hello).await?;
    let answer = tokio::select! {
        biased;
        answer = first_answer(&far) => Some(answer.map_err(AttemptError::Broken)?),
        more = more_from_caller(near) => more.map(|()| None).map_err(AttemptError::Cancelled)?,
    };
    match answer.as_ref().map(|(said, n)| Answer::of(&said[..*n])) {
        Some(Answer::Unable) => return Err(AttemptError::Unable),
        Some(Answer::Handshake) => place.health.served(),
        Some(Answer::Other) | None => {}
    }
    Ok(Taken { far, to, answer, _load: load })
}

/// Probes an unresponsive inbound proxy in the background, with the ClientHello that got no response.
fn reprobe_sidecar(mark: Option<u32>, place: &Place, to: SocketAddr, hello: &[u8]) {
    let hello: Arc<[u8]> = hello.into();
    reprobe::spawn(&place.health, SIDECAR_HEDGE_DELAY, move || {
        let hello = Arc::clone(&hello);
        async move {
            let Ok(far) = send_hello(to, mark, &hello).await else { return false };
            let answer = timeout(SIDECAR_TIMEOUT, first_answer(&far)).await;
            matches!(answer, Ok(Ok((said, n))) if Answer::of(&said[..n]) == Answer::Handshake)
        }
    });
}

async fn send_hello(to: SocketAddr, mark: Option<u32>, hello: &[u8]) -> Result<TcpStream, AttemptError> {
    let mut far = tls::client::connect_to_proxy(to, mark).await.map_err(AttemptError::Connect)?;
    far.write_all(hello).await.map_err(AttemptError::Broken)?;
    Ok(far)
}

/// Reads the first bytes of the response to a ClientHello.
async fn first_answer(far: &TcpStream) -> io::Result<(Lent, usize)> {
    loop {
        far.readable().await?;
        let mut buffer = Lent::take();
        match far.try_read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Ok(0) => {
                return Err(io::Error::other(
                    "the endpoint's proxy closed the connection without a response",
                ));
            }
            read => return read.map(|n| (buffer, n)),
        }
    }
}

/// What an inbound proxy's first bytes mean for its endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    /// The handshake continues: the application answered, or the caller must authenticate first.
    Handshake,
    /// The application does not answer, or the proxy's certificate has expired. This is an endpoint failure, and another
    /// endpoint may be tried.
    Unable,
    /// Any other response. It is passed to the caller and not counted against the endpoint, since any caller can provoke it.
    Other,
}

impl Answer {
    /// Classifies the first response bytes. A TLS alert is one 7-byte write on a new connection, so it arrives whole.
    fn of(said: &[u8]) -> Self {
        match said {
            [22, ..] => Answer::Handshake,
            _ if said == Alert::InternalError.record() => Answer::Unable,
            _ => Answer::Other,
        }
    }
}

/// Answers a peer's probe by completing the handshake.
async fn probed(context: &Context, pass: &Pass, arrived: Arrived, snapshot: &Snapshot) {
    let Arrived { stream, hello, from } = arrived;
    let connection = context.connections.begin(Direction::Probe, None, from);
    connection.note(|facts| facts.sni.clone_from(&hello.asks.server_name));
    let Some(tls) = snapshot.probe_tls.clone() else {
        connection.end(Verdict::Refused, "the proxy has not received its configuration yet");
        return refuse(stream, Alert::InternalError).await;
    };
    let handshake = tokio::select! {
        handshake = tls::server::finish(stream, hello.bytes, tls) => handshake,
        error = inbound::evicted(context, pass) => Err(error),
    };
    match handshake {
        Ok(mut stream) => {
            inbound::identify(context, &stream, &connection);
            // The probe is complete; the result of the shutdown does not matter.
            let _ = timeout(PROBE_CLOSE, stream.shutdown()).await;
            connection.end(Verdict::Closed, "");
        }
        Err(error) => connection.end(Verdict::Refused, format!("handshake: {}", tls::why(&error))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_word_of_a_proxy_that_cannot_serve_holds_against_an_endpoint() {
        let alerts = [
            Alert::DecodeError,
            Alert::ProtocolVersion,
            Alert::UnrecognizedName,
            Alert::NoApplicationProtocol,
        ];
        for alert in alerts {
            assert_eq!(Answer::of(&alert.record()), Answer::Other, "{alert}");
        }
        assert_eq!(Answer::of(&Alert::InternalError.record()), Answer::Unable);
        let with_more = [&Alert::InternalError.record()[..], &[21]].concat();
        for (said, expected) in [
            (&[][..], Answer::Other),
            (b"HTTP/1.1 400", Answer::Other),
            (&with_more, Answer::Other),
            (&[22, 3, 3, 0, 122, 2], Answer::Handshake),
        ] {
            assert_eq!(Answer::of(said), expected, "{said:?}");
        }
    }
}
