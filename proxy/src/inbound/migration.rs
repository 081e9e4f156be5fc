//! Accepts a dedicated connection to which a caller migrates one stream of its multiplexed session. No application is
//! dialled: the stream is already connected to one.

use super::{IncomingTls, evicted};
use crate::config::snapshot::InboundConfig;
use crate::context::ProxyContext;
use crate::io::tcp_stream::ServerStream;
use crate::listen::conn_limit::ConnectionPermit;
use crate::session::migration::pending::MigrationHandover;
use crate::session::migration::{DedicatedConnection, MIGRATION_GO, MIGRATION_READY, MIGRATION_UNKNOWN};
use crate::telemetry::metrics::TrafficDirection;
use crate::telemetry::reject_reason::RejectReason;
use crate::timeouts::HANDSHAKE_TIMEOUT;
use crate::tls;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Timeout for the caller's confirmation of a stream migration. It is much longer than the caller's timeout for our reply,
/// since a missed confirmation would break the transfer.
const MIGRATION_CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// Verifies the caller, hands the connection to the migrating stream, and waits until that ends.
pub(super) async fn serve(
    context: &ProxyContext,
    permit: &ConnectionPermit,
    incoming: IncomingTls,
    service: &InboundConfig,
) {
    let IncomingTls { stream, hello, from } = incoming;
    let config = tls::server::for_migration(&service.tls);
    let handshake = tokio::select! {
        handshake = tls::server::finish(stream, hello.bytes, config) => handshake,
        error = evicted(context, permit) => Err(error),
    };
    let matched = match handshake {
        Ok(mut stream) => {
            permit.end_handshake();
            let found = timeout(HANDSHAKE_TIMEOUT, find_stream(context, &mut stream)).await;
            found.unwrap_or_else(|late| Err(late.into())).map(|handover| (stream, handover))
        }
        Err(error) => Err(error),
    };
    let (mut stream, mut handover) = match matched {
        Ok(matched) => matched,
        Err(error) => {
            tracing::debug!(%from, error = tls::error_text(&error), "a migration connection matches no stream");
            return context.metrics.rejected(RejectReason::MigrationFailed);
        }
    };
    let confirmed = tokio::select! {
        confirmation = timeout(MIGRATION_CONFIRM_TIMEOUT, stream.read_u8()) => matches!(confirmation, Ok(Ok(MIGRATION_GO))),
        () = handover.closed() => false,
    };
    if confirmed {
        context.metrics.sessions.migrated(TrafficDirection::Inbound);
        let finished = CancellationToken::new();
        // Hand the dedicated connection to the migrating stream. If that stream has just ended, the send fails and the
        // connection is dropped, which cancels `finished` and so ends the wait below.
        let _ = handover.send(DedicatedConnection::new(stream, Some(finished.clone().drop_guard())));
        // Hold the connection permit until the stream ends.
        finished.cancelled().await;
    }
}

/// Finds the stream for the caller's migration token, and tells the caller whether the stream exists.
async fn find_stream(context: &ProxyContext, stream: &mut ServerStream) -> io::Result<MigrationHandover> {
    let token = stream.read_u128().await?;
    let caller = tls::server::peer(stream);
    let found = caller.and_then(|caller| context.pending_migrations.take(token, &caller));
    stream.write_u8(if found.is_some() { MIGRATION_READY } else { MIGRATION_UNKNOWN }).await?;
    stream.flush().await?;
    if found.is_none() {
        stream.shutdown().await?;
    }
    found
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no open stream of this caller has its token"))
}
