//! How the metrics and the sinks show the outcome of a request.

use sealane_balance::outcome::{AttemptRecord, Outcome};
use sealane_core::diagnostics::requests::RequestOutcome;

/// How a request or one of its attempts ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RequestStatus {
    /// The HTTP status; 0 if the client got no response.
    pub(crate) http: u16,
    /// The gRPC status, if the response had one.
    pub(crate) grpc: Option<u8>,
    pub(crate) outcome: Outcome,
}

impl Default for RequestStatus {
    fn default() -> Self {
        RequestStatus { http: 0, grpc: None, outcome: Outcome::NotDelivered }
    }
}

fn is_server_error(http: u16, grpc: Option<u8>) -> bool {
    Outcome::of_response(http, grpc) == Outcome::ApplicationFailure
}

impl RequestStatus {
    /// Dashboards and alerts select failures by status. So a response that times out or breaks counts as 504 or 502, unless
    /// its own status is a server error.
    pub(crate) fn of(record: &AttemptRecord) -> Self {
        let (outcome, grpc) = (record.outcome(), record.grpc_status);
        let http = match outcome {
            _ if record.status == 0 || is_server_error(record.status, grpc) => record.status,
            Outcome::Timeout => 504,
            Outcome::BrokenResponse => 502,
            _ => record.status,
        };
        RequestStatus { http, grpc, outcome }
    }

    /// Whether the request counts as an error of the pod that got it.
    pub(crate) fn is_pod_failure(self) -> bool {
        matches!(self.outcome, Outcome::ApplicationFailure | Outcome::Timeout | Outcome::BrokenResponse)
    }

    /// The class in which the agent's aggregates count the request.
    pub(crate) fn class(self) -> RequestOutcome {
        match self.outcome {
            _ if self.http == 0 => RequestOutcome::Cancelled,
            Outcome::ApplicationFailure
            | Outcome::Timeout
            | Outcome::BrokenResponse
            | Outcome::NotDelivered => RequestOutcome::Failure,
            // A proxy's limit is an error of the service. A denial or an invalid request is the client's.
            Outcome::RefusedByMesh if is_server_error(self.http, self.grpc) => RequestOutcome::Failure,
            Outcome::Success | Outcome::Overload | Outcome::RefusedByMesh | Outcome::Cancelled => {
                RequestOutcome::Success
            }
        }
    }
}
