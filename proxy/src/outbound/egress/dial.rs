//! The upstreams of an allowed outside connection: the addresses of its host, or the gateways of its exit.

use super::decision::{EgressCall, EgressError};
use super::fallback::{self, FallbackName};
use crate::config::snapshot::OutboundPort;
use crate::context::ProxyContext;
use crate::timeouts::ADDRESS_HEDGE_DELAY;
use crate::tls::client::connect;
use sealane_route::drain::percentile;
use sealane_route::egress::Via;
use sealane_runtime::egress::first_success;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;

/// Connects to the addresses that the policies have chosen for a call, or to its fallback if they have kept the dialled one.
pub(crate) async fn connect_host(
    context: &ProxyContext,
    call: &EgressCall,
    addresses: &[SocketAddr],
) -> io::Result<TcpStream> {
    let first = connect_any(context, addresses);
    if addresses != [call.dialled] {
        return first.await;
    }
    let name = FallbackName::Checked(call.claimed_name.as_ref());
    fallback::connect(context, call.dialled, name, &call.fallbacks, first).await
}

/// Connects to the first address that accepts. The next attempt begins when one fails or is slow.
pub(crate) async fn connect_any(context: &ProxyContext, addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let attempts: Vec<_> = addresses.iter().map(|address| connect(*address, context.mark)).collect();
    let connected = first_success(attempts.into_iter(), ADDRESS_HEDGE_DELAY).await;
    connected
        .map_err(|errors| errors.into_iter().next().unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()))
}

/// The candidates of an exit, only in the clusters that `via` names. Routes and TrafficPolicies of its import do not apply, but drains do.
pub(crate) fn exit_port(
    context: &ProxyContext,
    via: &Via,
    port: u16,
) -> Result<Arc<OutboundPort>, EgressError> {
    let snapshot = context.current.load();
    let imported = snapshot.outbound.get(&via.service).and_then(|import| import.ports.get(&port));
    let view = imported.map(|port| {
        port.of_ordered_clusters(&port.order_by_drains(&via.clusters, percentile(rand::random())))
    });
    view.filter(|view| !view.choices.is_empty())
        .ok_or_else(|| EgressError::NoExit { service: via.service.clone(), port })
}
