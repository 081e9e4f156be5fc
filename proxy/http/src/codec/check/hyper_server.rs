//! The reference implementation: hyper's HTTP/1 server on bytes in memory, without a runtime.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use http::request::Parts;
use http::{Method, Response, StatusCode, Version};
use hyper::body::{Body, Incoming};
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper::server::conn::http1;
use hyper::service::service_fn;

use super::MAX_HEADERS;
use super::Request;

/// Reads the first request. Returns `None` if hyper rejects it, or if it is incomplete.
pub(super) fn read_request(bytes: &[u8]) -> Option<Request> {
    read_request_with_head(bytes).map(|(request, _)| request)
}

pub(super) fn read_request_with_head(bytes: &[u8]) -> Option<(Request, Parts)> {
    let received = &Cell::new(None);
    let service = service_fn(|request| {
        Box::pin(async move {
            received.set(collect(request).await);
            // A 2xx response to CONNECT would start a tunnel.
            let mut response = Response::new(String::new());
            *response.status_mut() = StatusCode::NOT_FOUND;
            Ok::<_, Infallible>(response)
        })
    });
    let mut connection = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .header_read_timeout(None)
        .max_headers(MAX_HEADERS)
        .serve_connection(MemoryStream { unread: bytes }, service);
    // The stream is always ready, so each poll makes progress.
    let mut context = Context::from_waker(Waker::noop());
    let has_ended = (0..bytes.len() + 16).any(|_| connection.poll_without_shutdown(&mut context).is_ready());
    assert!(has_ended, "hyper did not finish the connection");
    let parts = connection.into_parts();
    let end = bytes.len() - parts.io.unread.len() - parts.read_buf.len();
    received.take().map(|(request, head)| (Request { end, ..request }, head))
}

async fn collect(request: http::Request<Incoming>) -> Option<(Request, Parts)> {
    let (head, mut body) = request.into_parts();
    let mut payload = Vec::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        payload.extend(frame.ok()?.into_data().unwrap_or_default());
    }
    let request = Request {
        is_head: head.method == Method::HEAD,
        is_connect: head.method == Method::CONNECT,
        is_idempotent: head.method.is_idempotent(),
        is_http10: head.version == Version::HTTP_10,
        payload,
        end: 0,
    };
    Some((request, head))
}

/// Yields the input and then EOF. Discards all output.
struct MemoryStream<'a> {
    unread: &'a [u8],
}

impl Read for MemoryStream<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        mut buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let (read, unread) = self.unread.split_at(self.unread.len().min(buffer.remaining()));
        buffer.put_slice(read);
        self.unread = unread;
        Poll::Ready(Ok(()))
    }
}

impl Write for MemoryStream<'_> {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
