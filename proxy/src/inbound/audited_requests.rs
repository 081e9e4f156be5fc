//! Passes what audit policies would refuse from a connection's filters to its observer, for taps and the access log.
//!
//! The observer sees only bytes, and an audited request looks like any other. So it finds an entry by its method, path and time.
//! Concurrent requests of one connection with the same method and path may get each other's entry.

use crate::authz::audit::describe;
use crate::telemetry::sinks::RequestDetail;
use sealane_route::access::Denial;
use sealane_route::matches::RouteRequest;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// The maximum number of audited requests in flight on one connection. Beyond it, the oldest entry is dropped.
const MAX_ENTRIES: usize = 128;

/// The audited requests of one connection that have not ended, each with the time of its decision.
#[derive(Default)]
pub(super) struct AuditedRequests(Mutex<VecDeque<(Instant, RequestDetail)>>);

impl AuditedRequests {
    fn lock(&self) -> MutexGuard<'_, VecDeque<(Instant, RequestDetail)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn push(&self, request: &impl RouteRequest, denials: &[Denial]) {
        let (mut entries, mut detail) = (self.lock(), RequestDetail::of(request));
        detail.audit = describe(denials);
        if entries.len() >= MAX_ENTRIES {
            entries.pop_front();
        }
        entries.push_back((Instant::now(), detail));
    }

    /// Takes the description for a request whose head arrived at `began`.
    pub(super) fn take(&self, request: &RequestDetail, began: Instant) -> Option<String> {
        let mut entries = self.lock();
        let at = entries
            .iter()
            .position(|(decided, entry)| *decided >= began && entry.has_same_target(request))?;
        entries.remove(at).map(|(_, entry)| entry.audit)
    }
}
