//! `/backup`: streams the replicated state as one backup file, generated while it is sent.

use super::{ApiErrorResponse, ReadContext};
use crate::backup;
use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use sealane_api as api;
use sealane_api::ErrorCode;
use sealane_trust::clock;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;

/// The size of one response chunk.
const CHUNK_BYTES: usize = 64 * 1024;
/// The number of backup chunks buffered for a slow client. Backup generation pauses while the buffer is full.
const RESPONSE_BUFFER_CHUNKS: usize = 4;
/// The timeout for a client that has stopped reading the backup.
const CLIENT_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The total timeout of a backup download. It is enough for 1 GiB at 1.2 MB a second.
const BACKUP_DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Maximum number of concurrent backup downloads. They have a limit apart from other reads, because each lasts as long as
/// its client takes to read it.
pub const MAX_CONCURRENT_BACKUPS: usize = 2;

/// A backup for `sealane restore`. Its trailing checksum proves that it is complete.
#[utoipa::path(get, path = "/api/v1/backup", params(super::openapi::ConsistentParam),
    responses((status = 200, description = "The backup, as bytes"), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn backup(reading: ReadContext) -> Result<Response, ApiErrorResponse> {
    if !reading.state.is_founded() {
        let message = "this server has not received the state of the federation yet".to_owned();
        return Err(ApiErrorResponse(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Unavailable, message));
    }
    // Drop the read context now, so that the long download does not hold a permit of the status API's read concurrency
    // limit.
    let serving = reading.serving.clone();
    drop(reading);
    let Ok(permit) = Arc::clone(&serving.backups).try_acquire_owned() else {
        let message =
            format!("it serves {MAX_CONCURRENT_BACKUPS} backups at a time: retry when one has finished");
        return Err(ApiErrorResponse(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Busy, message));
    };
    let (to, body) = mpsc::channel(RESPONSE_BUFFER_CHUNKS);
    let deadline = Instant::now() + BACKUP_DOWNLOAD_TIMEOUT;
    let mut pieces = ChunkedBodyWriter { runtime: Handle::current(), to, buffer: Vec::new(), deadline };
    tokio::task::spawn_blocking(move || {
        let _turn = permit;
        let state = serving.replica.state();
        if let Err(error) = backup::write(&state.1, &serving.pki, clock::now(), &mut pieces) {
            tracing::warn!(%error, "a backup ended before it was complete");
            // If the buffer is full and the error cannot be sent, the client detects the failure by the missing checksum.
            let _ = pieces.to.try_send(Err(error));
        }
    });
    let kind = [(CONTENT_TYPE, "application/octet-stream")];
    Ok((kind, Body::from_stream(ReceiverStream::new(body))).into_response())
}

/// Writes the response body from the blocking thread that generates it.
struct ChunkedBodyWriter {
    runtime: Handle,
    to: mpsc::Sender<io::Result<Bytes>>,
    buffer: Vec<u8>,
    /// The deadline of the whole download.
    deadline: Instant,
}

impl Write for ChunkedBodyWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let piece = Bytes::from(std::mem::take(&mut self.buffer));
        if piece.is_empty() {
            return Ok(());
        }
        let end = self.deadline.min(Instant::now() + CLIENT_STALL_TIMEOUT);
        match self.runtime.block_on(async { timeout_at(end, self.to.send(Ok(piece))).await }) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(io::Error::new(io::ErrorKind::BrokenPipe, "the client disconnected")),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the client reads too slowly")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn slow_client_is_cut_off_at_the_deadline() {
        let (to, mut body) = mpsc::channel(1);
        let (runtime, deadline) = (Handle::current(), Instant::now());
        let mut pieces = ChunkedBodyWriter { runtime, to, buffer: Vec::new(), deadline };
        let made = tokio::task::spawn_blocking(move || {
            // The first chunk fits in the buffer. The second blocks until the deadline, because the client does not read.
            pieces.write_all(&vec![1; CHUNK_BYTES])?;
            pieces.write_all(&vec![2; CHUNK_BYTES])
        });
        assert_eq!(made.await.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(body.recv().await.unwrap().unwrap(), vec![1; CHUNK_BYTES]);
        assert!(body.recv().await.is_none());
    }
}
