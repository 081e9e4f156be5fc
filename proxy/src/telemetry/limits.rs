//! The limit at which this proxy last refused connections, for `sealane status`.

use sealane_core::diagnostics::summary::truncate_text;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

/// The last error of an accept since the last report. File descriptors belong to the process, and so does this.
static ACCEPT_ERROR: Mutex<Option<String>> = Mutex::new(None);

/// Records that a listener cannot accept connections.
pub(crate) fn record_accept_error(error: String) {
    *ACCEPT_ERROR.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
}

/// The reason and the source of the last refusal since the last report.
#[derive(Debug, Default)]
pub(crate) struct LastRefusal(Mutex<Option<(&'static str, IpAddr)>>);

impl LastRefusal {
    pub(super) fn record(&self, why: &'static str, from: IpAddr) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((why, from));
    }

    /// Describes the limit; empty if none was reached since the last call.
    pub(super) fn take(&self) -> String {
        let refusal = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        let error = ACCEPT_ERROR.lock().unwrap_or_else(PoisonError::into_inner).take();
        match (error, refusal) {
            (Some(error), _) => truncate_text(&format!("cannot accept connections: {error}")),
            (None, Some((why, from))) => format!("refuses connections from {}: {why}", from.to_canonical()),
            (None, None) => String::new(),
        }
    }
}
