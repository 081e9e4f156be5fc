//! Drains the open HTTP connections of a deleted Service. Without the mesh, conntrack keeps them connected to their pods.
//!
//! The Service's last endpoints get no updates. So a connection closes after a timeout, or once an endpoint fails, and its
//! client resolves the name again.

use crate::config::snapshot::destination::{OutboundDestination, ResolvedDestination};
use crate::config::snapshot::local::LocalDestination;
use crate::config::snapshot::{ConfigSnapshot, UpstreamRoute};
use sealane_balance::EjectionState;
use sealane_route::egress::StrictCheck;
use sealane_runtime::monotonic_clock::now_ms;
use std::sync::Arc;
use std::time::Duration;

/// How long connections stay open. It exceeds the time for which clients usually cache the old cluster IP.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(300);

/// The route of a request to a deleted Service.
pub(super) struct DrainingDestination<'a> {
    pub(super) resolved: ResolvedDestination<'a>,
    /// Whether the connection closes after this request.
    pub(super) is_last_request: bool,
}

pub(super) fn resolve<'a>(
    snapshot: &'a ConfigSnapshot,
    destination: &OutboundDestination,
) -> Option<DrainingDestination<'a>> {
    let OutboundDestination::Local(address) = destination else { return None };
    let LocalDestination::DeletedService { last, deleted_at } = &**snapshot.local.get(&address.ip())? else {
        return None;
    };
    let port = last.ports.get(&address.port()).filter(|port| !port.choices.is_empty())?;
    // The last endpoints were checked by earlier policies.
    if last.has_outside_endpoints && snapshot.egress.is_strict(StrictCheck::ServiceEndpoints) {
        return None;
    }
    let is_expired = deleted_at.elapsed() >= DRAIN_TIMEOUT;
    // Another workload may have an endpoint's address by now, and only mTLS would notice.
    if is_expired && port.choices.iter().any(|choice| matches!(choice.via, UpstreamRoute::Plaintext(_))) {
        return None;
    }
    let has_failed =
        port.choices.iter().any(|choice| choice.health.state(now_ms()) != EjectionState::Healthy);
    let resolved =
        ResolvedDestination { service: Some(&last.service), port: Arc::clone(port), affinity: last.affinity };
    Some(DrainingDestination { resolved, is_last_request: is_expired || has_failed })
}
