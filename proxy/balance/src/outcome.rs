//! How an attempt of a request ended. The balancer, the metrics and the spans all use this one value.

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
}
