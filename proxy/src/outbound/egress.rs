//! Connections of a meshed pod to addresses outside its cluster: enforces its EgressPolicies, and reports the hosts.
//!
//! Invariant: the proxy waits for a client's bytes only if an enforced policy needs their name, or has refused the connection. All
//! other connections open at once, and their name is read from the bytes that pass.

mod claim;
pub(crate) mod datagrams;
pub(crate) mod decision;
pub(crate) mod dial;
mod fallback;
mod http;
mod report;
pub(crate) mod service_endpoint;
mod sniff;
#[cfg(test)]
mod tests;

use super::call::OutboundCall;
use super::exit::ExitTarget;
use super::proxy_opaque;
use crate::connections::{ConnectionGuard, OutsideHandle, PolicyCheck, PolicyKind, PolicyWatch};
use crate::context::ProxyContext;
use crate::dns::forwarder::forward_tcp;
use crate::io::linger::reset_on_drop;
use crate::io::poll_on_wake::until;
use crate::io::relay::ReplayBuffer;
use crate::listen::original_dst::{connect_far, connect_original, record_end, splice_plain};
use crate::telemetry::metrics::{ConnectionResult, TrafficDirection};
use crate::telemetry::session_metrics::GaugeGuard;
use decision::{EgressCall, EgressError, OutsideRoute};
use fallback::{FallbackName, UsedFallbacks};
use sealane_http::ClientProtocol;
use sealane_route::egress::Via;
use sniff::{FirstBytes, Sniffer};
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a client may take to name its host. Pools connect long before they send.
const NAME_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a refused client may take to show that it speaks HTTP, and so can get a 403.
const REFUSED_NAME_TIMEOUT: Duration = Duration::from_secs(1);

/// A client's connection to an outside address.
struct EgressConnection<'a> {
    context: &'a Arc<ProxyContext>,
    from: SocketAddr,
    call: EgressCall,
    /// Subscribed before the first decision, so that no change is missed.
    policy_changes: PolicyWatch,
}

/// Serves a captured connection to the outside address `to`.
pub(super) async fn serve(context: &Arc<ProxyContext>, client: TcpStream, from: SocketAddr, to: SocketAddr) {
    let policy_changes = context.connections.watch(PolicyKind::Egress);
    let mut connection =
        EgressConnection { context, from, call: EgressCall::new(context, to), policy_changes };
    if context.current.load().egress.is_enforced() {
        // Box the future, so that a pod without a policy does not need its memory.
        Box::pin(connection.enforce(client)).await;
    } else {
        connection.forward_unchanged(client).await;
    }
}

/// Serves a captured connection to one of the pod's nameservers. No policy applies, and the proxy learns from the answers.
pub(super) async fn serve_dns(
    context: &ProxyContext,
    mut client: TcpStream,
    from: SocketAddr,
    to: SocketAddr,
) {
    let connection = context.connections.begin(TrafficDirection::Passthrough, None, from);
    let result = match connect_far(&client, to, &connection, || connect_original(context, to), |_| ()).await {
        Ok(mut nameserver) => {
            forward_tcp(&context.resolver, &mut client, &mut nameserver, connection.traffic()).await
        }
        Err(error) => Err(error),
    };
    record_end(connection, &result);
}

/// Connects to the dialled address or its fallback, and forwards all bytes past the sniffer.
async fn forward_sniffed(
    context: &ProxyContext,
    client: TcpStream,
    to: SocketAddr,
    connection: &ConnectionGuard,
    sniffer: &Sniffer,
    used: UsedFallbacks,
) -> io::Result<()> {
    let mut observer = sniffer.client_observer(&context.http_limits);
    // Box the future, so that an open connection does not keep its memory.
    let dial = || {
        Box::pin(fallback::connect(
            context,
            to,
            FallbackName::Unread(&client),
            &used,
            connect_original(context, to),
        ))
    };
    let far = connect_far(&client, to, connection, dial, &mut observer).await?;
    record_upstream(connection, &far, to);
    splice_plain(context, client, far, connection, observer, sniffer.server_observer()).await
}

/// Corrects the recorded upstream after a fallback.
fn record_upstream(connection: &ConnectionGuard, far: &TcpStream, recorded: SocketAddr) {
    if let Some(reached) = far.peer_addr().ok().filter(|reached| *reached != recorded) {
        connection.update(|info| info.upstream = Some(reached.to_string()));
    }
}

impl EgressConnection<'_> {
    async fn enforce(mut self, mut client: TcpStream) {
        let context = self.context;
        // The client counts against the connection limit before it has an entry in the connection log.
        let active = GaugeGuard::new(context.metrics.active(TrafficDirection::Passthrough));
        if self.call.keeps_destination(context).await {
            drop(active);
            return self.forward_unchanged(client).await;
        }
        reset_on_drop(&client);
        let mut first_bytes = Vec::new();
        if let Some(limit) = self.name_timeout() {
            match timeout(limit, sniff::read(&mut client)).await {
                Ok(Ok(FirstBytes { protocol: ClientProtocol::Opaque, bytes, claim })) => {
                    first_bytes = bytes;
                    self.call.set_claim(context, claim).await;
                }
                Ok(Ok(request)) => return Box::pin(http::serve(self, client, request)).await,
                // Even if the address is allowed, a later name might be one that must use an exit.
                Ok(Err(_)) | Err(_) => {
                    return self.refuse(&self.call.route(context).await.err().unwrap_or(EgressError::NoName));
                }
            }
        }
        let route = self.call.route(context).await;
        drop(active);
        match route {
            Ok(OutsideRoute::Direct(addresses)) => self.forward_direct(client, first_bytes, &addresses).await,
            Ok(OutsideRoute::Exit { via, target }) => {
                Box::pin(self.forward_to_exit(client, first_bytes, &via, &target)).await
            }
            Err(error) => self.refuse(&error),
        }
    }

    /// How long to wait for the client's first bytes; `None` if they do not matter.
    fn name_timeout(&self) -> Option<Duration> {
        let (snapshot, destination) = (self.context.current.load(), self.call.destination());
        if snapshot.egress.needs_name(&destination) {
            return Some(NAME_TIMEOUT);
        }
        snapshot.egress.decide(&destination).path.is_err().then_some(REFUSED_NAME_TIMEOUT)
    }

    fn refuse(&self, error: &EgressError) {
        self.call.record_failure(self.context, self.from, error);
    }

    /// Connects to the dialled address at once, and reports the connection when its name is known.
    async fn forward_unchanged(&mut self, client: TcpStream) {
        let (context, to) = (self.context, self.call.dialled);
        let connection = context.connections.begin(TrafficDirection::Passthrough, None, self.from);
        let (sniffer, mut is_recorded) = (Sniffer::default(), false);
        let Ok(result) = {
            let used = self.call.fallbacks.clone();
            let mut forwarding = pin!(forward_sniffed(context, client, to, &connection, &sniffer, used));
            // Only a poll of `forwarding` sets the name, so the name needs no wakeup of its own.
            let end_or_name = poll_fn(|cx| match forwarding.as_mut().poll(cx) {
                Poll::Pending if sniffer.claim().is_some() => Poll::Ready(None),
                polled => polled.map(Some),
            });
            let ended = until(end_or_name, timeout(NAME_TIMEOUT, self.wait_refused_without_name())).await;
            if let Ok(Some(result)) = ended {
                Ok(result)
            } else {
                let monitoring = async {
                    self.record_sniffed(&sniffer, &connection).await;
                    is_recorded = true;
                    self.monitor(&sniffer, &connection).await
                };
                until(forwarding, monitoring).await
            }
        };
        if !is_recorded {
            self.record_sniffed(&sniffer, &connection).await;
        } else if sniffer.is_opaque() {
            self.call.is_opaque = true;
            connection.outside_handle().update(self.call.allowed_report(context, None));
        }
        record_end(connection, &result);
    }

    /// Applies policy changes, and corrects the report if the server's first bytes show that the protocol is opaque.
    async fn monitor(&mut self, sniffer: &Sniffer, connection: &ConnectionGuard) -> Infallible {
        let Ok(()) =
            until(sniffer.wait_opaque(), self.apply_policy_changes(None, connection.outside_handle())).await;
        self.call.is_opaque = true;
        // The check updates the report, and replaces one that was cancelled.
        let handle = connection.outside_handle();
        if !(EgressCheck { context: self.context, call: &mut self.call, exit: None, handle: &handle })
            .is_allowed()
            .await
        {
            handle.revoke();
        }
        self.apply_policy_changes(None, handle).await
    }

    async fn record_sniffed(&mut self, sniffer: &Sniffer, connection: &ConnectionGuard) {
        self.call.resolve_tcp_hosts(self.context).await;
        if let Some(claim) = sniffer.claim() {
            self.call.set_claim(self.context, claim.clone()).await;
        }
        self.call.is_opaque = sniffer.is_opaque();
        self.call.record(self.context, connection, None);
    }

    /// Waits for policies that refuse the connection whatever its name is. After a fallback, every change needs the whole check.
    async fn wait_refused_without_name(&self) {
        let may_wait = || {
            self.call.fallbacks.addresses().is_empty() && self.name_timeout() != Some(REFUSED_NAME_TIMEOUT)
        };
        self.policy_changes.clone().wait_denied(may_wait).await;
    }

    async fn forward_direct(mut self, client: TcpStream, first_bytes: Vec<u8>, addresses: &[SocketAddr]) {
        let context = self.context;
        let connection = context.connections.begin(TrafficDirection::Passthrough, None, self.from);
        self.call.record(context, &connection, None);
        connection.traffic().sent(first_bytes.len());
        let (handle, to) = (connection.outside_handle(), addresses[0]);
        let call = self.call.clone();
        // Box the future, so that an open connection does not keep its memory.
        let connect = move || {
            Box::pin(async move {
                let mut upstream = dial::connect_host(context, &call, addresses).await?;
                upstream.write_all(&first_bytes).await.map(|()| upstream)
            })
        };
        let forwarding = async {
            let far = connect_far(&client, to, &connection, connect, |_| ()).await?;
            record_upstream(&connection, &far, to);
            splice_plain(context, client, far, &connection, |_| (), |_| ()).await
        };
        let Ok(result) = until(forwarding, self.apply_policy_changes(None, handle)).await;
        record_end(connection, &result);
    }

    async fn forward_to_exit(
        mut self,
        mut client: TcpStream,
        first_bytes: Vec<u8>,
        via: &Via,
        target: &ExitTarget,
    ) {
        let context = self.context;
        let port = match dial::exit_port(context, via, target.port) {
            Ok(port) => port,
            Err(error) => return self.refuse(&error),
        };
        let is_full = context.is_full(TrafficDirection::Outbound);
        let connection = context.connections.begin(TrafficDirection::Outbound, Some(&via.service), self.from);
        self.call.record(context, &connection, Some(via));
        if is_full {
            return connection.end(ConnectionResult::Refused, super::CONNECTION_LIMIT_MESSAGE);
        }
        let call = OutboundCall { exit: Some(target), ..OutboundCall::new(&port.choices) };
        let (handle, mut replay) = (connection.outside_handle(), ReplayBuffer::with_first_bytes(first_bytes));
        let relaying = proxy_opaque(context, &mut client, &mut replay, &call, connection);
        let Ok(()) = until(relaying, self.apply_policy_changes(Some(via), handle)).await;
    }

    /// Revokes the connection when changed policies no longer allow it through `exit`.
    async fn apply_policy_changes(&mut self, exit: Option<&Via>, handle: OutsideHandle) -> Infallible {
        let check = EgressCheck { context: self.context, call: &mut self.call, exit, handle: &handle };
        self.policy_changes.wait_denied(check).await;
        handle.revoke();
        std::future::pending().await
    }
}

/// Checks an open connection, and updates its reported verdict if it may stay.
struct EgressCheck<'a> {
    context: &'a ProxyContext,
    call: &'a mut EgressCall,
    exit: Option<&'a Via>,
    handle: &'a OutsideHandle,
}

impl PolicyCheck for EgressCheck<'_> {
    async fn is_allowed(&mut self) -> bool {
        // Box the future, so that an idle connection does not need its memory.
        let is_allowed = Box::pin(self.call.is_still_allowed(self.context, self.exit)).await;
        if is_allowed {
            self.handle.update(self.call.allowed_report(self.context, self.exit));
        }
        is_allowed
    }
}
