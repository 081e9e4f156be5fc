//! Reports where the pod sends UDP. The capture rules decide, and send a copy of each flow's first datagram here.
//!
//! A copy has the original destination as its source. Its payload is not read.

use super::decision::is_outside_cluster;
use crate::context::ProxyContext;
use crate::dns::forwarder::bind;
use crate::telemetry::observed_calls::OutsideCall;
use sealane_core::diagnostics::outside::EgressVerdict;
use sealane_core::net::ports::{UDP_PASSED_REPORT_PORT, UDP_REJECTED_REPORT_PORT};
use sealane_core::net::udp::UdpDestination;
use sealane_route::egress::{AddressVerdict, ClaimSource};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use tokio::net::UdpSocket;

/// What refuses a datagram that the current policies do not refuse.
const OUTDATED_RULES: &str = "a UDP rule from the pod's start (replace the pod)";

/// What the capture rules have done with a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DatagramResult {
    Passed,
    Rejected,
}

/// Listens for the copies until the proxy ends. Without a listener, the capture rules still hold.
pub(crate) async fn serve(context: Arc<ProxyContext>) {
    let mut listeners = Vec::new();
    for address in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
        for (port, result) in [
            (UDP_PASSED_REPORT_PORT, DatagramResult::Passed),
            (UDP_REJECTED_REPORT_PORT, DatagramResult::Rejected),
        ] {
            match bind(SocketAddr::new(address, port)) {
                Ok(socket) => listeners.push(receive(&context, socket, result)),
                // Most pods have no IPv6.
                Err(_) if address.is_ipv6() => {}
                Err(error) => tracing::warn!(port, %error, "cannot listen for the reports of UDP"),
            }
        }
    }
    futures::future::join_all(listeners).await;
}

/// Handles one copy at a time. The socket's buffer bounds those that wait for a lookup.
async fn receive(context: &ProxyContext, socket: UdpSocket, result: DatagramResult) {
    loop {
        if let Ok((_, to)) = socket.recv_from(&mut []).await
            && !to.ip().is_loopback()
        {
            // Box the future, so that an idle listener does not need its memory.
            Box::pin(record(context, to, result)).await;
        }
    }
}

/// Counts a flow with what happened to it. That can differ from the policies' verdict, because a sidecar's rules never change.
pub(crate) async fn record(context: &ProxyContext, to: SocketAddr, result: DatagramResult) {
    if result == DatagramResult::Passed && !leaves_cluster(context, to).await {
        return;
    }
    let snapshot = context.current.load();
    let verdict = snapshot.egress.decide_datagram(to);
    let call = |verdict| OutsideCall::unnamed(to, ClaimSource::Datagram, verdict);
    let call = match (result, verdict) {
        (DatagramResult::Passed, AddressVerdict::Refused(denial)) => OutsideCall {
            denied_by: format!("{denial} with current capture rules"),
            ..call(AddressVerdict::Audited(denial))
        },
        (DatagramResult::Passed, _) | (DatagramResult::Rejected, AddressVerdict::Refused(_)) => call(verdict),
        (DatagramResult::Rejected, _) => OutsideCall {
            verdict: EgressVerdict::Refused,
            denied_by: OUTDATED_RULES.to_owned(),
            ..call(verdict)
        },
    };
    context.connections.record_outside(call, false);
}

async fn leaves_cluster(context: &ProxyContext, to: SocketAddr) -> bool {
    let is_exempt = context.current.load().cluster_addresses.is_in_ranges(to.ip())
        || UdpDestination::multicast().any(|group| group.contains(to));
    !is_exempt && is_outside_cluster(context, to).await
}
