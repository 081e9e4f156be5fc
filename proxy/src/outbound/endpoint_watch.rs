//! Starts endpoint discovery for the destination of a client connection.

use crate::config::remote_endpoints::DestinationWatch;
use crate::config::snapshot::ConfigSnapshot;
use crate::config::snapshot::destination::OutboundDestination;
use crate::context::ProxyContext;
use futures::future::BoxFuture;
use sealane_core::model::service::SessionAffinity;
use sealane_route::table::{Backend, Rule};
use std::sync::Arc;

/// Keeps the destination's endpoints watched while the result is held. With affinity it waits for the first lists, because
/// the gateway would pick another endpoint than the client's.
pub(super) async fn acquire(
    context: &ProxyContext,
    destination: &OutboundDestination,
) -> Option<Arc<DestinationWatch>> {
    let watch = context.current.endpoint_watches.acquire(destination)?;
    let must_wait = !watch.is_synced() && has_affinity(&context.current.load(), destination);
    if must_wait && !Box::pin(watch.wait_synced()).await {
        tracing::debug!(%destination, "a cluster has not listed its endpoints in time, so its gateway picks them");
    }
    Some(watch)
}

/// Starts or renews the watches of the imports that a Gateway's rule names. Returns the wait for the first lists of those with
/// affinity, if there is one.
pub(crate) fn renew_backends(
    context: &ProxyContext,
    snapshot: &ConfigSnapshot,
    rule: &Rule<Backend>,
) -> Option<BoxFuture<'static, ()>> {
    let mut awaited = Vec::new();
    for weighted in &rule.backends {
        let has_import = matches!(weighted.backend, Backend::Import { .. })
            || snapshot.ingress.as_ref().is_some_and(|ingress| ingress.has_local_names)
                && snapshot.is_merged_backend(None, &weighted.backend);
        if !has_import {
            continue;
        }
        let Some(destination) = OutboundDestination::of_ingress_backend(&weighted.backend) else { continue };
        let watch = context.current.endpoint_watches.acquire(&destination);
        let needs_pods = || rule.session_persistence.is_some() || has_affinity(snapshot, &destination);
        awaited.extend(watch.filter(|watch| !watch.is_synced() && needs_pods()));
    }
    if awaited.is_empty() {
        return None;
    }
    Some(Box::pin(async move {
        for watch in awaited {
            watch.wait_synced().await;
        }
    }))
}

/// Watches the destination of an opaque connection, but only if its TrafficPolicy has affinity by the client's address.
pub(crate) async fn sync_for_opaque(context: &ProxyContext, destination: &OutboundDestination) {
    let routing = context.current.load().resolve(destination).and_then(|to| to.port.routing.clone());
    if routing.is_some_and(|routing| routing.has_address_affinity()) {
        acquire(context, destination).await;
    }
}

/// Whether calls to the destination can go to an import with affinity.
fn has_affinity(snapshot: &ConfigSnapshot, destination: &OutboundDestination) -> bool {
    let routing = snapshot.resolve(destination).and_then(|to| to.port.routing.clone());
    let policy = routing.as_ref().and_then(|routing| routing.service.policy.as_ref());
    let by_policy = policy.is_some_and(|policy| policy.spec.affinity.is_some());
    let ports = snapshot.import_ports(destination);
    let mut imports = ports.iter().filter_map(|port| snapshot.outbound.get(&port.service));
    imports.any(|import| by_policy || import.affinity == SessionAffinity::ClientIp)
}
