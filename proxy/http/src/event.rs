//! The events of a request, which its endpoint selector and its recorder both get.

use crate::error::ProxyError;
use crate::proxy_status::ProxyStatus;
use sealane_balance::outcome::Outcome;
use sealane_balance::retry::RetryCause;
use std::time::Duration;

/// Something that happened to a request.
#[derive(Debug, Clone, Copy)]
pub enum RequestEvent<'a> {
    /// An endpoint was picked for a new attempt.
    Picked,
    /// The whole request is sent, so the wait for the response begins. Only the first of an attempt counts.
    Sent {
        /// The network's share of that wait.
        round_trip: Duration,
    },
    /// The attempt failed at its endpoint.
    Failed(AttemptFailure<'a>),
    /// The proxy gave the attempt up: it timed out, got no connection, or exceeded a limit.
    Aborted(&'a ProxyError),
    /// An HTTP/1 client sent its FIN before the response was complete. It has left, or it has half-closed and still waits.
    ClientClosed,
    /// A default retry follows the failed attempt.
    Resent,
    /// The route's retry policy discards the attempt's result.
    Retried(RetryCause),
    /// The application sent the head of its final response, with this status.
    Response(u16),
    /// The response has this gRPC status.
    GrpcStatus(u8),
    /// The response is an error of the called sidecar, with this meaning and this header.
    SidecarError(Outcome, ProxyStatus<'a>),
    /// That error is the refusal of an external authorizer, so its status says nothing about the pod.
    RefusedByAuthorizer,
    /// The response is complete. An upgrade is complete with its head.
    ResponseEnd,
    /// The proxy answered itself.
    LocalResponse {
        /// The HTTP status.
        status: u16,
        /// The gRPC status, for a gRPC call.
        grpc_status: Option<u8>,
        /// `None` if the response is no error, such as a redirect.
        error: Option<&'a ProxyError>,
    },
}

impl<'a> RequestEvent<'a> {
    /// The proxy ends a gRPC call with the status of its error.
    pub(crate) fn grpc_error(error: &'a ProxyError) -> Self {
        RequestEvent::LocalResponse {
            status: 200,
            grpc_status: Some(error.grpc_status()),
            error: Some(error),
        }
    }
}

/// How an attempt failed at its endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptFailure<'a> {
    /// The request reached no application. The client gets this error if no other endpoint is left.
    Refused(&'a ProxyError),
    /// The connection broke, or the response was invalid.
    Broken,
    /// The application did not answer the client's HTTP/2 ping, and the client gave up.
    Unresponsive,
    /// A pooled connection ended or got GOAWAY before any response byte. Idle timeouts cause that too, so the endpoint may be
    /// healthy.
    Stale,
}
