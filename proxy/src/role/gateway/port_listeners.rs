//! Gateway ports: one listener for each port at which pods without a proxy call an import.
//!
//! Invariant: a listener serves one target. When its port moves to another import, the listener and its backlog are closed
//! before the next one opens. Accepted connections continue.

use crate::config::snapshot::{GatewayPortStatus, GatewayPortTarget, SharedConfig};
use crate::listen::accept;
use crate::role::gateway::gateway_port::{self, GatewayPortServer};
use imbl::OrdMap;
use sealane_runtime::acceptor;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The delay before a failed bind is retried.
const BIND_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of ports that an error text lists.
const MAX_LISTED_ERRORS: usize = 4;

/// Keeps a listener on each gateway port, at the gateway's IP address, until the drain. The gateway is not ready until the
/// ports of its first configuration are bound.
pub(crate) fn serve(
    port_server: Arc<GatewayPortServer>,
    at: IpAddr,
) -> impl Future<Output = ()> + Send + 'static {
    port_server.context.current.gateway_port_status.send_modify(|status| status.is_pending = true);
    sync_listeners(port_server, at)
}

/// Waits until each gateway port of the first configuration has had one bind attempt.
pub(crate) async fn wait_first_bind_attempt(current: &SharedConfig) {
    let mut changes = current.gateway_port_status.subscribe();
    let is_untried = || {
        let status = current.gateway_port_status.borrow();
        status.is_pending && status.error.is_empty()
    };
    while is_untried() && changes.changed().await.is_ok() {}
}

async fn sync_listeners(port_server: Arc<GatewayPortServer>, at: IpAddr) {
    let context = Arc::clone(&port_server.context);
    let mut changes = context.current.changes();
    let mut open = BTreeMap::new();
    let mut done = None;
    loop {
        changes.mark_unchanged();
        let wanted = context.current.load().gateway_ports.clone();
        let mut failed = !context.current.gateway_port_status.borrow().error.is_empty();
        if failed || done.as_ref().is_none_or(|done| !wanted.ptr_eq(done)) {
            let failures = listen(&port_server, at, &wanted, &mut open).await;
            failed = !failures.is_empty();
            publish_status(&port_server, error_text(&failures));
            done = Some(wanted);
        }
        tokio::select! {
            () = context.drain.wait_draining() => return,
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(BIND_RETRY_DELAY), if failed => {}
        }
    }
}

/// Publishes the bind status, if it changed.
fn publish_status(port_server: &GatewayPortServer, trouble: String) {
    port_server.context.current.gateway_port_status.send_if_modified(|status| {
        let next = GatewayPortStatus { is_pending: status.is_pending && !trouble.is_empty(), error: trouble };
        if *status == next {
            return false;
        }
        if !next.error.is_empty() {
            tracing::error!(
                error = next.error,
                "cannot listen for pods without a proxy; retrying every second"
            );
        }
        *status = next;
        true
    });
}

/// The listener on one gateway port.
struct GatewayPortListener {
    gateway_port: Arc<GatewayPortTarget>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

/// A gateway port that cannot be bound.
#[derive(Debug, PartialEq, Eq)]
struct BindFailure {
    address: SocketAddr,
    gateway_port: Arc<GatewayPortTarget>,
    why: String,
}

/// Closes and opens listeners to match `wanted`. Returns the failed binds.
async fn listen(
    port_server: &Arc<GatewayPortServer>,
    at: IpAddr,
    wanted: &OrdMap<u16, Arc<GatewayPortTarget>>,
    open: &mut BTreeMap<u16, GatewayPortListener>,
) -> Vec<BindFailure> {
    let stale: Vec<u16> = open
        .iter()
        .filter(|(port, l)| wanted.get(*port) != Some(&l.gateway_port))
        .map(|(port, _)| *port)
        .collect();
    for port in stale {
        if let Some(listening) = open.remove(&port) {
            listening.stop.cancel();
            // Wait for the old listener to close, so that the port is free before it is bound for the next import.
            let _ = listening.task.await;
        }
    }
    let mut failures = Vec::new();
    for (port, gateway_port) in wanted {
        if open.contains_key(port) {
            continue;
        }
        let address = SocketAddr::new(at, *port);
        match acceptor::bind(address) {
            Ok(listener) => {
                let stop = CancellationToken::new();
                let (port_server, target, end) =
                    (Arc::clone(port_server), (*port, Arc::clone(gateway_port)), stop.clone());
                let task = tokio::spawn(async move {
                    let drain = port_server.context.drain.clone();
                    let over = async {
                        tokio::select! {
                            () = drain.wait_draining() => {}
                            () = end.cancelled() => {}
                        }
                    };
                    accept(listener, over, |stream, from| {
                        drain.serve(gateway_port::handle_connection(
                            Arc::clone(&port_server),
                            stream,
                            from,
                            target.clone(),
                        ));
                    })
                    .await;
                });
                open.insert(
                    *port,
                    GatewayPortListener { gateway_port: Arc::clone(gateway_port), stop, task },
                );
            }
            Err(error) => failures.push(BindFailure {
                address,
                gateway_port: Arc::clone(gateway_port),
                why: error.to_string(),
            }),
        }
    }
    failures
}

/// The failed binds as one bounded text; empty if there are none.
fn error_text(failures: &[BindFailure]) -> String {
    let named = failures.iter().take(MAX_LISTED_ERRORS).map(|BindFailure { address, gateway_port, why }| {
        format!(
            "cannot listen on {address} for port {} of {}: {why}",
            gateway_port.port, gateway_port.service
        )
    });
    let mut text = named.collect::<Vec<_>>().join("; ");
    if failures.len() > MAX_LISTED_ERRORS {
        text.push_str(&format!("; and {} more", failures.len() - MAX_LISTED_ERRORS));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_error_list_is_truncated() {
        let gateway_port =
            Arc::new(GatewayPortTarget { service: "shop/cart".parse().unwrap(), port: 80, endpoint: None });
        let failures = |n: u16| -> Vec<BindFailure> {
            let at = |n: u16| SocketAddr::from(([127, 0, 0, 1], 20_000 + n));
            (0..n)
                .map(|n| BindFailure {
                    address: at(n),
                    gateway_port: Arc::clone(&gateway_port),
                    why: "taken".into(),
                })
                .collect()
        };
        assert_eq!(error_text(&failures(0)), "");
        assert_eq!(
            error_text(&failures(1)),
            "cannot listen on 127.0.0.1:20000 for port 80 of shop/cart: taken"
        );
        assert!(
            error_text(&failures(7)).ends_with("127.0.0.1:20003 for port 80 of shop/cart: taken; and 3 more")
        );
    }
}
