//! Recognizes the requests that enter through a Gateway. Anyone can send them, so their refusals say nothing about a fault.

use sealane_core::diagnostics::requests::{ProxyErrorCause, ProxyErrorCount};
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_ingress::config::NAME_PREFIX;

/// Whether `NAMESPACE/NAME` is the workload of a Gateway's proxies. They count requests without a backend under this name too.
#[must_use]
pub fn is_ingress_workload(name: &str) -> bool {
    name.split_once('/').is_some_and(|(_, name)| name.starts_with(NAME_PREFIX))
}

/// Whether the outside client caused the error. A backend that denies or limits the ingress itself is not such a case.
pub(super) fn is_client_fault(error: &ProxyErrorCount) -> bool {
    if error.is_denied_connection() && is_ingress_workload(&error.edge.workload) {
        return true;
    }
    let is_at_caller = error.edge.side == ConnectionSide::Calling;
    is_ingress_workload(if is_at_caller { &error.edge.workload } else { &error.edge.peer_workload })
        && match error.cause {
            ProxyErrorCause::BadRequest | ProxyErrorCause::NoRoute | ProxyErrorCause::Unauthenticated => true,
            ProxyErrorCause::Denied | ProxyErrorCause::RateLimited => {
                is_at_caller && error.edge.peer_cluster.is_none()
            }
            _ => false,
        }
}
