//! Why this proxy last refused connections, for `sealane status`.

use super::reject_reason::RejectReason;
use sealane_core::diagnostics::summary::truncate_text;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

/// The last error of an accept since the last report. File descriptors belong to the process, and so does this.
static ACCEPT_ERROR: Mutex<Option<String>> = Mutex::new(None);

/// Records that a listener cannot accept connections.
pub(crate) fn record_accept_error(error: String) {
    *ACCEPT_ERROR.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
}

type RefusalSlot = Mutex<Option<(&'static str, IpAddr)>>;

/// The last refusals since the last report.
#[derive(Debug, Default)]
pub(crate) struct LastRefusal {
    limit: RefusalSlot,
    client: RefusalSlot,
}

impl LastRefusal {
    /// Keeps a refusal that an option of the proxy explains. Only a reached limit is a sign of overload.
    pub(super) fn record(&self, reason: RejectReason, from: IpAddr) {
        let (slot, why) = match reason {
            RejectReason::TooManyConnections => (&self.limit, "it has reached --max-connections"),
            RejectReason::TooManyFromSource => {
                (&self.limit, "the address has reached --max-connections-per-source")
            }
            RejectReason::SourceRateLimited => (&self.limit, "the address exceeds --max-rate-per-source"),
            RejectReason::SourceNotAllowed => (&self.client, "the address is not in its --allow-from"),
            RejectReason::NoProxyHeader | RejectReason::InvalidProxyHeader => (
                &self.client,
                "the address is in its --proxy-protocol-from, but sends no valid PROXY protocol header",
            ),
            RejectReason::NotClientHello | RejectReason::UnexpectedProxyHeader => (
                &self.client,
                "they do not begin with TLS (a PROXY protocol header needs --proxy-protocol-from)",
            ),
            RejectReason::UnsupportedProtocol => (
                &self.client,
                "they offer no Sealane protocol, and their server name is not \
                 pPORT.NAME.NAMESPACE.svc.clusterset.local of an export with sealane.dev/foreign-callers",
            ),
            _ => return,
        };
        *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some((why, from));
    }

    /// Keeps a refusal that a Gateway's parameters explain. Single bad clients are normal on the internet, and only counted.
    pub(super) fn record_at_ingress(&self, reason: RejectReason, from: IpAddr) {
        let (slot, why) = match reason {
            RejectReason::TooManyConnections => {
                (&self.limit, "it is at or near the Gateway's maxConnections")
            }
            RejectReason::NoProxyHeader | RejectReason::InvalidProxyHeader => (
                &self.client,
                "the address is in proxyProtocolSources or trustedProxies, but sends no valid PROXY protocol header",
            ),
            _ => return,
        };
        *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some((why, from));
    }

    /// Describes the refused client; empty if there was none since the last call.
    pub(crate) fn take_refusal(&self) -> String {
        take_text(&self.client)
    }

    /// Describes the limit; empty if none was reached since the last call.
    pub(crate) fn take_limit(&self) -> String {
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
