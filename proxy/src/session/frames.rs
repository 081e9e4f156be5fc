//! Finds the HTTP/2 frame boundaries in the bytes of a session. Pure.
//!
//! The HTTP/2 library uses about 256 bytes for each queued frame, however small, and keeps that memory until the session
//! ends. So it is given a limited number of frames at a time. This module reads only the frame lengths.

#[cfg(any(test, fuzzing))]
pub(crate) mod check;

/// The length of the client connection preface (RFC 9113, 3.4).
const PREFACE_LEN: usize = 24;
/// The size of the length field at the start of a frame.
const LENGTH_FIELD_LEN: u8 = 3;
/// The size of the frame header after the length field.
const HEADER_REST_LEN: usize = 6;

/// Tracks the position within the frames of a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FrameScanner {
    /// The bytes left before the next frame.
    to_next_frame: usize,
    /// The partly read length field, and how many of its bytes were read.
    length: (usize, u8),
}

impl FrameScanner {
    /// A frame scanner for the bytes that a client sends, which start with the HTTP/2 connection preface. A server's bytes
    /// start with a frame.
    pub(crate) fn for_client_bytes() -> Self {
        FrameScanner { to_next_frame: PREFACE_LEN, ..FrameScanner::default() }
    }

    /// Advances over `bytes`, decrementing `allowed` for each frame, and stops before a frame that would exceed it. Returns
    /// the bytes consumed.
    pub(super) fn advance(&mut self, bytes: &[u8], allowed: &mut usize) -> usize {
        let mut at = 0;
        loop {
            let skipped = self.to_next_frame.min(bytes.len() - at);
            self.to_next_frame -= skipped;
            at += skipped;
            let Some(byte) = bytes.get(at) else { return at };
            let (length, length_bytes) = self.length;
            if length_bytes == 0 {
                let Some(left) = allowed.checked_sub(1) else { return at };
                *allowed = left;
            }
            at += 1;
            self.length = (length << 8 | usize::from(*byte), length_bytes + 1);
            if self.length.1 == LENGTH_FIELD_LEN {
                self.to_next_frame = HEADER_REST_LEN + std::mem::take(&mut self.length).0;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn frame(length: usize) -> Vec<u8> {
        [&length.to_be_bytes()[5..], &vec![0xff; HEADER_REST_LEN + length]].concat()
    }

    #[test]
    fn stops_before_first_frame_over_the_limit() {
        let bytes = [vec![b'P'; PREFACE_LEN], frame(0), frame(70_000), frame(1)].concat();
        let (mut frames, mut allowed) = (FrameScanner::for_client_bytes(), 2);
        let passed = frames.advance(&bytes, &mut allowed);
        assert_eq!((&bytes[passed..], allowed), (&frame(1)[..], 0));
        assert_eq!(frames.advance(&bytes[passed..], &mut allowed), 0);
    }

    proptest! {
        #[test]
        fn frame_scan_is_independent_of_chunking(
            how: [u8; 2],
            lengths in proptest::collection::vec(0usize..300, 0..40),
            rest in proptest::collection::vec(any::<u8>(), 0..40),
        ) {
            let frames: Vec<u8> = lengths.into_iter().flat_map(frame).collect();
            check::check(&[&how[..], &frames, &rest].concat());
        }
    }
}
