//! Passes the events of one attempt to the balancer, with their times.

use sealane_balance::outcome::{HALF_CLOSE_PERIOD, Outcome};
use sealane_balance::{Attempt, EjectionChanges, Latency};
use sealane_http::{AttemptFailure, RequestEvent};
use sealane_runtime::monotonic_clock::now_ms;
use std::time::{Duration, Instant};

pub(super) struct ObservedAttempt {
    attempt: Attempt,
    /// When the whole request was sent, and the network's round-trip time.
    sent: Option<(Instant, Duration)>,
}

impl ObservedAttempt {
    pub(super) fn new(attempt: Attempt) -> Self {
        ObservedAttempt { attempt, sent: None }
    }

    #[inline]
    pub(super) fn observe(&mut self, event: RequestEvent<'_>) {
        let flags = &mut self.attempt.flags;
        match event {
            RequestEvent::Sent { round_trip } if self.sent.is_none() => {
                self.sent = Some((Instant::now(), round_trip))
            }
            RequestEvent::Response(status) => self.attempt.record_response(status, self.latency(), now_ms()),
            RequestEvent::GrpcStatus(status) => self.attempt.record_grpc_status(status),
            RequestEvent::Failed(AttemptFailure::Refused(_)) => flags.is_refused = true,
            RequestEvent::Failed(AttemptFailure::Stale) => flags.is_stale = true,
            RequestEvent::Aborted(_) => flags.is_aborted = true,
            RequestEvent::Resent => flags.is_resent = true,
            RequestEvent::RefusedByAuthorizer => flags.is_refused_by_authorizer = true,
            _ => {}
        }
    }

    fn latency(&self) -> Option<Latency> {
        let milliseconds = |time: Duration| time.as_secs_f64() * 1000.0;
        self.sent.map(|(sent, round_trip)| Latency {
            total_ms: milliseconds(sent.elapsed()),
            round_trip_ms: milliseconds(round_trip),
        })
    }

    /// Whether an HTTP/1 client that sends its FIN now has given up.
    pub(super) fn is_abandoned(&self) -> bool {
        self.sent.is_some_and(|(sent, _)| sent.elapsed() >= HALF_CLOSE_PERIOD)
    }

    pub(super) fn end(self, outcome: Outcome, consecutive_errors: Option<u32>) -> EjectionChanges {
        if matches!(outcome, Outcome::Timeout | Outcome::Cancelled)
            && let Some(wait) = self.latency()
        {
            self.attempt.record_wait(wait, now_ms());
        }
        self.attempt.end(outcome, consecutive_errors, now_ms())
    }
}
