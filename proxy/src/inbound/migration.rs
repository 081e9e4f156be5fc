//! A dedicated connection to which a caller migrates a stream of its session. No application is dialled: the stream already
//! has one.

use super::{Arrived, evicted};
use crate::config::snapshot::Inbound;
use crate::context::Context;
use crate::io::tcp_stream::ServerStream;
use crate::listen::conn_limit::Pass;
use crate::session::migration::pending::Gives;
use crate::session::migration::{GO, Own, READY, UNKNOWN};
use crate::telemetry::metrics::Direction;
use crate::timeouts::HANDSHAKE;
use crate::tls;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Timeout for the caller's confirmation. Much longer than the caller waits for ours, since a missed confirmation would
/// break the transfer.
const WORD: Duration = Duration::from_secs(30);

/// Verifies the caller, hands the connection to the migrating stream, and waits until that ends.
pub(super) async fn serve(context: &Context, pass: &Pass, arrived: Arrived, service: &Inbound) {
    let Arrived { stream, hello, from } = arrived;
    let config = tls::server::continuing(&service.tls);
    let handshake = tokio::select! {
        handshake = tls::server::finish(stream, hello.bytes, config) => handshake,
        error = evicted(context, pass) => Err(error),
    };
    let met = match handshake {
        Ok(mut stream) => {
            pass.settle();
            let found = timeout(HANDSHAKE, find(context, &mut stream)).await;
            found.unwrap_or_else(|late| Err(late.into())).map(|gives| (stream, gives))
        }
        Err(error) => Err(error),
    };
    let (mut stream, mut gives) = match met {
        Ok(met) => met,
        Err(error) => {
            tracing::debug!(%from, error = tls::why(&error), "a migration connection matches no stream");
            return context.metrics.turned_away("not_continued");
        }
    };
    let goes_on = tokio::select! {
        word = timeout(WORD, stream.read_u8()) => matches!(word, Ok(Ok(GO))),
        () = gives.closed() => false,
    };
    if goes_on {
        context.metrics.sessions.moved(Direction::Inbound);
        let over = CancellationToken::new();
        // If the stream has just ended, the connection is dropped, and the guard with it.
        let _ = gives.send(Own::new(stream, Some(over.clone().drop_guard())));
        // Hold the connection permit until the stream ends.
        over.cancelled().await;
    }
}

/// Finds the stream for the caller's token, and tells the caller whether it exists.
async fn find(context: &Context, stream: &mut ServerStream) -> io::Result<Gives> {
    let token = stream.read_u128().await?;
    let caller = tls::server::peer(stream);
    let found = caller.and_then(|caller| context.expected.take(token, &caller));
    stream.write_u8(if found.is_some() { READY } else { UNKNOWN }).await?;
    stream.flush().await?;
    if found.is_none() {
        stream.shutdown().await?;
    }
    found
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no open stream of this caller has its token"))
}
