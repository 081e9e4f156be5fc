//! Replaces, removes and inserts frames in one direction of an HTTP/2 connection.
//!
//! A head is the header of a DATA frame, a header block with all its frames, or any other frame. The rewriter holds a head back
//! until it is complete. It never holds the payload of a DATA frame, and copies nothing while heads arrive whole and stay
//! unchanged.
//!
//! Invariant: the output does not depend on how the input is split.

use super::{CONTINUATION, DATA, END_HEADERS, FRAME_HEADER_BYTES, FrameHeader, HEADERS, MAX_PAYLOAD_BYTES};
use crate::limits::Limits;
use bytes::{Buf, BytesMut};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A reader yields after this many frames, so that the streams take them. The library ends a connection if too many wait.
const MAX_FRAMES_PER_TURN: u64 = 2048;

/// This many empty DATA frames in a row are removed, because the library allows only 100 in a connection's whole life. It gets any
/// further ones, and so still ends a flood.
const MAX_EMPTY_DATA_FRAMES: u16 = 1000;

/// What becomes of a head.
pub(crate) enum FrameEdit {
    Keep,
    /// These frames take its place.
    Replace(Vec<u8>),
}

/// Why the rewriter cannot follow a connection any further.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("an HTTP/2 frame is too large")]
    TooLarge,
    #[error("an HTTP/2 header block has too many CONTINUATION frames")]
    TooManyContinuations,
    #[error("another frame interrupts an HTTP/2 header block")]
    InterruptedBlock,
}

impl From<FrameError> for io::Error {
    fn from(error: FrameError) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

#[derive(Default)]
pub(crate) struct FrameRewriter {
    max_payload_bytes: usize,
    /// The most frames without END_HEADERS in a header block.
    max_open_frames: usize,
    /// The rest of the preface, or of the payload of a DATA frame.
    passing: usize,
    unfinished: Vec<u8>,
    heads: u64,
    heads_at_last_yield: u64,
    /// The empty DATA frames since the last one with data.
    empty_data_frames: u16,
    /// Frames that wait for the end of the current DATA frame.
    inserted: Vec<u8>,
    output: BytesMut,
    /// Input that waits until the output is taken, because a repair can make a header block much larger.
    backlog: Vec<u8>,
    error: Option<FrameError>,
}

impl FrameRewriter {
    /// For the bytes of a peer. The limits equal those of the HTTP/2 library, so that it answers a violation with its GOAWAY.
    pub(crate) fn incoming(preface_bytes: usize, limits: &Limits) -> Self {
        let frames = limits.max_head_bytes / MAX_PAYLOAD_BYTES;
        FrameRewriter {
            max_payload_bytes: MAX_PAYLOAD_BYTES,
            max_open_frames: 1 + (frames + frames / 4).max(5),
            passing: preface_bytes,
            ..Self::default()
        }
    }

    /// For the bytes that the HTTP/2 library writes.
    pub(crate) fn outgoing(preface_bytes: usize) -> Self {
        FrameRewriter {
            max_payload_bytes: usize::MAX,
            max_open_frames: usize::MAX,
            passing: preface_bytes,
            ..Self::default()
        }
    }

    /// The number of complete heads so far.
    pub(crate) fn heads(&self) -> u64 {
        self.heads
    }

    pub(crate) fn unfinished_bytes(&self) -> usize {
        self.unfinished.len()
    }

    /// Adds a frame at the next frame boundary outside a header block.
    pub(crate) fn insert(&mut self, frame: &[u8]) {
        if self.passing == 0 {
            self.output.extend_from_slice(frame);
        } else {
            self.inserted.extend_from_slice(frame);
        }
    }

    /// Reads once from `stream`, unless output is waiting. `edit` gets each head except those of DATA frames.
    /// Returns false if everything that was read is held back or removed, so that the caller must read again.
    pub(crate) fn poll_read(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
        edit: impl FnMut(FrameHeader, &[u8]) -> FrameEdit,
    ) -> Poll<io::Result<bool>> {
        let start = into.filled().len();
        if self.output.is_empty() {
            if let Some(error) = self.error {
                return Poll::Ready(Err(error.into()));
            }
            if self.heads >= self.heads_at_last_yield + MAX_FRAMES_PER_TURN {
                self.heads_at_last_yield = self.heads;
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            if self.backlog.is_empty() {
                ready!(Pin::new(stream).poll_read(cx, into))?;
            } else {
                let length = self.backlog.len().min(into.remaining());
                into.put_slice(self.backlog.drain(..length).as_slice());
            }
            if into.filled().len() == start {
                return Poll::Ready(Ok(true));
            }
            let unchanged = self.rewrite(&into.filled()[start..], edit);
            into.set_filled(start + unchanged);
        }
        if self.output.is_empty() {
            return Poll::Ready(Ok(into.filled().len() > start));
        }
        let length = self.output.len().min(into.remaining());
        into.put_slice(&self.output[..length]);
        self.consume_output(length);
        Poll::Ready(Ok(true))
    }

    /// Takes all of `bytes` once the earlier output is written. What `stream` does not accept at once waits in the output.
    pub(crate) fn poll_write(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
        bytes: &[u8],
        edit: impl FnMut(FrameHeader, &[u8]) -> FrameEdit,
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_write_output(stream, cx))?;
        let mut unchanged = &bytes[..self.rewrite(bytes, edit)];
        // The bytes are parsed, so they count as taken even if this write fails. Writing the output then reports the failure.
        while self.output.is_empty()
            && !unchanged.is_empty()
            && let Poll::Ready(Ok(length @ 1..)) = Pin::new(&mut *stream).poll_write(cx, unchanged)
        {
            unchanged = &unchanged[length..];
        }
        if !unchanged.is_empty() {
            let rest = std::mem::replace(&mut self.output, unchanged.into());
            self.output.extend_from_slice(&rest);
        }
        Poll::Ready(Ok(bytes.len()))
    }

    /// Ready when no output waits.
    pub(crate) fn poll_write_output(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            match ready!(Pin::new(&mut *stream).poll_write(cx, &self.output))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                length => self.consume_output(length),
            }
        }
        Poll::Ready(self.error.map_or(Ok(()), |error| Err(error.into())))
    }

    fn consume_output(&mut self, length: usize) {
        self.output.advance(length);
        if self.output.is_empty() {
            self.output = BytesMut::new();
        }
    }

    /// Takes the next bytes. Returns how many at their start stay as they are. What follows those is in `output`.
    fn rewrite(&mut self, bytes: &[u8], mut edit: impl FnMut(FrameHeader, &[u8]) -> FrameEdit) -> usize {
        let (mut at, mut unchanged) = (0, 0);
        while at < bytes.len() && self.error.is_none() {
            let rest = &bytes[at..];
            if self.output.len() > self.max_payload_bytes {
                self.backlog.splice(..0, rest.iter().copied());
                break;
            }
            let (length, is_kept) = if self.passing > 0 {
                let length = self.passing.min(rest.len());
                self.passing -= length;
                (length, true)
            } else if self.unfinished.is_empty()
                && let Some(head) = self.head_length(rest).ok().and_then(|length| rest.get(..length))
            {
                (head.len(), self.end_head(head, &mut edit))
            } else {
                (self.collect(rest, &mut edit), false)
            };
            if is_kept && unchanged == at && self.output.is_empty() {
                unchanged += length;
            } else if is_kept {
                self.output.extend_from_slice(&rest[..length]);
            }
            if self.passing == 0 && !self.inserted.is_empty() {
                self.output.extend_from_slice(&std::mem::take(&mut self.inserted));
            }
            at += length;
        }
        unchanged
    }

    /// The length of the head at the start of `bytes`. If that is more than `bytes` has, it is a lower bound.
    #[inline(always)]
    fn head_length(&self, bytes: &[u8]) -> Result<usize, FrameError> {
        let Some(first) = FrameHeader::parse(bytes) else { return Ok(FRAME_HEADER_BYTES) };
        if first.kind == DATA {
            return Ok(FRAME_HEADER_BYTES);
        }
        let (mut frame, mut length, mut open_frames) = (first, 0, 0);
        loop {
            if frame.length > self.max_payload_bytes {
                return Err(FrameError::TooLarge);
            }
            length += FRAME_HEADER_BYTES + frame.length;
            let Some(rest) = bytes.get(length..) else { return Ok(length) };
            if open_frames > 0 && (frame.kind != CONTINUATION || frame.stream != first.stream) {
                return Err(FrameError::InterruptedBlock);
            }
            if first.kind != HEADERS || frame.has(END_HEADERS) {
                return Ok(length);
            }
            open_frames += 1;
            if open_frames > self.max_open_frames {
                return Err(FrameError::TooManyContinuations);
            }
            let Some(next) = FrameHeader::parse(rest) else { return Ok(length + FRAME_HEADER_BYTES) };
            frame = next;
        }
    }

    /// Adds to the unfinished head. Returns how many bytes it took.
    #[cold]
    fn collect(&mut self, bytes: &[u8], edit: &mut impl FnMut(FrameHeader, &[u8]) -> FrameEdit) -> usize {
        let (mut head, mut taken) = (std::mem::take(&mut self.unfinished), 0);
        let is_kept = loop {
            match self.head_length(&head).map(|length| length - head.len()) {
                Ok(0) => break self.end_head(&head, edit),
                Ok(_) if taken == bytes.len() => {
                    self.unfinished = head;
                    return taken;
                }
                Ok(missing) => {
                    let end = bytes.len().min(taken + missing);
                    head.extend_from_slice(&bytes[taken..end]);
                    taken = end;
                }
                // The library gets the invalid frames, and ends the connection with the right error code.
                Err(error) => {
                    self.error = Some(error);
                    break true;
                }
            }
        };
        if is_kept {
            self.output.extend_from_slice(&head);
        }
        taken
    }

    /// Returns whether a complete head stays. Otherwise its replacement is in `output`.
    #[inline(always)]
    fn end_head(&mut self, head: &[u8], edit: &mut impl FnMut(FrameHeader, &[u8]) -> FrameEdit) -> bool {
        let header = FrameHeader::parse(head).expect("a complete head begins with a frame header");
        self.heads += 1;
        if header.kind == DATA {
            self.passing = header.length;
            let is_empty = header.length == 0 && header.flags == 0 && header.stream != 0;
            self.empty_data_frames = if is_empty { self.empty_data_frames.saturating_add(1) } else { 0 };
            return !is_empty || self.empty_data_frames > MAX_EMPTY_DATA_FRAMES;
        }
        let FrameEdit::Replace(frames) = edit(header, head) else { return true };
        self.output.extend_from_slice(&frames);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expanded_blocks_are_produced_one_at_a_time() {
        let input: Vec<u8> =
            (0..100).flat_map(|stream| crate::frame::encode(HEADERS, END_HEADERS, stream, &[])).collect();
        let (mut rewriter, mut input) = (FrameRewriter::incoming(0, &Limits::DEFAULT), &input[..]);
        let (mut buffer, mut cx) = (vec![0; 20_000], Context::from_waker(std::task::Waker::noop()));
        for stream in 0..100 {
            let expand =
                |header: FrameHeader, _: &[u8]| FrameEdit::Replace(vec![header.stream as u8; 20_000]);
            assert!(
                rewriter.poll_read(&mut input, &mut cx, &mut ReadBuf::new(&mut buffer), expand).is_ready()
            );
            assert_eq!((buffer[0], rewriter.output.len()), (stream, 0));
        }
    }
}
