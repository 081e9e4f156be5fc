//! The status of a completed request.

use sealane_core::diagnostics::requests::RequestOutcome;

/// How a request ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RequestStatus {
    /// The HTTP status; 0 if the client got no response.
    pub(crate) http: u16,
    /// The gRPC status, if the response had one.
    pub(crate) grpc: Option<u8>,
}

impl RequestStatus {
    /// Whether the server failed: a status of 500 or more, or the gRPC status `UNKNOWN`, `INTERNAL`, `UNAVAILABLE` or
    /// `DATA_LOSS`. An expired deadline is the caller's own limit.
    pub(crate) fn is_failure(self) -> bool {
        self.http >= 500 || matches!(self.grpc, Some(2 | 13 | 14 | 15))
    }

    pub(crate) fn outcome(self) -> RequestOutcome {
        match self.http {
            0 => RequestOutcome::Unanswered,
            _ if self.is_failure() => RequestOutcome::Error,
            _ => RequestOutcome::Success,
        }
    }
}
