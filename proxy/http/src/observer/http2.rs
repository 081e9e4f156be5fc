//! Follows the frames of an HTTP/2 connection. Only header blocks are copied.

use super::fields::{FieldDecoder, HeaderFields};
use super::{HeadBuffer, ObservedResponse, RequestRecorder};
use crate::attempt::is_cancellation;
use crate::codec::detect::HTTP2_PREFACE;
use crate::frame::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, FRAME_HEADER_BYTES, HEADERS, PADDED, PRIORITY, PUSH_PROMISE,
    RST_STREAM,
};
use crate::limits::Limits;
use crate::proxy_status::ProxyStatus;
use h2::Reason;
use sealane_balance::outcome::{AttemptEnd, Outcome};
use std::collections::BTreeMap;

/// Further concurrent streams of a connection are not observed.
const MAX_STREAMS: usize = 1024;

/// A complete frame, or a complete header block, that matters for a stream.
enum StreamEvent<'a> {
    Headers { fields: &'a HeaderFields, ends_stream: bool },
    End,
    Reset(Reason),
}

/// Reads the frames of one direction.
#[derive(Default)]
struct FrameReader {
    header: [u8; FRAME_HEADER_BYTES],
    header_length: usize,
    /// The payload of the current frame that has not arrived yet.
    remaining: usize,
    /// The current header block, and where the current frame's part of it begins.
    block: HeadBuffer,
    fragment_start: usize,
    /// The type and the flags of the frame that began the block.
    block_frame: (u8, u8),
    hpack: FieldDecoder,
    /// The error code of the current RST_STREAM frame.
    reset_code: u32,
}

impl FrameReader {
    fn read(
        &mut self,
        mut bytes: &[u8],
        limits: &Limits,
        mut on_event: impl FnMut(u32, StreamEvent<'_>),
    ) -> Option<()> {
        while !bytes.is_empty() {
            if self.header_length < FRAME_HEADER_BYTES {
                let part = bytes.split_off(..bytes.len().min(FRAME_HEADER_BYTES - self.header_length))?;
                self.header[self.header_length..][..part.len()].copy_from_slice(part);
                self.header_length += part.len();
                if self.header_length < FRAME_HEADER_BYTES {
                    break;
                }
                self.remaining =
                    self.header[..3].iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
                self.fragment_start = self.block.bytes.len();
            }
            let payload = bytes.split_off(..bytes.len().min(self.remaining))?;
            self.remaining -= payload.len();
            if matches!(self.header[3], HEADERS | PUSH_PROMISE | CONTINUATION) {
                self.block.push(payload, limits)?;
            } else if self.header[3] == RST_STREAM {
                self.reset_code =
                    payload.iter().fold(self.reset_code, |code, byte| code << 8 | u32::from(*byte));
            }
            if self.remaining == 0 {
                self.header_length = 0;
                self.end_frame(&mut on_event)?;
            }
        }
        Some(())
    }

    fn end_frame(&mut self, on_event: &mut impl FnMut(u32, StreamEvent<'_>)) -> Option<()> {
        let [_, _, _, kind, flags, stream @ ..] = self.header;
        let stream = u32::from_be_bytes(stream) & (u32::MAX >> 1);
        match kind {
            DATA if flags & END_STREAM != 0 => on_event(stream, StreamEvent::End),
            RST_STREAM => on_event(stream, StreamEvent::Reset(self.reset_code.into())),
            HEADERS | PUSH_PROMISE => {
                self.block_frame = (kind, flags);
                self.strip_framing(kind, flags)?;
            }
            _ => {}
        }
        if matches!(kind, HEADERS | PUSH_PROMISE | CONTINUATION) && flags & END_HEADERS != 0 {
            let fields = self.hpack.decode(&self.block.bytes)?;
            if let (HEADERS, flags) = self.block_frame {
                on_event(stream, StreamEvent::Headers { fields, ends_stream: flags & END_STREAM != 0 });
            }
            // Keep a small buffer for the next block.
            if self.block.bytes.capacity() > 1024 {
                self.block = HeadBuffer::default()
            } else {
                self.block.bytes.clear()
            }
        }
        Some(())
    }

    /// Removes the padding, and the priority or the promised stream, from the first fragment of a block.
    fn strip_framing(&mut self, kind: u8, flags: u8) -> Option<()> {
        let (bytes, start) = (&mut self.block.bytes, self.fragment_start);
        let padding = if flags & PADDED != 0 { Some(usize::from(*bytes.get(start)?)) } else { None };
        let prefix = match kind {
            PUSH_PROMISE => 4,
            _ if flags & PRIORITY != 0 => 5,
            _ => 0,
        };
        let prefix = prefix + usize::from(padding.is_some());
        let end = bytes.len().checked_sub(padding.unwrap_or(0)).filter(|end| *end >= start + prefix)?;
        bytes.truncate(end);
        bytes.drain(start..start + prefix);
        Some(())
    }
}

pub(super) struct Http2Observer<T> {
    /// The part of the client's preface that has not arrived yet.
    preface: &'static [u8],
    client: FrameReader,
    server: FrameReader,
    last_stream: u32,
    streams: BTreeMap<u32, (T, ObservedResponse)>,
}

impl<T> Default for Http2Observer<T> {
    fn default() -> Self {
        let (client, server, streams) = Default::default();
        Http2Observer { preface: HTTP2_PREFACE, client, server, last_stream: 0, streams }
    }
}

fn number<N: std::str::FromStr>(digits: &[u8]) -> Option<N> {
    str::from_utf8(digits).ok()?.parse().ok()
}

impl<T> Http2Observer<T> {
    /// Continues an HTTP/1 connection after `Upgrade: h2c`. The request that offered it becomes stream 1.
    pub(super) fn after_upgrade(request: T) -> Self {
        let streams = BTreeMap::from([(1, (request, ObservedResponse::default()))]);
        Http2Observer { last_stream: 1, streams, ..Self::default() }
    }

    pub(super) fn on_client_bytes(
        &mut self,
        mut bytes: &[u8],
        recorder: &mut impl RequestRecorder<Request = T>,
        limits: &Limits,
    ) -> Option<()> {
        self.preface = self.preface.strip_prefix(bytes.split_off(..bytes.len().min(self.preface.len()))?)?;
        self.client.read(bytes, limits, |stream, event| match event {
            // A second block on a stream has its trailers.
            StreamEvent::Headers { fields, .. } if stream > self.last_stream => {
                self.last_stream = stream;
                if self.streams.len() < MAX_STREAMS {
                    self.streams.insert(stream, (recorder.begin(fields), ObservedResponse::default()));
                }
            }
            StreamEvent::Reset(_) => {
                if let Some((request, seen)) = self.streams.remove(&stream) {
                    recorder.end(request, seen.with_end(AttemptEnd::Interrupted(Outcome::Cancelled)));
                }
            }
            StreamEvent::Headers { .. } | StreamEvent::End => {}
        })
    }

    pub(super) fn on_server_bytes(
        &mut self,
        bytes: &[u8],
        recorder: &mut impl RequestRecorder<Request = T>,
        limits: &Limits,
    ) -> Option<()> {
        self.server.read(bytes, limits, |stream, event| {
            if let StreamEvent::Headers { fields, ends_stream } = event {
                let Some((request, seen)) = self.streams.get_mut(&stream) else { return };
                let status = number(&fields.status)
                    .filter(|status| (200..1000).contains(status))
                    .unwrap_or(seen.record.status);
                *seen = ObservedResponse::new(
                    status,
                    number(&fields.grpc_status),
                    ProxyStatus::parse(&fields.proxy_status),
                );
                if !ends_stream {
                    if status != 0 {
                        recorder.begin_response(request);
                    }
                    return;
                }
            }
            let end = match event {
                StreamEvent::Headers { .. } | StreamEvent::End => AttemptEnd::Complete,
                StreamEvent::Reset(reason) => AttemptEnd::Interrupted(match reason {
                    Reason::REFUSED_STREAM => Outcome::NotDelivered,
                    _ if is_cancellation(reason) => Outcome::Cancelled,
                    _ => Outcome::BrokenResponse,
                }),
            };
            if let Some((request, seen)) = self.streams.remove(&stream) {
                recorder.end(request, seen.with_end(end));
            }
        })
    }

    pub(super) fn close(self, recorder: &mut impl RequestRecorder<Request = T>) {
        self.streams.into_values().for_each(|(request, seen)| recorder.end(request, seen));
    }
}
