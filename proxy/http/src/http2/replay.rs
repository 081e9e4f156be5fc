//! The copy of a request's body that a retry sends again.

use crate::budget::{Purpose, Reservation};
use crate::limits::PeerBucket;
use bytes::{Bytes, BytesMut};

/// The most request data that is kept for a retry.
const MAX_REPLAY_BYTES: usize = 64 * 1024;

/// The data sent so far.
pub(super) struct ReplayCopy {
    /// The first frame is shared, so a unary call copies nothing. Later frames are copied, because each handle would keep a
    /// whole read buffer alive.
    first: Bytes,
    rest: Vec<u8>,
    reservation: Reservation,
}

impl ReplayCopy {
    /// An empty copy that counts against `peer`'s share of the buffer budget.
    pub(super) fn new(peer: Option<PeerBucket>) -> Self {
        ReplayCopy { first: Bytes::new(), rest: Vec::new(), reservation: Reservation::new(peer) }
    }

    /// Appends data; false if the copy would exceed its limit or the buffer budget.
    pub(super) fn try_append(&mut self, data: &Bytes) -> bool {
        let length = self.first.len() + self.rest.len() + data.len();
        if length > MAX_REPLAY_BYTES || !self.reservation.try_cover(length, Purpose::Optional) {
            return false;
        }
        if self.first.is_empty() {
            self.first = data.clone();
        } else {
            self.rest.extend_from_slice(data);
        }
        true
    }

    /// Takes the data out.
    pub(super) fn take(&mut self) -> BytesMut {
        let mut data = BytesMut::from(&*std::mem::take(&mut self.first));
        data.extend_from_slice(&std::mem::take(&mut self.rest));
        data
    }
}
