//! The caller's side of stream migration. To move a bulk transfer out of its session, the caller opens a dedicated
//! connection to the same endpoint.
//!
//! Nothing changes until the called proxy is ready. An earlier failure leaves the transfer in its session, is not retried,
//! and counts against no endpoint.

use super::Call;
use crate::config::snapshot::{Dial, tls_name};
use crate::context::Context;
use crate::io::tcp_stream::ClientStream;
use crate::session::migration::ticket::Ticket;
use crate::session::migration::{GO, Own, READY, Wish};
use crate::session::pool::Reached;
use crate::telemetry::connections::Over;
use crate::telemetry::metrics::Direction;
use crate::timeouts::HANDSHAKE;
use crate::tls::{self, client};
use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};
use sealane_core::net::sni::{ServerName, Target, Wanted};
use std::future::pending;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot::Receiver;
use tokio::time::timeout;

/// Waits for a stream's migration request, and performs it. Never returns.
pub(super) async fn follow(
    context: &Context,
    call: &Call<'_>,
    dial: &Dial,
    wish: Option<Receiver<Box<Wish<ClientStream>>>>,
) -> Over {
    if let Some(wish) = wish
        && let Ok(wish) = wish.await
    {
        // Boxed: most connections never migrate.
        Box::pin(fulfil(context, call, dial, *wish)).await;
    }
    pending().await
}

async fn fulfil(context: &Context, call: &Call<'_>, dial: &Dial, wish: Wish<ClientStream>) {
    let Wish { ticket, reached, gives } = wish;
    let mut stream = match reach(context, call, dial, &ticket, &reached).await {
        Ok(stream) => stream,
        Err(error) => {
            let address = reached.address;
            tracing::debug!(%address, error = tls::why(&error), "cannot migrate a bulk transfer; it stays in its session");
            return;
        }
    };
    // From here on the peer may switch to this connection, so the transfer must switch too. If the confirmation is lost, the
    // transfer breaks.
    let _ = timeout(HANDSHAKE, say(&mut stream, &[GO])).await;
    context.metrics.sessions.moved(Direction::Outbound);
    // The stream may have ended meanwhile.
    let _ = gives.send(Own::new(stream, None));
}

/// Connects to the proxy that has the stream, over the same path as its session.
async fn reach(
    context: &Context,
    call: &Call<'_>,
    dial: &Dial,
    ticket: &Ticket,
    reached: &Reached,
) -> io::Result<ClientStream> {
    let target = Target { wanted: Wanted::Endpoint(ticket.endpoint.clone()), ..dial.target.clone() };
    let name = tls_name(&ServerName::Service(target));
    let name =
        name.ok_or_else(|| io::Error::other("the endpoint's name is too long for a TLS server name"))?;
    // If a DNS name has several gateways, use the same one.
    let address =
        GatewayAddress { host: GatewayHost::Ip(reached.address.ip()), port: reached.address.port() };
    let tls = client::continuing(&call.tls(dial));
    let on_kubernetes = context.current.load().on_kubernetes;
    let dialled = client::dial(&address, &name, &tls, context.mark, on_kubernetes).await;
    let (mut stream, ..) = dialled.map_err(io::Error::other)?;
    if !client::is_continuing(&stream) || client::peer(&stream) != reached.peer {
        return Err(io::Error::other("the proxy that answered is not the one that has the stream"));
    }
    let asked = async {
        say(&mut stream, &ticket.token.to_be_bytes()).await?;
        stream.read_u8().await
    };
    let answer = timeout(HANDSHAKE, asked).await??;
    match answer {
        READY => Ok(stream),
        _ => Err(io::Error::other("the responding proxy does not know the stream")),
    }
}

async fn say(stream: &mut ClientStream, words: &[u8]) -> io::Result<()> {
    stream.write_all(words).await?;
    stream.flush().await
}
