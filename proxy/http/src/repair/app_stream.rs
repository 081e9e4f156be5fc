//! The byte stream to an application, under the HTTP/2 library. It restores requests and repairs responses.

use super::BlockRepairer;
use super::carrier::restore_request;
use super::response::ResponseRules;
use crate::codec::detect::HTTP2_PREFACE;
use crate::frame::rewriter::{FrameEdit, FrameRewriter};
use crate::frame::{self, FrameHeader, HEADERS};
use crate::limits::Limits;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(crate) struct RepairingStream<S> {
    stream: S,
    outgoing: FrameRewriter,
    incoming: FrameRewriter,
    responses: BlockRepairer<ResponseRules>,
    max_head_bytes: Arc<OnceLock<u32>>,
}

impl<S> RepairingStream<S> {
    /// Boxed, because the futures of a connection hold its stream several times.
    pub(crate) fn boxed(stream: S, limits: &Limits) -> Box<Self> {
        Box::new(RepairingStream {
            stream,
            outgoing: FrameRewriter::outgoing(HTTP2_PREFACE.len()),
            incoming: FrameRewriter::incoming(0, limits),
            responses: BlockRepairer::new(limits),
            max_head_bytes: Arc::default(),
        })
    }

    /// Receives the application's SETTINGS_MAX_HEADER_LIST_SIZE, which the library ignores.
    pub(crate) fn max_head_bytes(&self) -> Arc<OnceLock<u32>> {
        Arc::clone(&self.max_head_bytes)
    }
}

fn restore(header: FrameHeader, frames: &[u8]) -> FrameEdit {
    if header.kind == HEADERS
        && let Some(block) = frame::header_block(header, frames).and_then(|block| restore_request(&block))
    {
        return FrameEdit::Replace(frame::encode_header_block(header, &block));
    }
    FrameEdit::Keep
}

impl<S: AsyncRead + Unpin> AsyncRead for RepairingStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let RepairingStream { stream, incoming, responses, max_head_bytes, .. } = self.get_mut();
        let mut edit = |header, frames: &[u8]| {
            if let Some(bytes) = frame::max_header_list_size(header, frames) {
                max_head_bytes.get_or_init(|| bytes);
            }
            responses.edit(header, frames)
        };
        while !ready!(incoming.poll_read(stream, cx, into, &mut edit))? {}
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RepairingStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let RepairingStream { stream, outgoing, .. } = self.get_mut();
        outgoing.poll_write(stream, cx, bytes, restore)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let RepairingStream { stream, outgoing, .. } = self.get_mut();
        ready!(outgoing.poll_write_output(stream, cx))?;
        Pin::new(stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let RepairingStream { stream, outgoing, .. } = self.get_mut();
        ready!(outgoing.poll_write_output(stream, cx))?;
        Pin::new(stream).poll_shutdown(cx)
    }
}
