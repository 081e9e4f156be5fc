//! Sends an HTTP/1 request to an HTTP/2 backend. One stream of a shared connection acts as its upstream connection.

use super::edit::RequestView;
use super::request::RequestForwarder;
use super::{AfterRequest, wait};
use crate::budget::FREE_BYTES;
use crate::client_pools::{ClientPools, PendingCheckout, head_size};
use crate::codec::translate::{BodyEncoder, decode_request, encode_response, set_scheme};
use crate::codec::{BodyFraming, ParseError, RequestHead};
use crate::dispatch::Dispatch;
use crate::error::{ProxyError, ProxyErrorKind};
use crate::event::{AttemptFailure, RequestEvent};
use crate::grpc::{grpc_status, is_grpc};
use crate::limits::Limits;
use crate::plan::{edit_header_map, hide_details};
use crate::pool::http2::{CheckoutError, StreamPermit};
use crate::proxy_status::ProxyStatus;
use crate::repair::carrier;
use crate::selector::EndpointSelector;
use crate::steps::{self, or_timeout, report};
use crate::stream::UpstreamStream;
use crate::translated_body::BodyWriter;
use h2::client::ResponseFuture;
use h2::{Reason, RecvStream};
use http::Response;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};

/// Picks endpoints until one takes the request's head. The selector limits the number of attempts.
pub(super) async fn open_stream(
    client: &mut (impl AsyncRead + Unpin),
    request: &mut RequestForwarder<'_>,
    dispatch: &mut impl Dispatch,
) -> Result<Box<dyn UpstreamStream>, AfterRequest> {
    let invalid = |error| AfterRequest::Reply(ProxyError::invalid_request(error));
    let pools = ClientPools::shared(*request.limits);
    loop {
        let bytes = &request.unsent()[..request.head.len];
        let mut head = decode_request(&RequestView::new(bytes), &request.head, bytes).map_err(invalid)?;
        set_scheme(&mut head, dispatch.selector().has_tls_backend());
        let picked = steps::pick(dispatch).map_err(AfterRequest::Reply)?;
        let (size, mut pending) = (head_size(&head), PendingCheckout::default());
        let checkout = wait(client, request, dispatch, |dispatch, cx| {
            let permit = pools.poll_checkout_for_head(size, dispatch.selector(), &picked, &mut pending, cx);
            or_timeout(permit.map(Ok), dispatch, cx)
        });
        let is_grpc = is_grpc(head.headers());
        match checkout.await? {
            Ok(mut permit) => match permit.send(head, request.head.body == BodyFraming::None) {
                Ok((response, send)) => {
                    let peer = dispatch.forwarded_peer().or(request.limits.peer);
                    let body = BodyWriter::new(send, request.head.body, &Limits { peer, ..*request.limits });
                    let upstream = Http2Upstream::new(request.head.clone(), body, response, permit);
                    return Ok(Box::new(Http2Upstream { is_grpc, ..upstream }));
                }
                Err(error) if error.is_io() || error.is_go_away() => {
                    permit.retire_connection();
                    report(dispatch, RequestEvent::Failed(AttemptFailure::Stale));
                }
                Err(_) => return Err(invalid(ParseError::Invalid("the head is not valid in HTTP/2"))),
            },
            Err(CheckoutError::Final(error)) => return Err(AfterRequest::Reply(error)),
            Err(CheckoutError::Refused(error)) => {
                report(dispatch, RequestEvent::Failed(AttemptFailure::Refused(&error)));
            }
        }
        report(dispatch, RequestEvent::Resent);
    }
}

enum ResponseState {
    Head(ResponseFuture),
    Body(RecvStream, BodyEncoder),
    Done,
    Failed(h2::Error),
}

struct Http2Upstream {
    request: RequestHead,
    /// How many bytes of the HTTP/1 head are still to be written. They are discarded, because the HEADERS frame is sent.
    unwritten_head: usize,
    body: BodyWriter,
    response: ResponseState,
    /// The response in HTTP/1. Its flow-control credit returns only when all of it is consumed.
    output: Vec<u8>,
    consumed: usize,
    credit: usize,
    permit: StreamPermit,
    is_grpc: bool,
    grpc_status: Option<u8>,
}

impl Http2Upstream {
    fn new(request: RequestHead, body: BodyWriter, response: ResponseFuture, permit: StreamPermit) -> Self {
        let (unwritten_head, response) = (request.len, ResponseState::Head(response));
        Http2Upstream {
            request,
            unwritten_head,
            body,
            response,
            output: Vec::new(),
            consumed: 0,
            credit: 0,
            permit,
            is_grpc: false,
            grpc_status: None,
        }
    }

    /// Takes all frames out of the HTTP/2 library, which stores small ones at a high cost.
    fn receive(&mut self, cx: &mut Context<'_>) {
        if let Poll::Ready(Err(error)) = self.poll_frames(cx) {
            if error.is_io() || error.is_go_away() {
                self.permit.retire_connection();
            } else if error.is_remote() {
                self.permit.record_end();
            }
            self.response = ResponseState::Failed(error);
        }
    }

    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        let (out, malformed) = (&mut self.output, |_: ParseError| h2::Error::from(Reason::PROTOCOL_ERROR));
        if let ResponseState::Head(response) = &mut self.response {
            while let Some(interim) = ready!(response.poll_informational(cx)) {
                let interim = interim?;
                // Flow control does not limit interim responses, so those that the client does not read are dropped.
                if out.len() < FREE_BYTES {
                    encode_response(&interim, false, &self.request, out).map_err(malformed)?;
                }
            }
            let (mut head, body) = ready!(Pin::new(response).poll(cx))?.into_parts();
            carrier::restore_response(&mut head);
            self.grpc_status = grpc_status(&head.headers);
            // The HTTP/1 engine hides a sidecar's details only if the HTTP status is an error.
            if head.status.is_success()
                && let Some(error) =
                    ProxyStatus::of_http2(&head.headers, head.status.as_u16(), self.grpc_status)
            {
                let edits = hide_details(error);
                edit_header_map(&mut head.headers, &edits);
            }
            let framing =
                encode_response(&Response::from_parts(head, ()), body.is_end_stream(), &self.request, out);
            self.response = ResponseState::Body(body, BodyEncoder::new(framing.map_err(malformed)?));
        }
        if let ResponseState::Body(body, encoder) = &mut self.response {
            while let Some(data) = ready!(body.poll_data(cx)).transpose()? {
                self.credit += data.len();
                encoder.data(&data, out).map_err(malformed)?;
            }
            let trailers = ready!(body.poll_trailers(cx))?;
            self.grpc_status = trailers.as_ref().and_then(grpc_status).or(self.grpc_status);
            encoder.end(trailers.as_ref(), out).map_err(malformed)?;
            self.response = ResponseState::Done;
            if self.body.is_done() {
                self.permit.record_end();
            }
        }
        Poll::Ready(Ok(()))
    }

    fn error(&self) -> Option<&h2::Error> {
        if let ResponseState::Failed(error) = &self.response { Some(error) } else { None }
    }
}

impl UpstreamStream for Http2Upstream {
    fn is_accepted(&self) -> bool {
        true
    }

    fn refusal(&self) -> Option<ProxyError> {
        let error = self.error().filter(|error| error.is_remote())?;
        (error.is_go_away() || error.reason() == Some(Reason::REFUSED_STREAM))
            .then(|| ProxyError::new(ProxyErrorKind::Unavailable, "the application refused the stream"))
    }

    fn is_stale(&self) -> bool {
        self.error().is_some_and(|error| {
            error.is_go_away() && error.is_remote() || error.is_io() && self.permit.is_reused
        })
    }

    fn grpc_status(&self) -> Option<u8> {
        self.grpc_status.filter(|_| self.is_grpc)
    }

    fn is_reusable(&mut self) -> bool {
        false
    }

    fn round_trip(&self) -> Duration {
        self.permit.round_trip()
    }

    fn poll_blocked(&mut self, cx: &mut Context<'_>) {
        self.receive(cx);
    }
}

impl AsyncBufRead for Http2Upstream {
    fn poll_fill_buf(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let this = self.get_mut();
        if this.output.is_empty() {
            this.receive(cx);
        }
        match this.response {
            _ if !this.output.is_empty() => Poll::Ready(Ok(&this.output[this.consumed..])),
            ResponseState::Done => Poll::Ready(Ok(&[])),
            ResponseState::Failed(_) => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            ResponseState::Head(_) | ResponseState::Body(..) => Poll::Pending,
        }
    }

    fn consume(self: Pin<&mut Self>, length: usize) {
        let this = self.get_mut();
        this.consumed += length;
        if this.consumed == this.output.len() {
            (this.output, this.consumed) = (Vec::new(), 0);
            if let ResponseState::Body(body, _) = &mut this.response {
                // This fails only for a closed stream, which needs no credit.
                let _ = body.flow_control().release_capacity(std::mem::take(&mut this.credit));
            }
        }
    }
}

impl AsyncRead for Http2Upstream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let bytes = ready!(self.as_mut().poll_fill_buf(cx))?;
        let length = bytes.len().min(into.remaining());
        into.put_slice(&bytes[..length]);
        self.consume(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Http2Upstream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let skipped = self.unwritten_head.min(bytes.len());
        self.unwritten_head -= skipped;
        if skipped > 0 {
            return Poll::Ready(Ok(skipped));
        }
        // The reset ends the wait for a response. It does nothing if the application has ended the stream.
        let written = ready!(self.body.poll_write(cx, bytes));
        Poll::Ready(written.inspect_err(|_| self.body.send.send_reset(Reason::CANCEL)))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // HTTP/2 cannot pass a client's FIN on. Without the reset, the application would never learn that its client has left.
        self.body.send.send_reset(Reason::CANCEL);
        Poll::Ready(Ok(()))
    }
}
