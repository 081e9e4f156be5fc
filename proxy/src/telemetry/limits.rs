//! Why this proxy last refused connections, for `sealane status`.

use sealane_core::diagnostics::summary::truncate_text;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

/// The last error of an accept since the last report. File descriptors belong to the process, and so does this.
static ACCEPT_ERROR: Mutex<Option<String>> = Mutex::new(None);

/// Records that a listener cannot accept connections.
pub(crate) fn record_accept_error(error: String) {
    *ACCEPT_ERROR.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
}

/// The last refusals since the last report.
#[derive(Debug, Default)]
pub(crate) struct LastRefusal {
    limit: Mutex<Option<(&'static str, IpAddr)>>,
    denied_source: Mutex<Option<IpAddr>>,
}

impl LastRefusal {
    /// Records a refusal at a limit, or else by `--allow-from`.
    pub(super) fn record(&self, limit: Option<&'static str>, from: IpAddr) {
        match limit {
            Some(why) => *self.limit.lock().unwrap_or_else(PoisonError::into_inner) = Some((why, from)),
            None => *self.denied_source.lock().unwrap_or_else(PoisonError::into_inner) = Some(from),
        }
    }

    /// The source that `--allow-from` refused; empty if there was none since the last call.
    pub(super) fn take_denied_source(&self) -> String {
        let source = self.denied_source.lock().unwrap_or_else(PoisonError::into_inner).take();
        source.map(|source| source.to_canonical().to_string()).unwrap_or_default()
    }

    /// Describes the limit; empty if none was reached since the last call.
    pub(super) fn take_limit(&self) -> String {
        let refusal = self.limit.lock().unwrap_or_else(PoisonError::into_inner).take();
        let error = ACCEPT_ERROR.lock().unwrap_or_else(PoisonError::into_inner).take();
        match (error, refusal) {
            (Some(error), _) => truncate_text(&format!("cannot accept connections: {error}")),
            (None, Some((why, from))) => format!("refuses connections from {}: {why}", from.to_canonical()),
            (None, None) => String::new(),
        }
    }
}
