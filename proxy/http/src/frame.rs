//! The layout of HTTP/2 frames (RFC 9113, section 4).

pub(crate) mod rewriter;

use std::borrow::Cow;

pub(crate) const FRAME_HEADER_BYTES: usize = 9;
const PRIORITY_BYTES: usize = 5;
/// The largest payload that every peer accepts. The proxy announces no larger one.
pub(crate) const MAX_PAYLOAD_BYTES: usize = 16 * 1024;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const ACK: u8 = 0x1;
pub(crate) const END_STREAM: u8 = 0x1;
pub(crate) const END_HEADERS: u8 = 0x4;
pub(crate) const PADDED: u8 = 0x8;
pub(crate) const PRIORITY: u8 = 0x20;

/// The debug data of the GOAWAY with which a gRPC server refuses a ping rate.
pub(crate) const TOO_MANY_PINGS: &str = "too_many_pings";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub(crate) length: usize,
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
}

impl FrameHeader {
    /// Reads the header at the start of `bytes`; `None` if it is incomplete.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let [high, middle, low, kind, flags, stream @ ..] = *bytes.first_chunk::<FRAME_HEADER_BYTES>()?;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        Some(FrameHeader { length, kind, flags, stream: u32::from_be_bytes(stream) & (u32::MAX >> 1) })
    }

    pub(crate) fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// Encodes one frame.
pub(crate) fn encode(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The SETTINGS_MAX_HEADER_LIST_SIZE of a frame, if it is a SETTINGS frame with that setting.
#[inline]
pub(crate) fn max_header_list_size(header: FrameHeader, frame: &[u8]) -> Option<u32> {
    let (settings, _) = frame.get(FRAME_HEADER_BYTES..).filter(|_| header.kind == SETTINGS)?.as_chunks::<6>();
    settings.iter().rev().find_map(|setting| match setting {
        [0, 6, value @ ..] => Some(u32::from_be_bytes(*value)),
        _ => None,
    })
}

/// The header block in a HEADERS frame and its CONTINUATION frames; `None` if the padding or the priority does not fit.
#[inline(always)]
pub(crate) fn header_block(header: FrameHeader, frames: &[u8]) -> Option<Cow<'_, [u8]>> {
    let (mut first, mut rest) = frames.get(FRAME_HEADER_BYTES..)?.split_at_checked(header.length)?;
    let padding = if header.has(PADDED) { usize::from(*first.split_off_first()?) } else { 0 };
    let start = if header.has(PRIORITY) { PRIORITY_BYTES } else { 0 };
    let mut block = Cow::Borrowed(first.get(start..first.len().checked_sub(padding)?)?);
    while let Some(next) = FrameHeader::parse(rest) {
        let frame = rest.split_off(..FRAME_HEADER_BYTES + next.length)?;
        block.to_mut().extend_from_slice(&frame[FRAME_HEADER_BYTES..]);
    }
    Some(block)
}

/// Encodes a header block with the stream and the END_STREAM flag of `original`.
pub(crate) fn encode_header_block(original: FrameHeader, mut block: &[u8]) -> Vec<u8> {
    let (mut frames, mut kind, mut flags) = (Vec::new(), HEADERS, original.flags & END_STREAM);
    while block.len() > MAX_PAYLOAD_BYTES {
        frames.extend(encode(kind, flags, original.stream, &block[..MAX_PAYLOAD_BYTES]));
        (block, kind, flags) = (&block[MAX_PAYLOAD_BYTES..], CONTINUATION, 0);
    }
    frames.extend(encode(kind, flags | END_HEADERS, original.stream, block));
    frames
}
