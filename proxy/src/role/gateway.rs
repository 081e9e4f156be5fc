//! The way into a cluster from other networks: by the server name, without decrypting.
//!
//! It can not know who is calling (TLS 1.3 hides the client's certificate), so it leads only to its own cluster's
//! exports: to an endpoint's inbound proxy, which admits or refuses; for an endpoint without one the gateway itself
//! terminates, under the gateway identity, unless the caller says that it accepts proxies alone. Never to another gateway,
//! another cluster or an application's port unasked.
//!
//! A caller that keeps sessions asks for a numbered slot, so that its sessions go to different endpoints.
//!
//! An inbound proxy whose application does not answer, or whose own certificate has expired, says so by the alert
//! `internal_error`. That counts against its endpoint, and the same ClientHello goes to the next one. The same holds for an
//! inbound proxy that is silent.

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

/// How long a peer that probed may take to close.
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

/// The life of a connection that a load balancer passes on: for whom it is, and then as any other.
async fn announced(context: Arc<Context>, gate: Arc<Gate>, stream: TcpStream, from: SocketAddr) {
    if let Some((stream, from)) = proxy_protocol::client(&context, &gate, stream, from).await {
        connection(context, gate, stream, from).await;
    }
}

/// The life of a connection: door, ClientHello, route, endpoint, bytes.
pub(crate) async fn connection(context: Arc<Context>, gate: Arc<Gate>, stream: TcpStream, from: SocketAddr) {
    let Some((pass, stream, hello)) = inbound::named(&context, &gate, stream, from).await else { return };
    let snapshot = context.current.load();
    let name = hello.asks.server_name.as_deref();
    match route(&snapshot, name, Probes::Answered) {
        Ok(Routed::Service(service, places, slot)) => {
            // Apart: a connection that says nothing must not have room for it.
            let arrived = Arrived { stream, hello, from };
            Box::pin(lead(&context, &pass, arrived, &service, (places, slot))).await;
        }
        Ok(Routed::Probe) => {
            Box::pin(probed(&context, &pass, Arrived { stream, hello, from }, &snapshot)).await;
        }
        Err(lost) => turned_back(&context, Direction::Gateway, stream, hello, from, &lost).await,
    }
}

/// To an inbound proxy where the chosen endpoint has one, else to the application through ourselves. Where no application answers
/// the endpoints of the other sort are next.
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

/// Endpoints with and without a proxy share the load as if they were alike.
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

/// The endpoint that has a slot.
fn holder(slot: Slot, places: &[Arc<Place>]) -> Option<usize> {
    let marks: Vec<u64> =
        places.iter().map(|place| picker::mark(place.endpoint.as_str().as_bytes())).collect();
    slots::holder(slot, &marks)
}

/// An inbound proxy that took a ClientHello.
struct Taken {
    far: TcpStream,
    to: SocketAddr,
    /// The first that it said; nothing when the caller went on before.
    answer: Option<(Lent, usize)>,
    _load: Load,
}

/// Between the caller and an inbound proxy. What they say is not read, but for the first words of each. Gives the connection back
/// when no application answers.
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
    // Boxed: an open connection must not keep room for its attempts.
    let asking = Box::pin(tries.run(
        |place, to| ask(context.mark, place, to, &stream, client_hello),
        |place, to| reprobe_sidecar(context.mark, place, to, client_hello),
    ));
    let Taken { far, to, answer, _load } = match until(asking, inbound::evicted(context, pass)).await {
        Ok(Ok(taken)) => taken,
        Ok(Err(Unserved { stop: StopReason::Exhausted, why, failures })) => {
            connection.fail(Verdict::Failed, format!("no endpoint answers: {why}"), &failures);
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
        // A ClientHello can be said by anybody, for ever; only a handshake that goes on is worth a place. One that only
        // seems to is ended by the inbound proxy, within 5 s at most.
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

/// Sends a ClientHello to one inbound proxy, and waits for its answer or for more from the caller.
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

/// Probes a silent inbound proxy in the background, with the ClientHello that it did not answer.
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

/// Reads the first bytes of the answer to a ClientHello.
async fn first_answer(far: &TcpStream) -> io::Result<(Lent, usize)> {
    loop {
        far.readable().await?;
        let mut buffer = Lent::take();
        match far.try_read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Ok(0) => {
                return Err(io::Error::other("the endpoint's proxy closed the connection without an answer"));
            }
            read => return read.map(|n| (buffer, n)),
        }
    }
}

/// What the first words of an inbound proxy mean for its endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    /// It goes on: the application answered, or the caller has to prove itself first.
    Handshake,
    /// Its application does not answer, or its certificate has expired: it holds against the endpoint, and another may serve.
    Unable,
    /// Anything else, which is for the caller to hear: whoever calls can bring it about.
    Other,
}

impl Answer {
    /// An alert is one write of seven bytes on a new connection, so it comes whole.
    fn of(said: &[u8]) -> Self {
        match said {
            [22, ..] => Answer::Handshake,
            _ if said == Alert::InternalError.record() => Answer::Unable,
            _ => Answer::Other,
        }
    }
}

/// A peer asks whether we live: the handshake is the answer.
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
            // It asked nothing else; how it closes does not matter.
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
