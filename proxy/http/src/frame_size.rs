//! Chooses how much data to send, so that flow control causes no tiny DATA frames.
//!
//! Servers such as Tomcat take many tiny frames for an attack, and end the connection. The method is TCP's avoidance of the
//! silly window syndrome: wait for a useful window, but only for a short time.

use crate::frame::MAX_PAYLOAD_BYTES;
use bytes::Bytes;
use h2::SendStream;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Sleep, sleep};

/// Tomcat counts two consecutive frames as overhead if their mean size is below this.
const MIN_FRAME_BYTES: usize = 1024;
/// How long a smaller window stays unused. The receiver may have no larger one, or update it only when it is empty.
const SMALL_WINDOW_DELAY: Duration = Duration::from_millis(25);
/// Two consecutive frames below this size can be enough for Tomcat to end the connection, so such a window waits longer.
const TINY_WINDOW_BYTES: usize = 64;
const TINY_WINDOW_DELAY: Duration = Duration::from_millis(250);
/// After this many delays in a row, the receiver is taken to have no larger window.
const MAX_DELAYS: u8 = 3;
/// The most that one stream reserves of its connection's window.
const MAX_RESERVED_BYTES: usize = 256 * 1024;
/// How much data is queued without waiting for send capacity. A new stream gets capacity only after its HEADERS frame is
/// written, and waiting for that would cost a second write. The library cuts this data wherever the window ends, so the full
/// frames of a large body must not fit.
const INITIAL_ALLOWANCE_BYTES: usize = MAX_PAYLOAD_BYTES - MIN_FRAME_BYTES;
/// The least that a frame takes from the allowance: about its overhead in the HTTP/2 library.
const MIN_FRAME_COST: usize = 256;

/// How many of the queued bytes to send; `None` if the capacity is too small.
fn useful_length(queued: usize, capacity: usize) -> Option<usize> {
    let length = if queued <= capacity {
        queued
    } else if capacity >= MIN_FRAME_BYTES {
        // Leave enough for the next frame.
        capacity.min((queued - MIN_FRAME_BYTES).max(queued / 2))
    } else {
        return None;
    };
    // The library cuts the data into full frames and a remainder.
    let has_tiny_remainder =
        length > MAX_PAYLOAD_BYTES && (1..MIN_FRAME_BYTES).contains(&(length % MAX_PAYLOAD_BYTES));
    Some(if has_tiny_remainder { length - MIN_FRAME_BYTES } else { length })
}

#[derive(Debug, thiserror::Error)]
#[error("the receiver reset the stream, or its connection ended")]
pub(crate) struct StreamClosed;

/// The state of one sending stream.
pub(crate) struct FrameSizer {
    allowance: usize,
    /// Runs while the window is too small.
    delay: Option<Pin<Box<Sleep>>>,
    /// How many delays have expired since the window was last large enough.
    delays: u8,
}

impl FrameSizer {
    pub(crate) fn new() -> Self {
        FrameSizer { allowance: INITIAL_ALLOWANCE_BYTES, delay: None, delays: 0 }
    }

    /// How many of the queued bytes may be sent now.
    pub(crate) fn capacity(&mut self, send: &mut SendStream<Bytes>, queued: usize) -> usize {
        if let Some(left) = std::mem::take(&mut self.allowance).checked_sub(queued.max(MIN_FRAME_COST)) {
            self.allowance = left;
            return queued;
        }
        send.reserve_capacity(queued.min(MAX_RESERVED_BYTES));
        let capacity = send.capacity();
        if capacity >= MIN_FRAME_BYTES {
            (self.delay, self.delays) = (None, 0);
        } else if capacity >= queued {
            self.delay = None;
        }
        capacity
    }

    /// Ready when a window that is too small may be used.
    fn poll_delay(&mut self, capacity: usize, cx: &mut Context<'_>) -> Poll<()> {
        if self.delays < MAX_DELAYS {
            let duration = if capacity < TINY_WINDOW_BYTES { TINY_WINDOW_DELAY } else { SMALL_WINDOW_DELAY };
            ready!(self.delay.get_or_insert_with(|| Box::pin(sleep(duration))).as_mut().poll(cx));
            (self.delay, self.delays) = (None, self.delays + 1);
        }
        Poll::Ready(())
    }

    /// Ready with the number of queued bytes that the caller must send next.
    pub(crate) fn poll_length(
        &mut self,
        send: &mut SendStream<Bytes>,
        queued: usize,
        cx: &mut Context<'_>,
    ) -> Poll<Result<usize, StreamClosed>> {
        loop {
            let capacity = self.capacity(send, queued);
            if let Some(length) = useful_length(queued, capacity) {
                return Poll::Ready(Ok(length));
            }
            if capacity > 0 && self.poll_delay(capacity, cx).is_ready() {
                return Poll::Ready(Ok(capacity));
            }
            ready!(send.poll_capacity(cx)).and_then(Result::ok).ok_or(StreamClosed)?;
        }
    }
}
