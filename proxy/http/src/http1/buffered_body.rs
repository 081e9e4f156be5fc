//! Replaces the chunked body of a request with one of a declared length. Many WSGI and FastCGI servers read no other.

use super::edit::edit_head;
use super::{AfterRequest, ClientConnection, ConnectionEnd};
use crate::budget::{self, Purpose};
use crate::codec::{BodyScanner, ParseError, RequestHead, parse_request};
use crate::error::ProxyError;
use crate::idle::IdleTimer;
use crate::plan::HeaderEdit;
use std::future::poll_fn;
use std::task::Poll;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

const CLIENT_GONE: AfterRequest = AfterRequest::End(ConnectionEnd::Reset);

fn invalid(error: ParseError) -> AfterRequest {
    AfterRequest::Reply(ProxyError::invalid_request(error))
}

impl<C: AsyncRead + AsyncWrite + Unpin> ClientConnection<'_, C> {
    /// Reads the whole body, and returns the request's new head. Trailers are dropped.
    pub(super) async fn buffer_body(
        &mut self,
        head: RequestHead,
        max_bytes: u32,
    ) -> Result<RequestHead, AfterRequest> {
        if head.expects_continue {
            let written = self.client.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").await;
            written.and(self.client.flush().await).map_err(|_| CLIENT_GONE)?;
        }
        let mut limits = self.limits;
        limits.limit_body(max_bytes.into());
        let (mut body, mut end) = (BodyScanner::request(head.body, &limits), head.len);
        loop {
            let mut payload = Vec::new();
            let scanned = body.decode(&self.buffer.bytes[end..], &mut payload).map_err(invalid)?;
            self.buffer.bytes.splice(end..end + scanned, payload.iter().copied());
            end += payload.len();
            if body.is_done() {
                break;
            }
            self.read_body_part().await?;
        }
        let mut edits = Vec::from(["Transfer-Encoding", "Trailer", "Expect"].map(HeaderEdit::remove));
        edits.push(HeaderEdit::set("Content-Length", (end - head.len).to_string()));
        let mut edited = Vec::new();
        edit_head(&self.buffer.bytes[..head.len], &edits, &mut edited);
        self.buffer.bytes.splice(..head.len, edited);
        let head = parse_request(&self.buffer.bytes, &self.limits).map_err(invalid)?;
        head.ok_or_else(|| invalid(ParseError::Invalid("the head is incomplete")))
    }

    async fn read_body_part(&mut self) -> Result<(), AfterRequest> {
        if !self.buffer.make_room(Purpose::Optional) {
            return Err(AfterRequest::Reply(budget::exhausted()));
        }
        let mut pause = IdleTimer::default();
        poll_fn(|cx| match self.buffer.poll_read(self.client, cx) {
            Poll::Ready(Ok(1..)) => Poll::Ready(Ok(())),
            Poll::Ready(_) => Poll::Ready(Err(CLIENT_GONE)),
            Poll::Pending => pause
                .poll_expired(self.limits.body_timeout(), cx)
                .map(|()| Err(AfterRequest::Reply(ProxyError::body_timeout()))),
        })
        .await
    }
}
