//! How an attempt of a request ended. The balancer, the metrics and the spans all use this one value.

use std::time::Duration;

/// A client that half-closes does so right after its request. A FIN that comes later means that it has given up.
pub const HALF_CLOSE_PERIOD: Duration = Duration::from_millis(20);

/// The outcome of one attempt. It is known when the response ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The application answered completely, and reported no fault of its own. That includes 404.
    Success,
    /// A status of 500 or more, or the gRPC status `UNKNOWN`, `INTERNAL`, `UNAVAILABLE` or `DATA_LOSS`.
    ApplicationFailure,
    /// The endpoint sheds load: 429, or the gRPC status `RESOURCE_EXHAUSTED`.
    Overload,
    /// A route's timeout expired, before or after the response's head.
    Timeout,
    /// The connection or the stream broke, or the response was invalid.
    BrokenResponse,
    /// The request reached no application.
    NotDelivered,
    /// A proxy refused the request: by an access policy, or for a limit of its own.
    RefusedByMesh,
    /// The client left before the response ended, or its gRPC deadline expired.
    Cancelled,
}

impl Outcome {
    /// The outcome of an application's complete response.
    #[must_use]
    pub fn of_response(status: u16, grpc_status: Option<u8>) -> Self {
        match (status, grpc_status) {
            (500.., _) | (_, Some(2 | 13..=15)) => Outcome::ApplicationFailure,
            (429, _) | (_, Some(8)) => Outcome::Overload,
            (_, Some(1 | 4)) => Outcome::Cancelled,
            _ => Outcome::Success,
        }
    }

    /// The name in logs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Outcome::Success => "success",
            Outcome::ApplicationFailure => "application_failure",
            Outcome::Overload => "overload",
            Outcome::Timeout => "timeout",
            Outcome::BrokenResponse => "broken_response",
            Outcome::NotDelivered => "not_delivered",
            Outcome::RefusedByMesh => "refused_by_mesh",
            Outcome::Cancelled => "cancelled",
        }
    }
}

/// How the response of an attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptEnd {
    /// The whole response arrived.
    Complete,
    /// The attempt ended early, with this outcome.
    Interrupted(Outcome),
}

/// What a proxy has seen of one attempt, whether it forwards the request or only observes its bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AttemptRecord {
    /// The status of the final response; 0 if there is none.
    pub status: u16,
    /// The gRPC status, from the head or the trailers.
    pub grpc_status: Option<u8>,
    /// The meaning of the response, if the called sidecar wrote it instead of the application.
    pub sidecar_error: Option<Outcome>,
    /// `None` if the attempt was still in progress when its client left.
    pub end: Option<AttemptEnd>,
}

impl AttemptRecord {
    /// The outcome of the attempt, once it is over.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        let response = self.sidecar_error.unwrap_or(Outcome::of_response(self.status, self.grpc_status));
        match self.end.unwrap_or(AttemptEnd::Interrupted(Outcome::Cancelled)) {
            AttemptEnd::Complete => response,
            // Many clients leave without reading the body of an error.
            AttemptEnd::Interrupted(Outcome::Cancelled) if response != Outcome::Success => response,
            AttemptEnd::Interrupted(outcome) => outcome,
        }
    }
}
