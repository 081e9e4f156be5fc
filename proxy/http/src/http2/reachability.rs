//! Lets a gRPC client see that its service has no server, so that its backoff and wait-for-ready work.
//!
//! A gRPC channel is ready while it has a connection that got SETTINGS. So a call that finds no server gets a
//! [GOAWAY](super::go_away), and the client's next connections are closed before their SETTINGS, until a server is back.

use super::ClientPools;
use crate::codec::detect::HTTP2_PREFACE;
use crate::frame::{FRAME_HEADER_BYTES, FrameHeader, HEADERS};
use crate::read::poll_append;
use futures::future::BoxFuture;
use http::HeaderMap;
use http::header::USER_AGENT;
use std::future::poll_fn;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::time::{sleep, timeout};

/// A client that has sent no request this long after its preface is taken to wait for SETTINGS.
const EARLY_REQUEST_TIMEOUT: Duration = Duration::from_millis(100);
/// The connect timeout of gRPC clients.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
/// The most bytes that are searched for a request.
const MAX_EARLY_BYTES: usize = 4096;

/// Knows whether the destination of a client connection has a server.
pub trait Reachability: Sync {
    /// Whether the destination has no endpoints, or was unreachable at the last attempt.
    fn is_in_doubt(&self) -> bool;

    /// Tries to connect to the destination's backends. Returns whether all are unreachable.
    fn is_unreachable<'a>(&'a self, pools: &'a ClientPools) -> BoxFuture<'a, bool>;

    /// After a call has found its backend unreachable: returns whether all backends are.
    fn confirm_unreachable<'a>(&'a self, pools: &'a ClientPools) -> BoxFuture<'a, bool>;
}

/// How a new connection to a destination in doubt goes on.
pub(super) enum Admission {
    Reachable,
    /// The client does not wait for SETTINGS, so it has no use for a failed connection. Its requests get errors with a cause.
    EarlyRequest,
    Close,
}

/// Withholds SETTINGS until a server is found or the client sends a request. Appends what it reads to `bytes`.
pub(super) async fn admit(
    client: &mut (impl AsyncRead + Unpin),
    bytes: &mut Vec<u8>,
    destination: &dyn Reachability,
    pools: &ClientPools,
) -> Admission {
    let reading = async {
        while bytes.len() < MAX_EARLY_BYTES && !has_request(bytes) {
            let Ok(1..) = poll_fn(|cx| poll_append(client, bytes, MAX_EARLY_BYTES, cx)).await else {
                return Admission::Close;
            };
        }
        Admission::EarlyRequest
    };
    let probing = async {
        sleep(EARLY_REQUEST_TIMEOUT).await;
        match timeout(PROBE_TIMEOUT, destination.is_unreachable(pools)).await {
            Ok(false) => Admission::Reachable,
            Ok(true) | Err(_) => Admission::Close,
        }
    };
    tokio::select! {
        biased;
        admission = reading => admission,
        admission = probing => admission,
    }
}

/// Whether a HEADERS frame begins in the first bytes of a connection.
fn has_request(bytes: &[u8]) -> bool {
    let mut at = HTTP2_PREFACE.len();
    while let Some(frame) = bytes.get(at..).and_then(FrameHeader::parse) {
        if frame.kind == HEADERS {
            return true;
        }
        at += FRAME_HEADER_BYTES + frame.length;
    }
    false
}

/// Whether a call comes from one of the gRPC project's libraries. They have a channel state, and retry a refused stream.
pub(super) fn has_channel_state(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT).map_or(&[][..], |agent| agent.as_bytes());
    agent.split(|byte| *byte == b' ').any(|product| product.starts_with(b"grpc-"))
}
