//! What a caller has seen of one attempt, and which outcome counts for or against the pod. Requests and TCP connections share it.

use crate::outcome::Outcome;

/// The round-trip time is subtracted with this margin for its jitter.
const ROUND_TRIP_MARGIN: f64 = 1.5;
/// A server that closes an unused connection later than this has an idle timeout.
const MAX_IMMEDIATE_CLOSE_MS: u64 = 500;

/// The time from the end of a request to the head of its response.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Latency {
    /// The whole time, in milliseconds.
    pub total_ms: f64,
    /// The network's round-trip time, in milliseconds.
    pub round_trip_ms: f64,
}

impl Latency {
    /// The time without the network. Pods are compared by it, because the priorities decide how much a distant cluster gets.
    pub(crate) fn application_ms(self) -> f64 {
        (self.total_ms - self.network_ms()).max(0.0)
    }

    pub(crate) fn network_ms(self) -> f64 {
        ROUND_TRIP_MARGIN * self.round_trip_ms
    }
}

/// The events of an attempt that change the meaning of its outcome.
#[derive(Debug, Clone, Copy, Default)]
pub struct AttemptFlags {
    /// The endpoint has refused the request, so that it reached no application.
    pub is_refused: bool,
    /// A pooled connection has ended before any response byte.
    pub is_stale: bool,
    /// The calling proxy has given the attempt up.
    pub is_aborted: bool,
    /// A default retry follows.
    pub is_resent: bool,
    /// The response is the refusal of an external authorizer.
    pub is_refused_by_authorizer: bool,
}

/// The response of an attempt, as far as it has arrived.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Observation {
    /// What the statuses say so far; `None` before the head.
    pub(crate) response: Option<Outcome>,
    /// Whether a status blames the request, as 404 and `UNIMPLEMENTED` do.
    pub(crate) is_client_error: bool,
    /// Whether the server has closed a TCP connection without a byte, as one at its connection limit does.
    pub(crate) is_closed_unanswered: bool,
    /// The latency, and when the head came.
    pub(crate) latency: Option<(Latency, u64)>,
}

impl Observation {
    pub(crate) fn of_response(status: u16, latency: Option<Latency>, now: u64) -> Self {
        Observation {
            response: Some(Outcome::of_response(status, None)),
            is_client_error: status >= 400,
            is_closed_unanswered: false,
            latency: latency.map(|latency| (latency, now)),
        }
    }

    pub(crate) fn set_grpc_status(&mut self, status: u8) {
        (self.response, self.is_client_error) = (Some(Outcome::of_response(200, Some(status))), status != 0);
    }

    /// The outcome that counts for the pod; `None` if the attempt says nothing about it.
    pub(crate) fn counted_outcome(
        &self,
        outcome: Outcome,
        flags: AttemptFlags,
        port_has_successes: impl FnOnce() -> bool,
    ) -> Option<Outcome> {
        match outcome {
            _ if flags.is_refused_by_authorizer => None,
            // A healthy server may close a pooled connection at any time.
            _ if flags.is_stale && flags.is_resent => None,
            // A failed connect ejects its route, which may be a gateway.
            Outcome::NotDelivered if flags.is_aborted && !flags.is_refused => None,
            _ if flags.is_refused && flags.is_resent => Some(Outcome::NotDelivered),
            // The balancer assumes that an undelivered request is sent again. This one has failed for its client.
            Outcome::NotDelivered if !flags.is_resent => Some(Outcome::BrokenResponse),
            // The calling proxy has refused, or the called sidecar has: by a policy, or at a limit that other pods may not have reached.
            Outcome::RefusedByMesh => self
                .response
                .map(|response| if response == Outcome::Success { outcome } else { Outcome::Overload }),
            // A service that has only watches gives no success to compare them with.
            Outcome::Cancelled if self.response.is_some() && !port_has_successes() => None,
            outcome => Some(outcome),
        }
    }
}

/// The first event of a TCP connection that says something about its server.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ConnectionEnd {
    /// The first byte has come back. The latency counts from the client's first byte, or else from the connect.
    Answered(Latency),
    /// The server has closed or reset the connection without a byte, and before the client's FIN.
    ClosedByServer {
        /// Whether the client has sent data.
        has_client_sent: bool,
        /// The time since the connect, in milliseconds.
        age_ms: u64,
    },
    /// The client has closed or reset the connection, and no byte has come back.
    ClosedByClient {
        /// Whether the client has sent data.
        has_client_sent: bool,
    },
}

impl ConnectionEnd {
    /// `None` for a port check, an unused connection of a pool, and a protocol without answers.
    pub(crate) fn outcome(self, port_has_successes: bool) -> Option<Outcome> {
        match self {
            ConnectionEnd::Answered(_) => Some(Outcome::Success),
            ConnectionEnd::ClosedByServer { has_client_sent, age_ms } => {
                (has_client_sent || age_ms <= MAX_IMMEDIATE_CLOSE_MS).then_some(Outcome::BrokenResponse)
            }
            ConnectionEnd::ClosedByClient { has_client_sent } => {
                (has_client_sent && port_has_successes).then_some(Outcome::Cancelled)
            }
        }
    }
}
