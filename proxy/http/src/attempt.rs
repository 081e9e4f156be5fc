//! Derives the outcome of each attempt from the events of a request, for both HTTP versions.
//!
//! Invariant: the first event that ends an attempt decides. Later ones, such as the proxy's error response, only follow from it.

use crate::event::{AttemptFailure, RequestEvent};
use h2::Reason;
use sealane_balance::outcome::{AttemptEnd, AttemptRecord, Outcome};
use sealane_balance::retry::RetryCause;

/// Whether a server's reset of an HTTP/2 stream is no failure. A server cancels a stream when the caller's deadline expires.
pub(crate) fn is_cancellation(reason: Reason) -> bool {
    matches!(reason, Reason::CANCEL | Reason::NO_ERROR)
}

/// An attempt that is over.
#[derive(Debug, Clone, Copy)]
pub struct EndedAttempt {
    /// What was seen of it.
    pub record: AttemptRecord,
    /// Whether the selector picked an endpoint for it.
    pub is_picked: bool,
}

/// Follows the attempts of one request.
#[derive(Debug, Default)]
pub struct AttemptTracker {
    record: AttemptRecord,
    is_picked: bool,
}

impl AttemptTracker {
    /// Takes the next event. Returns the current attempt if the event says that another follows.
    #[inline]
    pub fn observe(&mut self, event: RequestEvent<'_>) -> Option<EndedAttempt> {
        match event {
            RequestEvent::Picked => self.is_picked = true,
            RequestEvent::Sent { .. } | RequestEvent::ClientClosed | RequestEvent::RefusedByAuthorizer => {}
            RequestEvent::SidecarError(outcome, _) => self.record.sidecar_error = Some(outcome),
            RequestEvent::Response(status) => self.record.status = status,
            RequestEvent::GrpcStatus(status) => self.record.grpc_status = Some(status),
            RequestEvent::ResponseEnd => self.complete(),
            RequestEvent::Failed(AttemptFailure::Broken | AttemptFailure::Unresponsive) => {
                self.interrupt(Outcome::BrokenResponse)
            }
            RequestEvent::Failed(AttemptFailure::Stale) => self.interrupt(Outcome::NotDelivered),
            RequestEvent::Failed(AttemptFailure::Refused(error)) | RequestEvent::Aborted(error) => {
                self.interrupt(error.kind.outcome());
            }
            RequestEvent::LocalResponse { status, grpc_status, error } => {
                (self.record.status, self.record.grpc_status) = (status, grpc_status);
                match error {
                    Some(error) => self.interrupt(error.kind.outcome()),
                    None => self.complete(),
                }
            }
            RequestEvent::Retried(RetryCause::Response(status, grpc_status)) => {
                (self.record.status, self.record.grpc_status) = (status, grpc_status);
                self.complete();
                return Some(self.end());
            }
            RequestEvent::Retried(_) | RequestEvent::Resent => return Some(self.end()),
        }
        None
    }

    fn complete(&mut self) {
        self.record.end.get_or_insert(AttemptEnd::Complete);
    }

    fn interrupt(&mut self, outcome: Outcome) {
        self.record.end.get_or_insert(AttemptEnd::Interrupted(outcome));
    }

    /// Ends the current attempt. Call it for the last one when the request ends.
    pub fn end(&mut self) -> EndedAttempt {
        EndedAttempt {
            record: std::mem::take(&mut self.record),
            is_picked: std::mem::take(&mut self.is_picked),
        }
    }
}
