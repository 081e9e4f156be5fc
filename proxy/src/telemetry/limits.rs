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

/// Why a connection was refused before it named a service, as the end of a sentence.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RefusalCause {
    /// The proxy has reached a limit.
    Limit(&'static str),
    /// The client is not what the proxy's options expect.
    Client(&'static str),
}

type RefusalSlot = Mutex<Option<(&'static str, IpAddr)>>;

/// The last refusals since the last report.
#[derive(Debug, Default)]
pub(crate) struct LastRefusal {
    limit: RefusalSlot,
    client: RefusalSlot,
}

impl LastRefusal {
    pub(super) fn record(&self, cause: RefusalCause, from: IpAddr) {
        let (slot, why) = match cause {
            RefusalCause::Limit(why) => (&self.limit, why),
            RefusalCause::Client(why) => (&self.client, why),
        };
        *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some((why, from));
    }

    /// Describes the refused client; empty if there was none since the last call.
    pub(super) fn take_refusal(&self) -> String {
        take_text(&self.client)
    }

    /// Describes the limit; empty if none was reached since the last call.
    pub(super) fn take_limit(&self) -> String {
        let refusal = take_text(&self.limit);
        let error = ACCEPT_ERROR.lock().unwrap_or_else(PoisonError::into_inner).take();
        error.map_or(refusal, |error| truncate_text(&format!("cannot accept connections: {error}")))
    }
}

fn take_text(slot: &RefusalSlot) -> String {
    let last = slot.lock().unwrap_or_else(PoisonError::into_inner).take();
    last.map(|(why, from)| format!("refuses connections from {}: {why}", from.to_canonical()))
        .unwrap_or_default()
}
