//! Serves the open HTTP connections to an address that the proxy no longer routes. Without the mesh, they would stay connected.
//!
//! - A pod or one of its ports has left the mesh. Requests go to it in plaintext, for as long as the pod has the address.
//! - A Service was deleted. Its last endpoints get no updates. So a connection closes after a timeout, or once an endpoint fails,
//!   and its client resolves the name again.

use crate::config::snapshot::destination::{OutboundDestination, ResolvedDestination};
use crate::config::snapshot::local::{LocalDestination, LocalService};
use crate::config::snapshot::{ConfigSnapshot, UpstreamRoute};
use sealane_balance::EjectionState;
use sealane_core::model::service::SessionAffinity;
use sealane_route::egress::StrictCheck;
use sealane_runtime::monotonic_clock::now_ms;
use std::sync::Arc;
use std::time::Duration;

/// How long connections stay open. It exceeds the time for which clients usually cache the old cluster IP.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(300);

/// The route of a request on such a connection.
pub(super) struct DrainingDestination<'a> {
    pub(super) resolved: ResolvedDestination<'a>,
    /// Whether the connection closes after this request.
    pub(super) is_last_request: bool,
}

pub(super) fn resolve<'a>(
    snapshot: &'a ConfigSnapshot,
    destination: &OutboundDestination,
) -> Option<DrainingDestination<'a>> {
    let (service, port) = match destination {
        // New connections to another cluster's unmeshed pod are subject to EgressPolicies.
        OutboundDestination::ImportEndpoint(address)
            if snapshot.egress.address_denial(*address).is_none() =>
        {
            snapshot.former_endpoints.get(address)?
        }
        OutboundDestination::Local(address) => match &**snapshot.local.get(&address.ip())? {
            LocalDestination::DeletedService { last, deleted_at } => {
                return deleted_service(snapshot, last, address.port(), deleted_at.elapsed());
            }
            LocalDestination::FormerlyMeshedPod { ports, .. } => ports.get(&address.port())?,
            LocalDestination::Pod(pod) => pod.excluded_ports.get(&address.port())?,
            _ => return None,
        },
        _ => return None,
    };
    let resolved = ResolvedDestination {
        service: Some(service),
        port: Arc::clone(port),
        affinity: SessionAffinity::None,
    };
    Some(DrainingDestination { resolved, is_last_request: false })
}

fn deleted_service<'a>(
    snapshot: &ConfigSnapshot,
    last: &'a LocalService,
    port: u16,
    since_deletion: Duration,
) -> Option<DrainingDestination<'a>> {
    let port = last.ports.get(&port).filter(|port| !port.choices.is_empty())?;
    // The last endpoints were checked by earlier policies.
    if last.has_outside_endpoints && snapshot.egress.is_strict(StrictCheck::ServiceEndpoints) {
        return None;
    }
    let is_expired = since_deletion >= DRAIN_TIMEOUT;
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
