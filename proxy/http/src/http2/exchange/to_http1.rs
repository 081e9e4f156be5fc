//! Sends an HTTP/2 request to an HTTP/1 backend. The stream acts as a client of the HTTP/1 engine, which applies the plan, and
//! pools and retries as for any request.

use super::response::FLUSH_DELAY;
use super::{Exchange, ExchangeError, cancelled, request_error};
use crate::codec::translate::{decode_response, encode_request};
use crate::codec::{BodyFraming, ParseError, RequestHead, ResponseHead, parse_response};
use crate::dispatch::Dispatch;
use crate::error::ProxyError;
use crate::event::RequestEvent;
use crate::filter::RequestFilter;
use crate::grpc::grpc_status;
use crate::http1::{ConnectionEnd, forward_translated};
use crate::http2::body::BodyForwarder;
use crate::idle::IdleTimer;
use crate::limits::Limits;
use crate::pool::http1::PoolClient;
use crate::pool::http2::lock;
use crate::steps::report;
use crate::stream::StreamUse;
use crate::translated_body::{BodyReader, BodyWriter};
use bytes::Bytes;
use h2::Reason;
use h2::ext::Protocol;
use h2::server::SendResponse;
use http::header::SEC_WEBSOCKET_ACCEPT;
use http::{Request, StatusCode};
use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Mutex;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, copy_bidirectional};

/// Whether a request is the extended CONNECT of a WebSocket (RFC 8441).
pub(in crate::http2) fn is_websocket<B>(head: &Request<B>) -> bool {
    head.extensions()
        .get::<Protocol>()
        .is_some_and(|protocol| protocol.as_str().eq_ignore_ascii_case("websocket"))
}

/// A nonce of 16 bytes in Base64, of whose alphabet hexadecimal digits are a part. It need not be secret.
fn websocket_key() -> Vec<u8> {
    format!("{:021x}A==", RandomState::new().hash_one(())).into_bytes()
}

impl<F: RequestFilter<D>, D: Dispatch> Exchange<'_, F, D> {
    /// Forwards the request and its response, and then the data of a WebSocket.
    pub(super) async fn forward_to_http1(&mut self, pooled: PoolClient) -> Result<(), ExchangeError> {
        let limits = &Limits { peer: self.peer(), ..self.plan.limits(self.client.limits) };
        let key = is_websocket(&self.head).then(websocket_key);
        let mut request = encode_request(&self.head, self.request_body.is_sent(), key.as_deref(), limits)
            .map_err(ProxyError::invalid_request)?;
        self.head = Request::default();
        let _reservation = self.reserve_head(request.bytes.len())?;
        let Exchange { request_body: body, respond, filters, dispatch, plan, .. } = self;
        poll_fn(|cx| Poll::Ready(body.poll_queue(cx))).await.map_err(request_error)?;
        // A small body goes out in one write with its head, and its request can be repeated.
        let mut reader = BodyReader::new(request.head.body);
        let start = reader.fill(|| body.take_part()).map_err(|_| ExchangeError::Cancelled(Reason::CANCEL))?;
        request.bytes.append(start);
        body.track_rest(dispatch);
        let stream = Mutex::new(TranslatedStream {
            limits,
            request: request.head.clone(),
            body,
            reader,
            respond,
            parsed_head: None,
            writer: None,
            unread: IdleTimer::default(),
            error: None,
            is_grpc: self.is_grpc,
            grpc_status: None,
        });
        let ended = {
            let mut forwarding = pin!(async {
                let (client, on_head) = (&mut StreamHandle(&stream), StreamHandle::set_parsed_head);
                let plan = plan.0.as_deref();
                match forward_translated(client, on_head, request, *limits, pooled, plan, dispatch).await? {
                    ConnectionEnd::Close => Ok(true),
                    ConnectionEnd::Reset => Ok(false),
                    ConnectionEnd::Upgrade(mut upstream) => {
                        upstream.set_use(StreamUse::Upgraded);
                        lock(&stream).reader = BodyReader::new(BodyFraming::UntilClose);
                        Ok(Box::pin(copy_bidirectional(client, &mut upstream)).await.is_ok())
                    }
                }
            });
            poll_fn(|cx| {
                if filters.poll_revoked(cx).is_ready() {
                    return Poll::Ready(Err(ExchangeError::Revoked));
                }
                lock(&stream).receive(cx)?;
                forwarding.as_mut().poll(cx)
            })
            .await
        };
        let is_complete = {
            let mut stream = lock(&stream);
            let in_trailers = stream.writer.as_ref().and_then(|writer| writer.grpc_status);
            if let Some(status) = in_trailers.or(stream.grpc_status).filter(|_| stream.is_grpc) {
                report(dispatch, RequestEvent::GrpcStatus(status));
            }
            stream.finish(ended)?
        };
        if !is_complete {
            // A reset makes the library discard the stream's unwritten frames, including its head.
            tokio::time::sleep(FLUSH_DELAY).await;
            lock(&stream).respond.send_reset(Reason::INTERNAL_ERROR);
        }
        Ok(())
    }
}

struct TranslatedStream<'a> {
    limits: &'a Limits,
    request: RequestHead,
    body: &'a mut BodyForwarder,
    reader: BodyReader,
    respond: &'a mut SendResponse<Bytes>,
    /// The head that the next write begins with, if the HTTP/1 engine has passed it on.
    parsed_head: Option<ResponseHead>,
    /// Present once the head of the final response is sent.
    writer: Option<BodyWriter>,
    /// Runs while the client's window is closed.
    unread: IdleTimer,
    /// Why the response's head was not sent.
    error: Option<ExchangeError>,
    is_grpc: bool,
    /// The gRPC status in the response's head.
    grpc_status: Option<u8>,
}

impl TranslatedStream<'_> {
    /// Queues the client's data, and fails if it has reset the stream. Reads rely on this call to wake the task.
    fn receive(&mut self, cx: &mut Context<'_>) -> Result<(), ExchangeError> {
        let reset = match &mut self.writer {
            Some(writer) => writer.send.poll_reset(cx),
            None => self.respond.poll_reset(cx),
        };
        match reset {
            Poll::Ready(reset) => Err(cancelled(reset)),
            Poll::Pending => self.body.poll_queue(cx).map_err(request_error),
        }
    }

    /// Sends the interim or final head at the start of `bytes`, and returns its length.
    fn send_head(&mut self, bytes: &[u8]) -> Result<usize, ExchangeError> {
        let invalid = |cause| ProxyError::invalid_response(ParseError::Invalid(cause));
        let head = match self.parsed_head.take().filter(|head| head.len <= bytes.len()) {
            Some(head) => head,
            None => parse_response(bytes, &self.request, self.limits)
                .map_err(ProxyError::invalid_response)?
                .ok_or_else(|| invalid("the head is incomplete"))?,
        };
        let mut response = decode_response(&head, bytes).map_err(ProxyError::invalid_response)?;
        let framing = match head.status {
            101 => {
                *response.status_mut() = StatusCode::OK;
                response.headers_mut().remove(SEC_WEBSOCKET_ACCEPT);
                BodyFraming::UntilClose
            }
            100 | 102..200 => {
                self.respond.send_informational(response).map_err(|error| cancelled(Err(error)))?;
                return Ok(head.len);
            }
            // The client would take this status for an open tunnel.
            200..300 if self.request.offers_upgrade => {
                return Err(invalid("it ignores the WebSocket upgrade").into());
            }
            // The next step of NTLM needs the same connection. Browsers repeat the request over HTTP/1.1.
            401 if head.pins_connection && self.request.pins_connection => {
                self.respond.send_reset(Reason::HTTP_1_1_REQUIRED);
                return Err(ExchangeError::Cancelled(Reason::CANCEL));
            }
            _ => head.body,
        };
        if self.is_grpc {
            self.grpc_status = grpc_status(response.headers());
        }
        let send = self.respond.send_response(response, framing == BodyFraming::None);
        self.writer =
            Some(BodyWriter::new(send.map_err(|error| cancelled(Err(error)))?, framing, self.limits));
        Ok(head.len)
    }

    /// Ends the stream, or returns `false` if the response is truncated. `ended` says whether the upstream ended without an error.
    fn finish(&mut self, ended: Result<bool, ExchangeError>) -> Result<bool, ExchangeError> {
        let is_clean = self.error.take().map_or(ended, Err)?;
        let is_complete = |writer: &mut BodyWriter| writer.is_done() || is_clean && writer.close().is_ok();
        Ok(self.writer.as_mut().is_some_and(is_complete))
    }
}

/// The HTTP/1 engine's access to the stream. Only one task takes the lock.
struct StreamHandle<'a, S>(&'a Mutex<S>);

impl StreamHandle<'_, TranslatedStream<'_>> {
    fn set_parsed_head(&mut self, head: &ResponseHead) {
        lock(self.0).parsed_head = Some(head.clone());
    }
}

impl AsyncRead for StreamHandle<'_, TranslatedStream<'_>> {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let TranslatedStream { reader, body, .. } = &mut *lock(self.0);
        reader.poll_read(into, || body.take_part())
    }
}

impl AsyncWrite for StreamHandle<'_, TranslatedStream<'_>> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let stream = &mut *lock(self.0);
        if let Some(writer) = &mut stream.writer {
            let written = writer.poll_write(cx, bytes);
            return stream.unread.limit(written, stream.limits.body_timeout(), cx);
        }
        Poll::Ready(stream.send_head(bytes).map_err(|error| {
            stream.error = Some(error);
            io::ErrorKind::InvalidData.into()
        }))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(lock(self.0).writer.as_mut().map_or(Ok(()), BodyWriter::close))
    }
}
