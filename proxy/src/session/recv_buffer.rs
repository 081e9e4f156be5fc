//! The receive buffer for stream data that the application cannot read yet.
//!
//! h2 stores each frame separately, which costs far more than a message of a few bytes, and closes a session in which too
//! many such frames wait. So a waiting stream drains its frames and coalesces the small ones.

use bytes::{Buf, Bytes, BytesMut};
use h2::RecvStream;
use std::collections::VecDeque;
use std::task::{Context, Poll};

/// Received chunks of at least this size are buffered separately; smaller ones are coalesced.
const LARGE_CHUNK_BYTES: usize = 4 * 1024;

/// The received chunks of a stream, in order.
#[derive(Debug, Default)]
pub(crate) struct RecvBuffer {
    chunks: VecDeque<Bytes>,
    /// The small chunks that were received after those in `chunks`, coalesced into one buffer.
    coalesced: BytesMut,
}

impl RecvBuffer {
    /// Moves all received data out of h2, including data behind a large chunk, which would otherwise stay in h2 while the
    /// application reads nothing. The end of the stream is handled after all earlier data is read.
    ///
    /// # Errors
    /// Fails if the stream broke after the data that was received.
    pub(crate) fn fill(&mut self, receive: &mut RecvStream, cx: &mut Context<'_>) -> Result<(), h2::Error> {
        while let Poll::Ready(Some(chunk)) = receive.poll_data(cx) {
            self.push(chunk?);
        }
        Ok(())
    }

    fn push(&mut self, chunk: Bytes) {
        if chunk.len() < LARGE_CHUNK_BYTES {
            self.coalesced.extend_from_slice(&chunk);
        } else {
            let rest = self.take_coalesced();
            self.chunks.extend(rest);
            // Copy the chunk: keeping it would hold the session's whole read buffer in memory, while only the chunk's own
            // bytes are counted.
            self.chunks.push_back(Bytes::copy_from_slice(&chunk));
        }
    }

    /// Takes the next chunk.
    pub(super) fn pop(&mut self) -> Option<Bytes> {
        self.chunks.pop_front().or_else(|| self.take_coalesced())
    }

    fn take_coalesced(&mut self) -> Option<Bytes> {
        // Take the buffer's allocation along with its bytes, or the memory would stay allocated as long as the stream lives.
        (!self.coalesced.is_empty()).then(|| std::mem::take(&mut self.coalesced).freeze())
    }
}

/// Consumes bytes from the front of a chunk. An empty chunk is replaced, since it would pin the session's whole read buffer.
pub(super) fn consume(chunk: &mut Bytes, n: usize) {
    chunk.advance(n);
    if chunk.is_empty() {
        *chunk = Bytes::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::sync::Arc;

    #[test]
    fn consumed_chunk_pins_no_buffer() {
        let buffer: Arc<[u8]> = Arc::from(*b"an answer, and those of other streams");
        let mut chunk = Bytes::from_owner(Arc::clone(&buffer)).slice(..9);
        consume(&mut chunk, 3);
        assert_eq!(chunk, "answer");
        consume(&mut chunk, 6);
        assert_eq!(Arc::strong_count(&buffer), 1);
    }

    #[test]
    fn buffered_chunk_pins_only_its_own_bytes() {
        let buffer: Arc<[u8]> = vec![7; 15 * LARGE_CHUNK_BYTES].into();
        let mut recv_buffer = RecvBuffer::default();
        recv_buffer.push(Bytes::from_owner(Arc::clone(&buffer)).slice(..LARGE_CHUNK_BYTES));
        assert_eq!(Arc::strong_count(&buffer), 1);
        assert_eq!(recv_buffer.pop().unwrap().len(), LARGE_CHUNK_BYTES);
    }

    proptest! {
        #[test]
        fn buffered_data_is_read_in_order_in_few_chunks(
            lengths in proptest::collection::vec(prop_oneof![1usize..9, LARGE_CHUNK_BYTES - 1..LARGE_CHUNK_BYTES + 2], 0..60),
        ) {
            let mut stock = RecvBuffer::default();
            let mut all = Vec::new();
            for (at, length) in lengths.iter().enumerate() {
                let piece: Vec<u8> = (0..*length).map(|i| (at * 31 + i) as u8).collect();
                all.extend_from_slice(&piece);
                stock.push(piece.into());
            }
            let (mut got, mut pieces) = (Vec::new(), 0);
            while let Some(piece) = stock.pop() {
                got.extend_from_slice(&piece);
                pieces += 1;
            }
            prop_assert_eq!(got, all);
            prop_assert_eq!(stock.coalesced.capacity(), 0, "an empty stock keeps no buffer");
            let large = lengths.iter().filter(|length| **length >= LARGE_CHUNK_BYTES).count();
            prop_assert!(pieces <= 2 * large + 1, "{pieces} for {large} large ones");
        }
    }
}
