//! The one mapping from the outcome of an attempt to what metrics, reports and sinks show, at both ends of a request.

use sealane_balance::outcome::{AttemptEnd, AttemptRecord, Outcome};
use sealane_core::diagnostics::requests::{RequestOutcome, ResponseStatus};
use std::time::Duration;

pub(crate) const GRPC_UNIMPLEMENTED: u8 = 12;
/// A response that begins this late, and has no 5xx status, is taken for a long poll or an idle stream.
const MIN_LONG_POLL_DURATION: Duration = Duration::from_secs(20);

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
        let is_from_proxy =
            record.sidecar_error.is_some() || record.end == Some(AttemptEnd::Interrupted(outcome));
        let outcome = match outcome {
            // The balancer treats a proxy's rate limit like an application that sheds load.
            Outcome::Overload if is_from_proxy => Outcome::RefusedByMesh,
            // The proxy ran out of memory, and reset the stream without an error response.
            Outcome::RefusedByMesh if http < 300 && grpc.is_none() && record.sidecar_error.is_none() => {
                Outcome::BrokenResponse
            }
            outcome => outcome,
        };
        RequestStatus { http, grpc, outcome }
    }

    /// Whether the request counts for its pod. One that failed before it reached the application does not.
    pub(crate) fn counts_for_pod(self) -> bool {
        !matches!(self.outcome, Outcome::RefusedByMesh | Outcome::NotDelivered)
            || self.class() == RequestOutcome::Refused
    }

    /// The class in which every tool counts the request.
    pub(crate) fn class(self) -> RequestOutcome {
        match self.outcome {
            Outcome::ApplicationFailure
            | Outcome::Timeout
            | Outcome::BrokenResponse
            | Outcome::NotDelivered => RequestOutcome::Failure,
            Outcome::RefusedByMesh if is_server_error(self.http, self.grpc) => RequestOutcome::Failure,
            Outcome::RefusedByMesh => RequestOutcome::Refused,
            // It ejects no pod: during a rollout, the old pods lack a new method and serve all others.
            _ if self.grpc == Some(GRPC_UNIMPLEMENTED) => RequestOutcome::Failure,
            Outcome::Success | Outcome::Overload => RequestOutcome::Success,
            Outcome::Cancelled => RequestOutcome::Cancelled,
        }
    }

    /// The status with its class, as aggregates count it.
    pub(super) fn response_status(self) -> ResponseStatus {
        ResponseStatus { http: self.http, grpc: self.grpc, outcome: self.class() }
    }
}

/// A request, or one of its attempts, that has ended.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RequestSample {
    pub(crate) status: RequestStatus,
    /// The time until the request ended.
    pub(crate) duration: Duration,
    /// The time until the head of the response, if the request went on after it.
    pub(crate) time_to_head: Option<Duration>,
    /// The attempts after the first.
    pub(crate) retries: u32,
}

impl RequestSample {
    /// How long the client waited for the response to begin; `None` if that says nothing about the service's speed.
    pub(super) fn latency(&self) -> Option<Duration> {
        let (status, latency) = (self.status, self.time_to_head.unwrap_or(self.duration));
        let is_finished = matches!(status.class(), RequestOutcome::Success | RequestOutcome::Failure);
        // Clients end healthy streams by cancelling them.
        let is_ended_stream = status.class() == RequestOutcome::Cancelled
            && status.grpc.is_none()
            && self.time_to_head.is_some();
        let is_long_poll = latency >= MIN_LONG_POLL_DURATION && status.http < 500;
        ((is_finished || is_ended_stream) && status.http != 0 && !is_long_poll).then_some(latency)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use RequestOutcome::{Cancelled, Failure, Refused, Success};

    fn response(status: u16, grpc_status: Option<u8>) -> AttemptRecord {
        AttemptRecord { status, grpc_status, sidecar_error: None, end: Some(AttemptEnd::Complete) }
    }

    fn interrupted(status: u16, grpc_status: Option<u8>, outcome: Outcome) -> AttemptRecord {
        AttemptRecord { end: Some(AttemptEnd::Interrupted(outcome)), ..response(status, grpc_status) }
    }

    #[test]
    fn class_depends_on_who_answered() {
        let sidecar =
            |status, grpc, outcome| AttemptRecord { sidecar_error: Some(outcome), ..response(status, grpc) };
        for (record, expected) in [
            (response(404, None), Success),
            (interrupted(404, None, Outcome::RefusedByMesh), Refused),
            (response(429, None), Success),
            (interrupted(429, None, Outcome::Overload), Refused),
            (sidecar(429, None, Outcome::Overload), Refused),
            (sidecar(200, Some(8), Outcome::Overload), Refused),
            (response(200, Some(12)), Failure),
            (interrupted(200, Some(12), Outcome::RefusedByMesh), Refused),
            (sidecar(302, None, Outcome::RefusedByMesh), Refused),
            (sidecar(503, None, Outcome::RefusedByMesh), Failure),
            (interrupted(200, Some(14), Outcome::RefusedByMesh), Failure),
            (interrupted(200, None, Outcome::RefusedByMesh), Failure),
            (interrupted(0, None, Outcome::BrokenResponse), Failure),
            (interrupted(0, None, Outcome::Cancelled), Cancelled),
            (interrupted(500, None, Outcome::Cancelled), Failure),
            (response(200, Some(4)), Cancelled),
            (interrupted(200, Some(4), Outcome::Timeout), Failure),
        ] {
            assert_eq!(RequestStatus::of(&record).class(), expected, "{record:?}");
        }
    }

    #[test]
    fn streams_long_polls_and_refusals_do_not_distort_latency() {
        for (record, head, end, expected) in [
            (response(200, None), None, 3, Some(3)),
            (response(200, Some(0)), Some(1), 600, Some(1)),
            (interrupted(200, None, Outcome::Cancelled), Some(1), 600, Some(1)),
            (response(200, Some(0)), Some(60), 60, None),
            (interrupted(504, None, Outcome::Timeout), None, 60, Some(60)),
            (interrupted(0, None, Outcome::Cancelled), None, 5, None),
            (interrupted(0, None, Outcome::BrokenResponse), None, 5, None),
            (interrupted(403, None, Outcome::RefusedByMesh), None, 0, None),
        ] {
            let (duration, time_to_head) = (Duration::from_secs(end), head.map(Duration::from_secs));
            let sample =
                RequestSample { status: RequestStatus::of(&record), duration, time_to_head, retries: 0 };
            assert_eq!(sample.latency(), expected.map(Duration::from_secs), "{sample:?}");
        }
    }
}
