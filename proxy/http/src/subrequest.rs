//! Subrequests: small requests of the proxy itself, such as the check of an external authorizer. The response is buffered.
//!
//! They use the pools and the endpoint selector of ordinary requests, and run in their caller's task. A subrequest must be safe to
//! repeat, because it is sent again if a pooled connection turns out to be closed.

use crate::budget::{self, Purpose, Reservation};
use crate::dispatch::Dispatch;
use crate::error::{ProxyError, ProxyErrorKind};
use crate::event::RequestEvent;
use crate::limits::Limits;
use crate::proxy_status::ProxyStatus;
use crate::steps::report;
use crate::{http1, http2};
use bytes::Bytes;
use http::Request;
use tokio::time::{Instant, timeout_at};

/// The size limit of an HTTP/1 response with its head, and of the body of a gRPC response.
pub const MAX_RESPONSE_BYTES: usize = 64 * 1024;

/// A request of the proxy itself.
#[derive(Debug)]
pub enum Subrequest {
    /// The head of an HTTP/1.1 request without a body.
    Http1(Vec<u8>),
    /// The head and the body of a unary gRPC call.
    Grpc(Box<Request<()>>, Bytes),
}

/// The complete response to a [`Subrequest`].
#[derive(Debug, Default)]
pub struct Subresponse {
    /// The HTTP status.
    pub status: u16,
    /// The status of a gRPC call.
    pub grpc_status: Option<u8>,
    /// The head of an HTTP/1 response.
    pub head: Vec<u8>,
    /// The body, without chunked framing.
    pub body: Bytes,
}

impl Subresponse {
    /// The names and values of the headers of an HTTP/1 response.
    pub fn headers(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let lines = crate::codec::raw_headers(crate::codec::head::split_start_line(&self.head).1);
        lines.filter(|header| !header.name.is_empty()).map(|header| (header.name, header.value.trim_ascii()))
    }
}

impl Subrequest {
    /// Sends the request to an endpoint that `dispatch` selects.
    ///
    /// # Errors
    /// Fails if no application sends a complete response before the deadline. An error of the called sidecar is no such response.
    pub async fn send(
        self,
        limits: Limits,
        deadline: Instant,
        dispatch: &mut impl Dispatch,
    ) -> Result<Subresponse, ProxyError> {
        let sending = async {
            match self {
                Subrequest::Http1(head) => http1::subrequest::send(head, limits, dispatch).await,
                Subrequest::Grpc(head, body) => http2::subrequest::send(&head, &body, limits, dispatch).await,
            }
        };
        let error = match timeout_at(deadline, sending).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => error,
            Err(_) => ProxyError::new(ProxyErrorKind::Timeout, "no answer within the timeout"),
        };
        report(dispatch, RequestEvent::Aborted(&error));
        report(
            dispatch,
            RequestEvent::LocalResponse { status: error.status(), grpc_status: None, error: Some(&error) },
        );
        Err(error)
    }
}

/// Fails if the called sidecar wrote the response, and not its application.
pub(crate) fn check_proxy_status(status: Option<ProxyStatus<'_>>) -> Result<(), ProxyError> {
    let Some(status) = status else { return Ok(()) };
    let details = format!("its proxy answered: {}", status.details().unwrap_or_default());
    Err(ProxyError::new(ProxyErrorKind::Denied, &details).relayed())
}

/// Collects a response, within the size limit and the buffer budget.
pub(crate) struct ResponseBuffer {
    pub(crate) bytes: Vec<u8>,
    reservation: Reservation,
}

impl ResponseBuffer {
    pub(crate) fn new(limits: &Limits) -> Self {
        ResponseBuffer { bytes: Vec::new(), reservation: Reservation::new(limits.peer) }
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> Result<(), ProxyError> {
        let length = self.bytes.len() + bytes.len();
        if length > MAX_RESPONSE_BYTES {
            let details = format!("the answer is larger than {MAX_RESPONSE_BYTES} bytes");
            return Err(ProxyError::new(ProxyErrorKind::BadResponse, &details));
        }
        if !self.reservation.try_cover(length, Purpose::Head) {
            return Err(budget::exhausted());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }
}
