//! Transparent outbound capture: connections that the kernel redirected here, with their original destination
//! (SO_ORIGINAL_DST).
//!
//! The iptables or nftables redirect rule must exclude the proxy's own traffic, or connections loop forever. The rule can
//! match the proxy's user (`meta skuid`), or the socket mark that the proxy sets if permitted (`meta mark 0x5ea1 return`). A
//! connection made directly to the listener has no other destination and is refused.

use crate::config::snapshot::destination::OutboundDestination;
use crate::config::snapshot::local::LocalDestination;
use crate::config::snapshot::{ConfigSnapshot, ImportPort};
use crate::config::subscriptions::SubscriptionGuard;
use crate::context::ProxyContext;
use crate::listen::original_dst::original_dst;
use crate::listen::{accept, accept_if_local};
use crate::outbound;
use crate::outbound::lookup::{LookupError, look_up, look_up_with_imports};
use crate::outbound::passthrough::{self, UnroutedReason};
use crate::telemetry::reject_reason::RejectReason;
use sealane_route::egress::StrictCheck;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};

/// The socket mark (`SO_MARK`) on the proxy's own sockets.
pub(crate) const SOCKET_MARK: u32 = 0x5ea1;

/// Whether this process may mark its sockets (CAP_NET_ADMIN).
pub(crate) fn may_mark() -> bool {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None);
    socket.and_then(|s| s.set_mark(SOCKET_MARK)).is_ok()
}

/// Serves captured connections until the proxy ends.
pub(crate) async fn serve(context: Arc<ProxyContext>, listener: TcpListener) {
    accept(listener, context.connections.drain.wait_killed(), |stream, from| {
        let original = original_dst(&stream);
        if !accept_if_local(&context, &stream, from)
            || context.metrics.capture_test.claim_test_connection(from, original)
        {
            return;
        }
        context.connections.drain.serve(handle_captured(Arc::clone(&context), stream, from, original));
    })
    .await;
}

/// The destination of a captured connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CaptureTarget {
    Outbound(OutboundDestination),
    /// An address that may lead to a Service or a pod of this cluster, or to an import that a worker has to look up.
    Lookup(SocketAddr),
    /// An address without a route, about which [`passthrough`] decides.
    Unrouted(SocketAddr, UnroutedReason),
    /// The connection was made to one of the proxy's own listeners.
    OwnListener,
}

/// Serves a captured connection whose original destination is `original`.
pub(crate) async fn handle_captured(
    context: Arc<ProxyContext>,
    stream: TcpStream,
    from: SocketAddr,
    original: Option<SocketAddr>,
) {
    let (target, subscription) = match capture_target(&context, original) {
        // Box the future, so that an open connection does not keep the memory for its lookup.
        CaptureTarget::Lookup(to) => Box::pin(local_target(&context, to)).await,
        target => (target, None),
    };
    let reason = match target {
        CaptureTarget::Outbound(destination) => {
            // A worker keeps an import only while it subscribes to its address. An older agent may be replaced at any time.
            let by_worker = original.filter(|_| context.supervisor.is_some());
            let _subscription =
                subscription.or_else(|| context.current.subscriptions.acquire(by_worker?.ip()));
            return outbound::serve(context, stream, from, destination).await;
        }
        CaptureTarget::Unrouted(to, reason) => {
            return passthrough::forward_or_reject(context, stream, from, to, reason).await;
        }
        CaptureTarget::OwnListener => RejectReason::NotRedirected,
        CaptureTarget::Lookup(_) => RejectReason::UnresolvedDestination,
    };
    context.metrics.rejected(reason);
    crate::io::linger::reset_on_drop(&stream);
}

pub(super) fn capture_target(context: &ProxyContext, original: Option<SocketAddr>) -> CaptureTarget {
    let Some(to) = original.filter(|to| !context.is_own(*to)) else { return CaptureTarget::OwnListener };
    let snapshot = context.current.load();
    if let Some(import) = import_target(&snapshot, to) {
        return import;
    }
    let Some(mesh) = &snapshot.mesh else { return unrouted(&snapshot, to, UnroutedReason::OutsideMesh) };
    if mesh.addresses.contains(&to.ip()) {
        return CaptureTarget::Unrouted(to, UnroutedReason::OwnPod);
    }
    // Look up first: an import's stale endpoint must not hide the local pod that has its address now.
    if snapshot.needs_lookup(to.ip()) {
        CaptureTarget::Lookup(to)
    } else if snapshot.by_endpoint_address.contains_key(&to) {
        CaptureTarget::Outbound(OutboundDestination::ImportEndpoint(to))
    } else if mesh.needs_import_lookup(to.ip()) || mesh.may_have_port_mappings(to.ip()) {
        CaptureTarget::Lookup(to)
    } else {
        unrouted(&snapshot, to, UnroutedReason::OutsideCluster)
    }
}

/// The target for an address that is no known Service, pod or import. In the range of imports, it may be a new import.
fn unrouted(snapshot: &ConfigSnapshot, to: SocketAddr, reason: UnroutedReason) -> CaptureTarget {
    let is_reserved = snapshot.cluster_addresses.is_reserved_for_imports(to.ip());
    CaptureTarget::Unrouted(to, if is_reserved { UnroutedReason::UnknownImport } else { reason })
}

fn import_target(snapshot: &ConfigSnapshot, to: SocketAddr) -> Option<CaptureTarget> {
    let import = ImportPort { service: snapshot.import_at(to)?.service.clone(), port: to.port() };
    Some(CaptureTarget::Outbound(OutboundDestination::Import(import)))
}

/// Looks up an address. The guard keeps a Service, a meshed pod or an import subscribed while the connection is open.
pub(super) async fn local_target(
    context: &ProxyContext,
    to: SocketAddr,
) -> (CaptureTarget, Option<SubscriptionGuard>) {
    let answer = look_up_with_imports(&context.current, context.supervisor.as_deref(), to.ip()).await;
    let snapshot = context.current.load();
    if let Some(import) = import_target(&snapshot, to) {
        return (import, answer.ok());
    }
    let destination = OutboundDestination::Local(to);
    let is_routed = match snapshot.local.get(&to.ip()).map(Arc::as_ref) {
        None
        | Some(
            LocalDestination::Unmeshed { .. }
            | LocalDestination::DeletedService { .. }
            | LocalDestination::FormerlyMeshedPod { .. }
            | LocalDestination::PortMappings(_),
        ) if snapshot.by_endpoint_address.contains_key(&to) => {
            return (CaptureTarget::Outbound(OutboundDestination::ImportEndpoint(to)), answer.ok());
        }
        Some(LocalDestination::PortMappings(ports)) => match ports.get(&to.port()) {
            Some(&target) => return mapped_target(context, to, target).await,
            None => false,
        },
        // An invalid answer has no route, so the call is refused.
        Some(LocalDestination::Invalid) => true,
        // EgressPolicies need the answers of the nameserver, and the proxy reads them only from an unrouted connection.
        Some(LocalDestination::Service(service))
            if !service.is_meshed
                && context.resolver.is_nameserver(to)
                && snapshot.egress.policies().next().is_some() =>
        {
            false
        }
        Some(_) => snapshot.resolve(&destination).is_some(),
        None if matches!(answer, Err(LookupError::OutsideCluster)) => false,
        // The ranges of port mappings also cover addresses outside the cluster, which must stay reachable without an agent.
        None if snapshot
            .mesh
            .as_ref()
            .is_some_and(|mesh| !snapshot.needs_lookup(to.ip()) && !mesh.needs_import_lookup(to.ip())) =>
        {
            if snapshot.cluster_addresses.needs_no_rule(to, &snapshot.egress) {
                return (CaptureTarget::Unrouted(to, UnroutedReason::OutsideMesh), None);
            }
            false
        }
        None => {
            let reason = failed_lookup(&snapshot, to, answer.err().unwrap_or(LookupError::NoAgent));
            return (unrouted(&snapshot, to, reason), None);
        }
    };
    if is_routed {
        return (CaptureTarget::Outbound(destination), answer.ok());
    }
    let target = match snapshot.local.get(&to.ip()).map(Arc::as_ref) {
        Some(
            LocalDestination::Service(_)
            | LocalDestination::Pod(_)
            | LocalDestination::FormerlyMeshedPod { .. }
            | LocalDestination::Unmeshed { in_cluster: true },
        ) => CaptureTarget::Unrouted(to, UnroutedReason::OutsideMesh),
        _ => unrouted(&snapshot, to, UnroutedReason::OutsideCluster),
    };
    (target, None)
}

fn failed_lookup(snapshot: &ConfigSnapshot, to: SocketAddr, error: LookupError) -> UnroutedReason {
    if snapshot.cluster_addresses.needs_no_rule(to, &snapshot.egress) {
        UnroutedReason::LookupFailedInCluster(error)
    } else {
        UnroutedReason::LookupFailed(error)
    }
}

/// Looks up the target of the mapped port `to`. Unless it leads to a meshed pod, or to endpoints that EgressPolicies check, the call goes to `to` unchanged.
async fn mapped_target(
    context: &ProxyContext,
    to: SocketAddr,
    target: SocketAddr,
) -> (CaptureTarget, Option<SubscriptionGuard>) {
    let subscription = match look_up(&context.current, target.ip()).await {
        Ok(subscription) => subscription,
        Err(error) => {
            let snapshot = context.current.load();
            let reason = match snapshot.cluster_addresses.has_refused_endpoint(target.ip(), &snapshot.egress)
            {
                true => UnroutedReason::LookupFailed(error),
                false => UnroutedReason::LookupFailedInCluster(error),
            };
            return (CaptureTarget::Unrouted(to, reason), None);
        }
    };
    let snapshot = context.current.load();
    let is_routed = match snapshot.local.get(&target.ip()).map(Arc::as_ref) {
        Some(LocalDestination::Service(service)) => {
            // kube-proxy may know endpoints that the agent has left out, so a strict pod never relies on it.
            service.is_meshed
                || snapshot.egress.is_strict(StrictCheck::ServiceEndpoints)
                || service.has_outside_endpoints && snapshot.egress.policies().next().is_some()
        }
        Some(LocalDestination::Pod(pod)) => !pod.direct_ports.contains(&target.port()),
        Some(LocalDestination::Invalid) => true,
        _ => false,
    };
    if is_routed {
        (CaptureTarget::Outbound(OutboundDestination::Local(target)), Some(subscription))
    } else {
        (CaptureTarget::Unrouted(to, UnroutedReason::OutsideMesh), None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::tests::context;

    #[tokio::test]
    async fn connection_to_own_listener_is_refused_and_others_are_forwarded() {
        let own: SocketAddr = "127.0.0.1:15001".parse().unwrap();
        let other: SocketAddr = "127.0.0.1:80".parse().unwrap();
        let context = context(vec![own]);
        assert_eq!(capture_target(&context, None), CaptureTarget::OwnListener);
        assert_eq!(capture_target(&context, Some(own)), CaptureTarget::OwnListener);
        assert_eq!(
            capture_target(&context, Some(other)),
            CaptureTarget::Unrouted(other, UnroutedReason::OutsideMesh)
        );
    }

    #[tokio::test]
    async fn unredirected_connection_has_no_original_dst() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        assert_eq!(original_dst(&stream), None);
        drop(client);
    }
}
