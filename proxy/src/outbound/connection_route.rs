//! Routes an opaque connection, by its port's TCPRoute or TLSRoutes and its TrafficPolicy.

use super::call::{CallAffinity, OutboundCall, client_draw, client_hash};
use crate::config::snapshot::destination::{
    BackendError, OutboundDestination, ResolvedDestination, RouteBackendError,
};
use crate::config::snapshot::routing::PortRouting;
use crate::config::snapshot::{ConfigSnapshot, DrawPurpose, OutboundPort};
use crate::connections::{ConnectionGuard, RoutedTo};
use crate::io::relay::ReplayBuffer;
use crate::outbound::call::DelegatedCaller;
use crate::telemetry::connection_stats::ConnectFailure;
use crate::tls::read_hello::{self, HelloReadError};
use sealane_balance::FailoverScope;
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_core::model::service::SessionAffinity;
use sealane_route::table::Backend;
use std::sync::Arc;
use tokio::net::TcpStream;

/// Where a connection goes.
#[derive(Debug)]
pub(crate) struct ConnectionRoute {
    /// The candidates.
    pub(crate) port: Arc<OutboundPort>,
    /// The client's hash, with affinity.
    pub(crate) affinity_hash: Option<u64>,
    /// Where the outcomes of earlier connections may move this one.
    pub(crate) scope: FailoverScope,
}

impl ConnectionRoute {
    /// Picks the view of the backend's port, and records the backend for the connection. `fails_over` is false if the TrafficPolicy of the
    /// dialled service forbids failover on errors.
    fn new(
        connection: &ConnectionGuard,
        destination: ResolvedDestination<'_>,
        fails_over: bool,
        policy_hash: Option<u64>,
        client_hash: impl FnOnce() -> u64,
    ) -> Self {
        let has_affinity = destination.affinity == SessionAffinity::ClientIp;
        let affinity_hash = policy_hash.or_else(|| has_affinity.then(client_hash));
        let (backend, port) = (destination.service.cloned(), Arc::downgrade(&destination.port.health));
        let routed = RoutedTo { backend, port, is_pinned: destination.port.is_pinned, affinity_hash };
        connection.update(|info| info.routed = Some(Box::new(routed)));
        let scope =
            if fails_over { destination.port.tcp_failover_scope() } else { FailoverScope::FirstPriority };
        let port = destination.port.for_connection(scope, |purpose| client_draw(affinity_hash, purpose));
        ConnectionRoute { port, affinity_hash, scope }
    }

    /// The call under the proxy's own identity.
    pub(crate) fn call(&self) -> OutboundCall<'_> {
        let client = self.affinity_hash.map(|hash| CallAffinity::at_port(&self.port, hash));
        OutboundCall { route: Some(self), client, ..OutboundCall::new(&self.port.choices) }
    }
}

/// Why a connection has no route, and is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionRouteError {
    #[error("{0} is not imported here")]
    NotImported(OutboundDestination),
    #[error("{0} has no route")]
    UnknownAddress(OutboundDestination),
    #[error("the port has a TLSRoute, but {0}")]
    NoClientHello(#[from] HelloReadError),
    #[error("no TLSRoute matches the server name {server_name:?}")]
    NoTlsRoute { server_name: String },
    #[error(transparent)]
    Backend(#[from] RouteBackendError),
    #[error(transparent)]
    IngressBackend(#[from] BackendError),
}

impl ConnectionRouteError {
    /// The error for a destination that the configuration does not have.
    pub(crate) fn absent(destination: &OutboundDestination) -> Self {
        match destination {
            OutboundDestination::Import(_) => Self::NotImported(destination.clone()),
            _ => Self::UnknownAddress(destination.clone()),
        }
    }

    /// The failure that the agent learns of.
    pub(crate) fn to_failure(&self) -> ConnectFailure {
        ConnectFailure::new(CallFailureReason::NoHealthyUpstream, self.to_string())
    }
}

/// Reads the client's ClientHello into `replay`, and returns its server name.
///
/// # Errors
/// Returns why no ClientHello could be read.
pub(crate) async fn read_server_name(
    client: &mut TcpStream,
    replay: &mut ReplayBuffer,
) -> Result<Option<String>, HelloReadError> {
    let hello = read_hello::hello(client).await?;
    *replay = ReplayBuffer::with_first_bytes(hello.bytes.rest().to_vec());
    Ok(hello.parsed.server_name)
}

/// Picks the backend and the group of clusters for a connection.
///
/// # Errors
/// Returns why the connection is refused.
pub(crate) fn route(
    snapshot: &ConfigSnapshot,
    destination: ResolvedDestination<'_>,
    connection: &ConnectionGuard,
    caller: Option<&DelegatedCaller>,
    server_name: Option<&str>,
) -> Result<ConnectionRoute, ConnectionRouteError> {
    let client = caller.and_then(|caller| caller.source).unwrap_or(connection.source().ip());
    let (routing, fails_over) = (destination.port.routing.clone(), destination.port.fails_over_on_errors());
    let policy_hash = routing
        .as_deref()
        .is_some_and(PortRouting::has_address_affinity)
        .then(|| client_hash(client, caller));
    // Bytes that are not HTTP pass an HTTP route.
    let matcher = routing.as_ref().and_then(|routing| routing.matcher.as_ref());
    let destination = match routing.as_ref().zip(matcher.filter(|matcher| !matcher.routes().kind.is_http())) {
        Some((routing, matcher)) => {
            let rule = matcher.find_for_connection(server_name).ok_or_else(|| {
                ConnectionRouteError::NoTlsRoute { server_name: server_name.unwrap_or_default().to_owned() }
            })?;
            snapshot.pick_backend(&**routing, rule, client_draw(policy_hash, DrawPurpose::Backend))?.1
        }
        None => destination,
    };
    Ok(ConnectionRoute::new(connection, destination, fails_over, policy_hash, || client_hash(client, caller)))
}

/// Picks the group of clusters for a connection from an ingress. The backend's TrafficPolicy applies, but not its routes.
///
/// # Errors
/// Fails if the backend is invalid.
pub(crate) fn route_to_backend(
    snapshot: &ConfigSnapshot,
    backend: &Backend,
    connection: &ConnectionGuard,
) -> Result<ConnectionRoute, ConnectionRouteError> {
    let whole_port = OutboundDestination::of_ingress_backend(backend).and_then(|to| snapshot.resolve(&to));
    let by_policy = whole_port
        .is_some_and(|to| to.port.routing.as_deref().is_some_and(PortRouting::has_address_affinity));
    let hash = || client_hash(connection.source().ip(), None);
    Ok(ConnectionRoute::new(
        connection,
        snapshot.resolve_backend(None, backend)?,
        true,
        by_policy.then(hash),
        hash,
    ))
}
