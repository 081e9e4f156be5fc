//! The bytes that a client has sent, within the buffer budget.

use crate::budget::{FREE_BYTES, Purpose, Reservation};
use crate::limits::PeerBucket;
use crate::read::{MAX_READ_BYTES, poll_append};
use std::io;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncRead;

/// A request is kept for a retry until it has more bytes than these and is still incomplete.
pub(super) const MAX_REPLAY_BYTES: usize = 64 * 1024;

/// The most capacity that an idle connection keeps.
const MAX_IDLE_CAPACITY: usize = 1024;

/// The received bytes of the current request, and of pipelined ones.
#[derive(Default)]
pub(super) struct RequestBuffer {
    pub(super) bytes: Vec<u8>,
    reservation: Reservation,
}

impl RequestBuffer {
    pub(super) fn new(bytes: Vec<u8>, peer: Option<PeerBucket>) -> Self {
        RequestBuffer { bytes, reservation: Reservation::new(peer) }
    }

    /// Makes room for a read; false if the buffer is full and the budget is exhausted.
    pub(super) fn make_room(&mut self, purpose: Purpose) -> bool {
        let has_room = self.reservation.try_cover(self.bytes.len() + 1, purpose);
        if has_room && self.bytes.len() >= FREE_BYTES {
            // The vector's own doubling would exceed the reservation.
            self.bytes.reserve_exact(self.reservation.capacity() - self.bytes.len());
        }
        has_room
    }

    /// Reads into the room that there is, which must be at least one byte. Returns 0 at EOF.
    pub(super) fn poll_read(
        &mut self,
        client: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let room = self.reservation.capacity() - self.bytes.len();
        poll_append(client, &mut self.bytes, room.min(MAX_READ_BYTES), cx)
    }

    /// Reads ahead while the request waits, and is ready if the client resets. A half-close only sets `has_client_closed`,
    /// because such a client may still expect its response.
    pub(super) fn poll_client_reset(
        &mut self,
        client: &mut (impl AsyncRead + Unpin),
        has_client_closed: &mut bool,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        while !*has_client_closed && self.bytes.len() < MAX_REPLAY_BYTES && self.make_room(Purpose::Optional)
        {
            let Ok(length) = ready!(self.poll_read(client, cx)) else { return Poll::Ready(()) };
            *has_client_closed = length == 0;
        }
        Poll::Pending
    }

    /// Counts the buffer against another peer's share; false if that has no room.
    pub(super) fn try_transfer(&mut self, to: PeerBucket) -> bool {
        self.reservation.try_transfer(Some(to))
    }

    /// Frees the memory of an empty buffer, unless it is small. The next head counts against the share of `peer`.
    pub(super) fn release(&mut self, peer: Option<PeerBucket>) {
        if self.bytes.capacity() > MAX_IDLE_CAPACITY {
            self.bytes = Vec::new();
        }
        self.reservation = Reservation::new(peer);
    }
}
