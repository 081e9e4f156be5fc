//! What the balancer learns from one attempt: its latency and its outcome.

use sealane_balance::outcome::{HALF_CLOSE_PERIOD, Outcome};
use sealane_balance::{Attempt, EjectionChanges};
use sealane_http::{AttemptFailure, RequestEvent};
use sealane_runtime::monotonic_clock::now_ms;
use std::time::{Duration, Instant};

pub(super) struct ObservedAttempt {
    attempt: Attempt,
    /// When the whole request was sent, and the network's round-trip time.
    sent: Option<(Instant, Duration)>,
    /// What the response's statuses say so far; `None` before its head.
    response: Option<Outcome>,
    is_refused: bool,
    is_stale: bool,
    is_aborted: bool,
    is_resent: bool,
    is_refused_by_authorizer: bool,
}

impl ObservedAttempt {
    pub(super) fn new(attempt: Attempt) -> Self {
        ObservedAttempt {
            attempt,
            sent: None,
            response: None,
            is_refused: false,
            is_stale: false,
            is_aborted: false,
            is_resent: false,
            is_refused_by_authorizer: false,
        }
    }

    #[inline]
    pub(super) fn observe(&mut self, event: RequestEvent<'_>) {
        match event {
            RequestEvent::Sent { round_trip } if self.sent.is_none() => {
                self.sent = Some((Instant::now(), round_trip))
            }
            RequestEvent::Response(status) => {
                self.response = Some(Outcome::of_response(status, None));
                // The time of an HTTP error says nothing about the pod's speed.
                if self.response == Some(Outcome::Success) && !self.is_refused_by_authorizer {
                    self.record_latency();
                }
            }
            RequestEvent::GrpcStatus(status) => self.response = Some(Outcome::of_response(200, Some(status))),
            RequestEvent::Failed(AttemptFailure::Refused(_)) => self.is_refused = true,
            RequestEvent::Failed(AttemptFailure::Stale) => self.is_stale = true,
            RequestEvent::Aborted(_) => self.is_aborted = true,
            RequestEvent::Resent => self.is_resent = true,
            RequestEvent::RefusedByAuthorizer => self.is_refused_by_authorizer = true,
            _ => {}
        }
    }

    fn record_latency(&self) {
        let Some((sent, round_trip)) = self.sent else { return };
        // Leave the network's delay out, with a margin for its jitter. The traffic policy decides how much traffic a distant
        // cluster gets.
        let seconds = (sent.elapsed().as_secs_f64() - 1.5 * round_trip.as_secs_f64()).max(0.0);
        self.attempt.record_latency(seconds * 1000.0, now_ms());
    }

    /// Whether an HTTP/1 client that sends its FIN now has given up.
    pub(super) fn is_abandoned(&self) -> bool {
        self.sent.is_some_and(|(sent, _)| sent.elapsed() >= HALF_CLOSE_PERIOD)
    }

    pub(super) fn end(self, outcome: Outcome, consecutive_errors: Option<u32>) -> EjectionChanges {
        let outcome = match outcome {
            _ if self.is_refused_by_authorizer => return EjectionChanges::default(),
            // A healthy server may close a pooled connection at any time.
            _ if self.is_stale && self.is_resent => return EjectionChanges::default(),
            // A failed connect ejects its route, which may be a gateway.
            Outcome::NotDelivered if self.is_aborted && !self.is_refused => {
                return EjectionChanges::default();
            }
            _ if self.is_refused && self.is_resent => Outcome::NotDelivered,
            // The balancer assumes that an undelivered request is sent again. This one has failed for its client.
            Outcome::NotDelivered if !self.is_resent => Outcome::BrokenResponse,
            // The called sidecar is at a limit of its own, which other pods may not be.
            Outcome::RefusedByMesh if self.response.is_some_and(|response| response != Outcome::Success) => {
                Outcome::Overload
            }
            // A service that has only watches gives no success to compare them with.
            Outcome::Cancelled if self.response.is_some() && self.attempt.port_lacks_successes() => {
                return EjectionChanges::default();
            }
            outcome => outcome,
        };
        if self.response.is_none() && matches!(outcome, Outcome::Timeout | Outcome::Cancelled) {
            self.record_latency();
        }
        self.attempt.end(outcome, consecutive_errors, now_ms())
    }
}
