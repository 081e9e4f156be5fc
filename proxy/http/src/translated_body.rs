//! Adapters between the body of an HTTP/2 stream and the bytes of an HTTP/1 body.

use crate::budget::{FREE_BYTES, Purpose, Reservation};
use crate::codec::translate::{BodyEncoder, decode_trailers};
use crate::codec::{BodyFraming, BodyScanner};
use crate::frame_size::FrameSizer;
use crate::grpc::grpc_status;
use crate::limits::Limits;
use bytes::Bytes;
use h2::SendStream;
use http::HeaderMap;
use std::io;
use std::task::{Context, Poll, ready};
use tokio::io::ReadBuf;

/// The size limit of a [`BodyPart`]. It waits outside the buffer budget.
pub(crate) const MAX_PART_BYTES: usize = FREE_BYTES;

pub(crate) enum BodyPart {
    Data(Bytes),
    /// The end of the stream, with its trailers.
    End(Option<HeaderMap>),
}

/// Yields the body of an HTTP/2 request in HTTP/1 framing.
pub(crate) struct BodyReader {
    encoder: BodyEncoder,
    output: Vec<u8>,
    /// Only a tunnel ends with EOF. After a request, a half-close would end the upstream connection.
    has_eof: bool,
}

impl BodyReader {
    pub(crate) fn new(framing: BodyFraming) -> Self {
        let has_eof = framing == BodyFraming::UntilClose;
        BodyReader { encoder: BodyEncoder::new(framing), output: Vec::new(), has_eof }
    }

    /// Encodes the parts that have arrived, up to about the size of one. Returns the unread bytes.
    pub(crate) fn fill(&mut self, mut next: impl FnMut() -> Poll<BodyPart>) -> io::Result<&mut Vec<u8>> {
        while self.output.len() < MAX_PART_BYTES && !self.encoder.is_done() {
            let encoded = match next() {
                Poll::Ready(BodyPart::Data(data)) => self.encoder.data(&data, &mut self.output),
                Poll::Ready(BodyPart::End(trailers)) => self.encoder.end(trailers.as_ref(), &mut self.output),
                Poll::Pending => break,
            };
            encoded.map_err(io::Error::other)?;
        }
        Ok(&mut self.output)
    }

    pub(crate) fn poll_read(
        &mut self,
        into: &mut ReadBuf<'_>,
        next: impl FnMut() -> Poll<BodyPart>,
    ) -> Poll<io::Result<()>> {
        if self.output.is_empty() && self.fill(next)?.is_empty() {
            self.output = Vec::new();
            return if self.has_eof && self.encoder.is_done() { Poll::Ready(Ok(())) } else { Poll::Pending };
        }
        let length = self.output.len().min(into.remaining());
        into.put_slice(self.output.drain(..length).as_slice());
        Poll::Ready(Ok(()))
    }
}

/// Sends an HTTP/1 body on an HTTP/2 stream. It takes payload only as fast as the stream's window allows.
pub(crate) struct BodyWriter {
    pub(crate) send: SendStream<Bytes>,
    /// The gRPC status in the trailers.
    pub(crate) grpc_status: Option<u8>,
    scanner: BodyScanner,
    sizer: FrameSizer,
    trailers: Vec<u8>,
    reservation: Reservation,
}

impl BodyWriter {
    /// For `BodyFraming::None`, the HEADERS frame must have ended the stream.
    pub(crate) fn new(send: SendStream<Bytes>, framing: BodyFraming, limits: &Limits) -> Self {
        BodyWriter {
            send,
            grpc_status: None,
            scanner: BodyScanner::response(framing, limits),
            sizer: FrameSizer::new(),
            trailers: Vec::new(),
            reservation: Reservation::new(limits.peer),
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.scanner.is_done()
    }

    /// Takes either payload or chunked framing from the start of `bytes`.
    pub(crate) fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let payload = self.scanner.payload_length(bytes.len());
        if payload == 0 {
            return Poll::Ready(self.write_framing(bytes));
        }
        let length = ready!(self.sizer.poll_length(&mut self.send, payload, cx)).map_err(io::Error::other)?;
        self.scanner.scan(&bytes[..length]).map_err(io::Error::other)?;
        let sent = self.send.send_data(Bytes::copy_from_slice(&bytes[..length]), self.scanner.is_done());
        Poll::Ready(sent.map(|()| length).map_err(io::Error::other))
    }

    fn write_framing(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let is_trailer = !self.trailers.is_empty() || self.scanner.is_at_trailer_start();
        let length = self.scanner.scan_framing(bytes).map_err(io::Error::other)?;
        if is_trailer {
            self.trailers.extend_from_slice(&bytes[..length]);
            if !self.reservation.try_cover(self.trailers.len(), Purpose::Head) {
                return Err(io::ErrorKind::OutOfMemory.into());
            }
        }
        if length > 0 && self.is_done() {
            let sent = match decode_trailers(&self.trailers).map_err(io::Error::other)? {
                trailers if trailers.is_empty() => self.send.send_data(Bytes::new(), true),
                trailers => {
                    self.grpc_status = grpc_status(&trailers);
                    self.send.send_trailers(trailers)
                }
            };
            sent.map_err(io::Error::other)?;
        }
        Ok(length)
    }

    /// The HTTP/1 sender has closed. Fails if that truncates the body.
    pub(crate) fn close(&mut self) -> io::Result<()> {
        if self.scanner.end_by_close() {
            self.send.send_data(Bytes::new(), true).map_err(io::Error::other)?;
        }
        if self.is_done() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}
