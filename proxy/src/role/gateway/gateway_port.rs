//! Handles a connection at a gateway port, where a pod without a proxy calls an import.
//!
//! The source address identifies the pod, by the agent's address mapping. The gateway then calls as a sidecar does, with a
//! delegated certificate for the pod's workload. Unknown sources are rejected.

use crate::config::app_protocol::AppProtocol;
use crate::config::snapshot::destination::OutboundDestination;
use crate::config::snapshot::{ConfigSnapshot, GatewayPortTarget, ImportPort, OutboundConfig, OutboundPort};
use crate::config::workload_index::{AddressOwner, UnknownSource};
use crate::connections::ConnectionGuard;
use crate::context::ProxyContext;
use crate::identity::DelegatedCertCache;
use crate::io::linger::reset_on_drop;
use crate::io::poll_on_wake::until;
use crate::io::relay::ReplayBuffer;
use crate::listen::conn_limit::ConnectionLimiter;
use crate::listen::port_listeners::PortServer;
use crate::outbound;
use crate::outbound::call::{CallAffinity, DelegatedCaller, OutboundCall};
use crate::outbound::connection_route::{self, ConnectionRoute, ConnectionRouteError, read_server_name};
use crate::outbound::endpoint_watch;
use crate::outbound::http::{self, DelegatedClient};
use crate::outbound::inspection::Inspection;
use crate::telemetry::connection_stats::ConnectFailure;
use crate::telemetry::metrics::{ConnectionResult, TrafficDirection};
use crate::telemetry::reject_reason::RejectReason;
use imbl::OrdMap;
use sealane_balance::FailoverScope;
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a connection from an unknown source waits to be identified. The API server learns a new pod's address a second
/// or two after the pod starts, and the pod may call at once.
const NEW_POD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a TCP reset from an unknown source. An agent that checks whether the port is open resets right after
/// it connects.
const PORT_CHECK_TIMEOUT: Duration = Duration::from_millis(250);
/// The minimum interval between warnings about one unknown source.
const WARN_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of sources warned about per interval.
const MAX_WARNED_SOURCES: usize = 256;

/// The state that all gateway ports share.
pub(crate) struct GatewayPortServer {
    /// The shared proxy state.
    pub(crate) context: Arc<ProxyContext>,
    /// Limits connections from pods, so that one pod cannot starve the others.
    pub(crate) limiter: Arc<ConnectionLimiter>,
    /// The delegated certificates for outbound calls.
    pub(crate) delegated_certs: Arc<DelegatedCertCache>,
    warned: Mutex<WarnThrottle>,
}

impl PortServer for GatewayPortServer {
    type Target = Arc<GatewayPortTarget>;

    const BIND_ERROR: &'static str = "cannot listen for pods without a proxy; retrying every second";

    fn context(&self) -> &ProxyContext {
        &self.context
    }

    fn ports(snapshot: &ConfigSnapshot) -> OrdMap<u16, Self::Target> {
        snapshot.gateway_ports.clone()
    }

    fn accept(self: Arc<Self>, stream: TcpStream, from: SocketAddr, port: u16, target: Self::Target) {
        self.context.connections.drain.serve(handle_connection(
            Arc::clone(&self),
            stream,
            from,
            (port, target),
        ));
    }
}

impl GatewayPortServer {
    /// Creates the shared state.
    pub(crate) fn new(
        context: Arc<ProxyContext>,
        limiter: Arc<ConnectionLimiter>,
        delegated_certs: Arc<DelegatedCertCache>,
    ) -> Arc<Self> {
        Arc::new(GatewayPortServer { context, limiter, delegated_certs, warned: Mutex::default() })
    }

    fn reject(&self, client: &TcpStream, from: IpAddr, gateway_port: &GatewayPortTarget, why: UnknownSource) {
        reset_on_drop(client);
        self.context.metrics.rejected(RejectReason::UnknownOrigin);
        self.report_rejection(gateway_port, from.to_string(), why.to_string());
        let failure = ConnectFailure::new(CallFailureReason::NotAllowed, why.to_string());
        self.context.connections.failed(TrafficDirection::Outbound, &gateway_port.service, failure);
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        if warned.is_due(from, Instant::now()) {
            tracing::warn!(address = %from, why = %why, "rejected a call to an import, because its source address belongs to no known pod");
        }
    }

    /// Reports a rejected call to the agent. This is the only way for users to learn the reason: the caller just sees a
    /// reset.
    fn report_rejection(&self, gateway_port: &GatewayPortTarget, caller: String, why: String) {
        self.context.metrics.authz_audit.record_gateway_rejection(
            &gateway_port.service,
            caller,
            why,
            clock::now(),
        );
    }
}

/// Rate-limits warnings by source address.
#[derive(Debug, Default)]
struct WarnThrottle(BTreeMap<IpAddr, Instant>);

impl WarnThrottle {
    fn is_due(&mut self, source: IpAddr, now: Instant) -> bool {
        self.0.retain(|_, at| now.saturating_duration_since(*at) < WARN_INTERVAL);
        let is_due = !self.0.contains_key(&source) && self.0.len() < MAX_WARNED_SOURCES;
        if is_due {
            self.0.insert(source, now);
        }
        is_due
    }
}

/// Handles a connection at a gateway port. Resets it if the port was reassigned to another import after the accept.
pub(crate) async fn handle_connection(
    port_server: Arc<GatewayPortServer>,
    client: TcpStream,
    from: SocketAddr,
    (listen, gateway_port): (u16, Arc<GatewayPortTarget>),
) {
    let context = &port_server.context;
    let source = from.ip().to_canonical();
    let origin = tokio::select! {
        biased;
        found = identify_source(&port_server, source) => match found {
            Ok(origin) => origin,
            Err(unknown) => return port_server.reject(&client, source, &gateway_port, unknown),
        },
        () = wait_port_check(&client) => return,
    };
    // A source without a workload is an agent, which only checks that the port is open.
    if origin.workload.is_none() {
        return;
    }
    let permit = match port_server.limiter.acquire(source) {
        Ok(permit) => permit,
        Err(rejection) => {
            context.metrics.refused(rejection.reason(), source);
            return reset_on_drop(&client);
        }
    };
    // Plaintext has no TLS handshake. Mark it as finished, so that the connection limiter never evicts the connection.
    permit.end_handshake();
    let snapshot = context.current.load();
    let outbound = snapshot
        .outbound
        .get(&gateway_port.service)
        .filter(|_| snapshot.gateway_ports.get(&listen) == Some(&gateway_port));
    let Some(outbound) = outbound.cloned() else {
        context.metrics.rejected(RejectReason::PortReassigned);
        return reset_on_drop(&client);
    };
    drop(snapshot);
    // Box the forwarding future, so that agents' port checks and connections from unknown sources do not need its memory.
    Box::pin(forward(&port_server, client, (source, from), &origin, &gateway_port, &outbound)).await;
    drop(permit);
}

/// Waits until a connection is reset before its first byte. That is an agent's port check, which a new agent makes before
/// the gateway knows its address. It is not a call, and is not reported.
async fn wait_port_check(client: &TcpStream) {
    if !client.peek(&mut [0]).await.is_err_and(|error| error.kind() == ErrorKind::ConnectionReset) {
        std::future::pending::<()>().await;
    }
}

/// Looks up the owner of a source address. An unknown one may belong to a new pod or a new agent.
async fn identify_source(
    port_server: &GatewayPortServer,
    source: IpAddr,
) -> Result<Arc<AddressOwner>, UnknownSource> {
    let origins = &port_server.context.current.origins;
    let origin = origins.lookup(source);
    if origin.is_ok() {
        return origin;
    }
    // While its source is being identified, the connection counts as a pending handshake in the connection limiter. So
    // connections from unknown sources evict each other, and never those of known pods.
    let Ok(permit) = port_server.limiter.acquire(source) else { return origin };
    if !matches!(origin, Err(UnknownSource::NoPod)) {
        // Wait only to see whether the connection is reset, which marks an agent's check that the port is open. The source
        // stays rejected, whatever the agent reports during the wait.
        let _ = timeout(PORT_CHECK_TIMEOUT, permit.evicted()).await;
        return origin;
    }
    tokio::select! {
        found = origins.lookup_or_wait(source, NEW_POD_TIMEOUT) => found,
        () = permit.evicted() => origin,
    }
}

async fn forward(
    port_server: &GatewayPortServer,
    mut client: TcpStream,
    (source, from): (IpAddr, SocketAddr),
    origin: &AddressOwner,
    gateway_port: &GatewayPortTarget,
    outbound: &OutboundConfig,
) {
    let GatewayPortServer { context, delegated_certs, .. } = port_server;
    let GatewayPortTarget { service, port, endpoint } = gateway_port;
    let begin = || context.connections.begin(TrafficDirection::Outbound, Some(service), from);
    let destination = OutboundDestination::Import(ImportPort { service: service.clone(), port: *port });
    let absent = || ConnectionRouteError::absent(&destination);
    let refuse = |client: &TcpStream, connection: ConnectionGuard, error: ConnectionRouteError| {
        reset_on_drop(client);
        connection.fail(ConnectionResult::Refused, error.to_string(), &[error.to_failure()]);
    };
    let (Some(import_port), Some(workload)) = (outbound.ports.get(port), &origin.workload) else {
        return refuse(&client, begin(), absent());
    };
    let identity = match delegated_certs.get(workload).await {
        Ok(identity) => identity,
        Err(error) => {
            reset_on_drop(&client);
            let why = format!("no certificate to call on behalf of {workload}: {error}");
            port_server.report_rejection(gateway_port, format!("{source} ({workload})"), why.clone());
            let failure = ConnectFailure::new(CallFailureReason::Certificate, &why);
            return begin().fail(ConnectionResult::Failed, why, &[failure]);
        }
    };
    let caller = DelegatedCaller { identity, source: Some(source), revoked: origin.revoked.clone() };
    let (mut replay, mut server_name) = (ReplayBuffer::default(), Ok(None));
    let inspection = if endpoint.is_some() { Inspection::Opaque } else { Inspection::of(import_port) };
    if inspection == Inspection::Http {
        let (workload, certs) = (workload.clone(), Arc::clone(delegated_certs));
        let delegated = Some(Arc::new(DelegatedClient { caller: caller.clone(), workload, certs }));
        let serving = http::serve(context, &mut client, from, &destination, service.clone(), delegated);
        // Box the future, so that an opaque connection does not need its memory.
        let Ok(Some(first_bytes)) = Box::pin(until(serving, origin.revoked.cancelled())).await else {
            return;
        };
        replay = ReplayBuffer::with_first_bytes(first_bytes);
    } else if inspection == Inspection::ClientHello {
        server_name = Box::pin(read_server_name(&mut client, &mut replay)).await;
    }
    if endpoint.is_none() {
        endpoint_watch::sync_for_opaque(context, &destination).await;
    }
    let connection = begin();
    let route = match endpoint {
        // A port for a single endpoint has no routes, and never fails over to another endpoint.
        Some(endpoint) => {
            let choices = import_port.endpoints.get(endpoint).cloned().unwrap_or_default();
            Ok(ConnectionRoute {
                port: Arc::new(OutboundPort::new(AppProtocol::Opaque, choices)),
                affinity_hash: None,
                scope: FailoverScope::FirstPriority,
            })
        }
        None => server_name.map_err(ConnectionRouteError::from).and_then(|server_name| {
            let snapshot = context.current.load();
            let resolved = snapshot.resolve(&destination).ok_or_else(absent)?;
            connection_route::route(&snapshot, resolved, &connection, Some(&caller), server_name.as_deref())
        }),
    };
    let route = match route {
        Ok(route) => route,
        Err(why) => return refuse(&client, connection, why),
    };
    let call = OutboundCall {
        route: endpoint.is_none().then_some(&route),
        client: route.affinity_hash.map(CallAffinity::by_hash),
        delegated: Some(caller),
        ..OutboundCall::new(&route.port.choices)
    };
    outbound::proxy_opaque(context, &mut client, &mut replay, &call, connection).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_throttled_per_source_and_in_total() {
        let (mut warned, start) = (WarnThrottle::default(), Instant::now());
        let ip = |n: u16| IpAddr::from([10, 0, n.to_be_bytes()[0], n.to_be_bytes()[1]]);
        assert!(warned.is_due(ip(0), start));
        assert!(
            !warned.is_due(ip(0), start + WARN_INTERVAL / 2)
                && warned.is_due(ip(1), start + WARN_INTERVAL / 2)
        );
        assert!(warned.is_due(ip(0), start + WARN_INTERVAL));
        let due = (0..1000).filter(|n| warned.is_due(ip(*n), start + 3 * WARN_INTERVAL)).count();
        assert_eq!(due, MAX_WARNED_SOURCES);
    }
}
