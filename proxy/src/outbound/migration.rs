//! How a bulk transfer leaves its session: the caller opens a connection to the same endpoint, by which it goes on.
//!
//! Until the called proxy is ready for that, nothing has changed. What fails until then leaves the transfer where it is, and is not
//! tried again. It counts against nobody.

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

/// Waits for a connection's wish to leave its session, and fulfils it. It never ends, and so never gives a reason why the connection
/// must.
pub(super) async fn follow(
    context: &Context,
    call: &Call<'_>,
    dial: &Dial,
    wish: Option<Receiver<Box<Wish<ClientStream>>>>,
) -> Over {
    if let Some(wish) = wish
        && let Ok(wish) = wish.await
    {
        // Apart: most connections never need the room for it.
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
            tracing::debug!(%address, error = tls::why(&error), "a large transfer stays in its session");
            return;
        }
    };
    // From here on the far end may go on by this connection, so the transfer does, too. If the word did not get through, it breaks.
    let _ = timeout(HANDSHAKE, say(&mut stream, &[GO])).await;
    context.metrics.sessions.moved(Direction::Outbound);
    // It may have ended meanwhile.
    let _ = gives.send(Own::new(stream, None));
}

/// Connects to the proxy that has the stream, by the way that its session goes.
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
    // Of several gateways behind a name, the same one.
    let address =
        GatewayAddress { host: GatewayHost::Ip(reached.address.ip()), port: reached.address.port() };
    let tls = client::continuing(&call.tls(dial));
    let on_kubernetes = context.current.load().on_kubernetes;
    let dialled = client::dial(&address, &name, &tls, context.mark, on_kubernetes).await;
    let (mut stream, ..) = dialled.map_err(io::Error::other)?;
    if !client::is_continuing(&stream) || client::peer(&stream) != reached.peer {
        return Err(io::Error::other("another proxy answered than the one that has the stream"));
    }
    let asked = async {
        say(&mut stream, &ticket.token.to_be_bytes()).await?;
        stream.read_u8().await
    };
    let answer = timeout(HANDSHAKE, asked).await??;
    match answer {
        READY => Ok(stream),
        _ => Err(io::Error::other("the proxy that answered does not know the stream")),
    }
}

async fn say(stream: &mut ClientStream, words: &[u8]) -> io::Result<()> {
    stream.write_all(words).await?;
    stream.flush().await
}
