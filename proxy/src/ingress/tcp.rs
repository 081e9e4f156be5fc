//! The connections of TCPRoutes and TLSRoutes. They reach their backend as a sidecar's opaque connections do.

use super::access::ConnectionAccess;
use crate::config::snapshot::destination::OutboundDestination;
use crate::connections::RevocationReason;
use crate::context::ProxyContext;
use crate::io::linger::reset_on_drop;
use crate::io::poll_on_wake::until;
use crate::io::relay::ReplayBuffer;
use crate::io::relay::app_stream::AppStream;
use crate::outbound::call::OutboundCall;
use crate::outbound::connection_route::route_to_backend;
use crate::outbound::{endpoint_watch, proxy_opaque};
use crate::telemetry::metrics::{ConnectionResult, TrafficDirection};
use crate::telemetry::reject_reason::RejectReason;
use sealane_ingress::config::ListenerProtocol;
use sealane_ingress::router::ListenerRoutes;
use sealane_route::table::Backend;
use std::convert::Infallible;
use std::net::SocketAddr;

/// A connection that the Gateway's policies admit, with its backend.
pub(crate) struct TcpRelay {
    from: SocketAddr,
    backend: Backend,
    access: ConnectionAccess,
    /// Whether the client's own TLS reaches the backend.
    is_passthrough: bool,
}

impl TcpRelay {
    /// Checks the policies, and picks a backend by weight. The server name is empty if the client sent none.
    ///
    /// # Errors
    /// Returns why the connection is refused.
    pub(crate) fn admit(
        context: &ProxyContext,
        routes: &ListenerRoutes,
        from: SocketAddr,
        server_name: &str,
    ) -> Result<Self, RejectReason> {
        let access = ConnectionAccess::admit(context, from.ip(), routes.listener.port, server_name).map_err(
            |error| {
                tracing::debug!(%from, %error, "a policy denies a client connection");
                RejectReason::Denied
            },
        )?;
        let rule = routes.tables(server_name).find_map(|table| table.find_for_connection(None));
        let picked = rule.and_then(|rule| rule.backends.get(rule.pick_backend(rand::random())?));
        let backend = picked.ok_or(RejectReason::NoRoute)?.backend.clone();
        Ok(TcpRelay {
            from,
            backend,
            access,
            is_passthrough: routes.listener.protocol == ListenerProtocol::TlsPassthrough,
        })
    }

    /// Relays the connection until it ends, or a policy denies it. `first_bytes` were already read from the client.
    pub(crate) async fn serve(
        self,
        context: &ProxyContext,
        client: &mut impl AppStream,
        first_bytes: Vec<u8>,
    ) {
        // Only a relay that ends cleanly closes without a reset.
        reset_on_drop(client.socket());
        if let Some(destination) = OutboundDestination::of_ingress_backend(&self.backend) {
            endpoint_watch::sync_for_opaque(context, &destination).await;
        }
        let snapshot = context.current.load();
        let service = self.backend.service().or(snapshot.ingress.as_ref().map(|ingress| &ingress.service));
        let connection = context.connections.begin(TrafficDirection::Outbound, service, self.from);
        let route = match route_to_backend(&snapshot, &self.backend, &connection) {
            Ok(route) => route,
            Err(error) => {
                return connection.fail(ConnectionResult::Refused, error.to_string(), &[error.to_failure()]);
            }
        };
        drop(snapshot);
        let backend_tls = route.port.backend_tls.as_deref().filter(|_| !self.is_passthrough);
        let call = OutboundCall { backend_tls, ..route.call() };
        let (mut replay, revocation) = (ReplayBuffer::with_first_bytes(first_bytes), connection.revoked());
        // Revoke instead of dropping the relay, so that the backend gets a reset too.
        let enforcing = async {
            self.access.wait_revoked(context).await;
            revocation.revoke(RevocationReason::GatewayDenied);
            std::future::pending::<Infallible>().await
        };
        let Ok(()) = until(proxy_opaque(context, client, &mut replay, &call, connection), enforcing).await;
    }
}
