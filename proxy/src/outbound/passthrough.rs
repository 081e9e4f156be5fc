//! Decides whether a captured connection without a route passes through unchanged, and forwards it. No other code lets a
//! captured connection bypass the mesh.

use super::egress;
use super::lookup::LookupError;
use crate::config::snapshot::ConfigSnapshot;
use crate::context::ProxyContext;
use crate::io::linger::reset_on_drop;
use crate::listen::original_dst::forward_plain;
use crate::telemetry::metrics::TrafficDirection;
use crate::telemetry::reject_reason::RejectReason;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;

/// Why the configuration has no route for an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UnroutedReason {
    /// The address is the pod's own, so the call does not leave the pod.
    OwnPod,
    /// The address or its port is known not to be in the mesh.
    OutsideMesh,
    /// The address is no Service, pod or import, so EgressPolicies apply. Only a meshed pod can know that.
    OutsideCluster,
    /// The address may be in the mesh, and may be an outside host. So enforced EgressPolicies apply.
    LookupFailed(LookupError),
    /// The address may be in the mesh, but is known to lead to a Service or a pod. So no EgressPolicy applies.
    LookupFailedInCluster(LookupError),
    /// The address is reserved for imports, but no known import has it with this port.
    UnknownImport,
}

fn allows_passthrough(snapshot: &ConfigSnapshot, reason: UnroutedReason) -> bool {
    match reason {
        UnroutedReason::OwnPod | UnroutedReason::OutsideMesh | UnroutedReason::OutsideCluster => true,
        UnroutedReason::UnknownImport => false,
        UnroutedReason::LookupFailed(error) | UnroutedReason::LookupFailedInCluster(error) => {
            error != LookupError::NoFallback && snapshot.mesh.as_ref().is_none_or(|mesh| !mesh.refuse_unknown)
        }
    }
}

/// Forwards a connection to its original destination `to`, or resets it.
pub(super) async fn forward_or_reject(
    context: Arc<ProxyContext>,
    stream: TcpStream,
    from: SocketAddr,
    to: SocketAddr,
    reason: UnroutedReason,
) {
    let snapshot = context.current.load();
    let is_refused = !allows_passthrough(&snapshot, reason);
    let is_egress = match reason {
        UnroutedReason::OwnPod
        | UnroutedReason::OutsideMesh
        | UnroutedReason::LookupFailedInCluster(_)
        | UnroutedReason::UnknownImport => false,
        UnroutedReason::OutsideCluster => true,
        UnroutedReason::LookupFailed(_) => snapshot.egress.is_enforced(),
    };
    let unresolved = &context.metrics.unresolved_calls;
    match reason {
        UnroutedReason::LookupFailed(error) => {
            unresolved.record(to, error, is_refused || !snapshot.egress.allows_address(to))
        }
        UnroutedReason::LookupFailedInCluster(error) => unresolved.record(to, error, is_refused),
        UnroutedReason::UnknownImport => {
            unresolved.record(to, "no known import has this address and port", is_refused)
        }
        UnroutedReason::OwnPod | UnroutedReason::OutsideMesh | UnroutedReason::OutsideCluster => {}
    }
    // A long connection must not keep an outdated configuration in memory.
    drop(snapshot);
    if is_refused {
        context.metrics.rejected(RejectReason::UnresolvedDestination);
        return reset_on_drop(&stream);
    }
    if context.is_full(TrafficDirection::Passthrough) {
        context.metrics.rejected(RejectReason::TooManyConnections);
        return reset_on_drop(&stream);
    }
    if context.resolver.is_nameserver(to) {
        return Box::pin(egress::serve_dns(&context, stream, from, to)).await;
    }
    if is_egress {
        // Box the future, so that connections inside the mesh do not need its memory.
        return Box::pin(egress::serve(&context, stream, from, to)).await;
    }
    let connection = context.connections.begin(TrafficDirection::Passthrough, None, from);
    forward_plain(&context, stream, to, connection).await;
}
