//! Sends an HTTP/1 subrequest. It is forwarded like any request, for a client that only collects the response.

use super::buffer::RequestBuffer;
use super::upstreams::ClientUpstreams;
use super::{AfterRequest, ClientConnection};
use crate::codec::{BodyFraming, BodyScanner, ParseError, RequestHead, parse_request, parse_response};
use crate::dispatch::Dispatch;
use crate::error::{ProxyError, ProxyErrorKind};
use crate::filter::NoFilters;
use crate::limits::Limits;
use crate::plan::LazyPlan;
use crate::pool::http1::PoolClient;
use crate::proxy_status::ProxyStatus;
use crate::subrequest::{ResponseBuffer, Subresponse, check_proxy_status};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(crate) async fn send(
    request: Vec<u8>,
    limits: Limits,
    dispatch: &mut impl Dispatch,
) -> Result<Subresponse, ProxyError> {
    let head = parse_request(&request, &limits)
        .transpose()
        .unwrap_or(Err(ParseError::Invalid("the head is incomplete")));
    let head = RequestHead { is_idempotent: true, ..head.map_err(ProxyError::invalid_request)? };
    let mut collector = ResponseCollector { buffer: ResponseBuffer::new(&limits), error: None };
    let mut connection = ClientConnection {
        client: &mut collector,
        limits,
        buffer: RequestBuffer::new(request, limits.peer),
        upstreams: ClientUpstreams::new(PoolClient::for_proxy()),
        is_reused: false,
    };
    let after = connection.forward(head.clone(), NoFilters, &mut LazyPlan::default(), dispatch).await;
    connection.upstreams.close();
    let response = match (collector.error, after) {
        (Some(error), _) | (None, AfterRequest::Reply(error)) => return Err(error),
        (None, AfterRequest::End(_)) => None,
        (None, AfterRequest::KeepAlive | AfterRequest::Linger) => {
            final_response(collector.buffer.bytes, &head, &limits)
        }
    };
    let details = "the connection ended before the answer was complete";
    let response = response.ok_or_else(|| ProxyError::new(ProxyErrorKind::ConnectionTerminated, details))?;
    check_proxy_status(ProxyStatus::of_http1(response.status, &response.head))?;
    Ok(response)
}

/// Skips the interim responses; `None` if the final one is incomplete.
fn final_response(mut bytes: Vec<u8>, request: &RequestHead, limits: &Limits) -> Option<Subresponse> {
    let mut head = parse_response(&bytes, request, limits).ok()??;
    while head.status < 200 {
        bytes.drain(..head.len);
        head = parse_response(&bytes, request, limits).ok()??;
    }
    let mut scanner = BodyScanner::response(head.body, limits);
    let mut body = Vec::new();
    scanner.decode(&bytes[head.len..], &mut body).ok()?;
    bytes.truncate(head.len);
    let is_complete = scanner.is_done() || head.body == BodyFraming::UntilClose;
    is_complete.then_some(Subresponse {
        status: head.status,
        grpc_status: None,
        head: bytes,
        body: body.into(),
    })
}

struct ResponseCollector {
    buffer: ResponseBuffer,
    /// Why a write has failed.
    error: Option<ProxyError>,
}

/// There is no EOF, because a half-close would end the upstream connection.
impl AsyncRead for ResponseCollector {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Poll::Pending
    }
}

impl AsyncWrite for ResponseCollector {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Err(error) = self.buffer.append(bytes) else { return Poll::Ready(Ok(bytes.len())) };
        self.error = Some(error);
        Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
