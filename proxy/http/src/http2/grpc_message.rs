//! Follows the message boundaries of a gRPC response, so that an incomplete message can be held back.
//!
//! The proxy can give its own status only between messages. After a part of a message, grpc-go reports INTERNAL whatever the
//! trailers say. The only reset that it maps to UNAVAILABLE is REFUSED_STREAM, and that makes it repeat the call.

use crate::budget::{FREE_BYTES, Purpose, Reservation};
use crate::limits::PeerBucket;

/// A message begins with a compression flag and its length.
const PREFIX_BYTES: u8 = 5;
/// The largest message that gRPC clients accept by default. Larger ones pass as they arrive.
const MAX_HELD_MESSAGE_BYTES: u32 = 4 * 1024 * 1024;

#[derive(Default)]
pub(super) struct MessageTracker {
    /// False if the body is not made of gRPC messages.
    is_enabled: bool,
    /// How much of the current message's prefix has arrived.
    prefix_bytes: u8,
    /// What is missing of the current message's payload. Within the prefix, the bytes of the length so far.
    remaining: u32,
    /// Whether the current message passes as it arrives.
    is_passing: bool,
    held: u32,
    reservation: Reservation,
}

impl MessageTracker {
    pub(super) fn new(peer: Option<PeerBucket>) -> Self {
        MessageTracker { is_enabled: true, reservation: Reservation::new(peer), ..Self::default() }
    }

    /// How many of the last bytes must be held back.
    pub(super) fn held(&self) -> usize {
        if self.is_passing { 0 } else { self.held as usize }
    }

    /// Takes the next bytes of the body.
    pub(super) fn advance(&mut self, mut data: &[u8]) {
        while let Some(&byte) = data.first().filter(|_| self.is_enabled) {
            let mut length = 1;
            match self.prefix_bytes {
                0 if byte > 1 => return self.is_enabled = false,
                0 => {}
                1..PREFIX_BYTES => self.remaining = self.remaining << 8 | u32::from(byte),
                _ => {
                    length = data.len().min(self.remaining as usize);
                    self.remaining -= length as u32;
                }
            }
            data = &data[length..];
            self.prefix_bytes = PREFIX_BYTES.min(self.prefix_bytes + 1);
            self.held = self.held.saturating_add(length as u32);
            self.is_passing |= self.remaining > MAX_HELD_MESSAGE_BYTES;
            if self.prefix_bytes == PREFIX_BYTES && self.remaining == 0 {
                (self.prefix_bytes, self.held, self.is_passing) = (0, 0, false);
            }
        }
    }

    /// Counts the held bytes in the buffer budget. If that has no room, the message passes as it arrives.
    pub(super) fn try_reserve(&mut self) -> bool {
        let has_room = self.reservation.try_cover(self.held(), Purpose::GrpcMessage);
        self.is_passing |= !has_room;
        has_room
    }

    /// Ends the reservation of a message that was sent. Returns whether there was one.
    pub(super) fn release(&mut self) -> bool {
        let was_reserved = self.reservation.capacity() > FREE_BYTES;
        self.reservation.release();
        was_reserved
    }
}
