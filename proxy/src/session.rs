//! Sessions that proxies keep between them: mTLS with HTTP/2 inside, and each client connection a stream of its own.
//!
//! Law: a session serves one caller under one certificate, one service port and one place; the server name of its handshake says
//! which. The called proxy decides for each stream anew. A stream that is slow delays no other: each has a window of its own,
//! and the session's window has room for all of them. On a slow link, one that has much to send keeps a [`pace`].
//!
//! What decides is pure: [`selection`], [`slots`], [`proxy_status`], [`rapid_reset`], [`frames`], the state of [`migration`] and
//! the limits of [`memory_budget`].

pub(crate) mod flow_control;
pub(crate) mod frames;
pub(crate) mod max_age;
pub(crate) mod memory_budget;
pub(crate) mod migration;
mod pacing;
pub(crate) mod pool;
pub(crate) mod proxy_status;
pub(crate) mod rapid_reset;
pub(crate) mod recv_buffer;
mod selection;
pub(crate) mod slots;
pub(crate) mod transport;
pub(crate) mod tunnel;
mod write_batch;

pub(crate) use selection::Rules;

use crate::io::tcp_stream::PLAIN;
use std::time::Duration;

/// The name of our tunnels in an extended CONNECT. No application's own request has one.
pub(crate) const TUNNEL: &str = "sealane-tunnel";
/// The most streams of a session at a time. A caller opens fewer if the called proxy says that it takes fewer.
pub(crate) const STREAMS: u32 = 64;
/// How long a session is kept that has no stream.
pub(crate) const IDLE: Duration = Duration::from_secs(10);
/// How long a session takes new streams that goes straight to a proxy, which can say when it ends.
pub(crate) const LIFE: Duration = Duration::from_secs(600);
/// How many slots of a gateway a caller keeps sessions with, if its connections do not need more.
pub(crate) const SLOTS: usize = 3;

/// What a stream may send before it was read: 10 MB/s at a round trip of 50 ms.
const WINDOW: u32 = 512 * 1024;
/// The same while a peer holds much that its applications or ours do not read.
const NARROW: u32 = WINDOW / 8;
/// Room for all streams at once, so that none that is not read takes another's.
const ALL_WINDOWS: u32 = STREAMS * WINDOW;
/// The most that is written at once: as much as is read at once.
const FRAME: u32 = PLAIN as u32;
/// What a stream may have waiting for its turn.
const UNSENT: usize = 2 * PLAIN;
/// The most that the headers of a stream may take.
const HEADERS: u32 = 16 * 1024;

/// Room for small frames that wait in the HTTP/2 library until the streams' tasks take them. Each takes what it lacks to 256
/// bytes, which is about the memory that the library needs for it, and beyond this the session ends. The tasks take them after each
/// turn of the [`carrier`], whatever their applications do. The rest is for a task whose thread gets no processor for a while.
const SMALL_FRAMES: usize = 64 * transport::FRAMES * 256;

/// Streams that were broken off, of which late frames are known for a second.
const BROKEN_OFF: usize = 512;
/// The HTTP/2 library answers a later frame with a reset, and ends a session after so many of these in its whole life. The limit
/// bounds the memory for resets that a peer does not read. Earlier versions have 1,024.
const MAX_LIBRARY_RESETS: usize = 4 * 1024;
/// After so many aborted streams a caller opens no new ones in a session. So all fit into [`BROKEN_OFF`], also those that are still
/// open, and the session stays below [`MAX_LIBRARY_RESETS`].
pub(crate) const MAX_ABORTED_STREAMS: usize = BROKEN_OFF - STREAMS as usize;
/// Streams that were taken back before this proxy looked at them. A proxy that is short of time sees many at once, of callers that
/// mean well; [`conduct`] tells them from others.
const UNSEEN: usize = 4 * STREAMS as usize;

/// The caller's side.
fn client() -> h2::client::Builder {
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(WINDOW)
        .initial_connection_window_size(ALL_WINDOWS)
        .max_frame_size(FRAME)
        .max_header_list_size(HEADERS)
        .max_send_buffer_size(UNSENT)
        .data_frame_budget(SMALL_FRAMES)
        .initial_max_send_streams(STREAMS as usize)
        .max_concurrent_reset_streams(BROKEN_OFF)
        .max_local_error_reset_streams(Some(MAX_LIBRARY_RESETS))
        .enable_push(false);
    builder
}

/// The called side.
pub(crate) fn server() -> h2::server::Builder {
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(WINDOW)
        .initial_connection_window_size(ALL_WINDOWS)
        .max_frame_size(FRAME)
        .max_header_list_size(HEADERS)
        .max_send_buffer_size(UNSENT)
        .data_frame_budget(SMALL_FRAMES)
        .max_concurrent_streams(STREAMS)
        .max_concurrent_reset_streams(BROKEN_OFF)
        .max_local_error_reset_streams(Some(MAX_LIBRARY_RESETS))
        .max_pending_accept_reset_streams(UNSEEN)
        .enable_connect_protocol();
    builder
}
