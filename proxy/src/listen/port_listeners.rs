//! Listeners that follow the configuration: the gateway ports for pods without a proxy, and the ports of an ingress.
//!
//! Invariant: a listener serves one target. When its port moves to another target, the listener and its backlog are closed
//! before the next one opens. Accepted connections continue.

use super::accept;
use crate::config::snapshot::{BindStatus, ConfigSnapshot, SharedConfig};
use crate::context::ProxyContext;
use imbl::OrdMap;
use sealane_runtime::acceptor;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The delay before a failed bind is retried.
const BIND_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of ports that an error text lists.
const MAX_LISTED_ERRORS: usize = 4;

/// Serves the ports that the configuration names.
pub(crate) trait PortServer: Send + Sync + 'static {
    /// What a port is for.
    type Target: Clone + PartialEq + Display + Send + Sync;

    /// The log message for a port that cannot be bound.
    const BIND_ERROR: &'static str;

    fn context(&self) -> &ProxyContext;

    /// The ports to listen on.
    fn ports(snapshot: &ConfigSnapshot) -> OrdMap<u16, Self::Target>;

    /// Spawns the task of a new connection.
    fn accept(self: Arc<Self>, stream: TcpStream, from: SocketAddr, port: u16, target: Self::Target);
}

/// Keeps a listener on each port until the drain. The proxy is not ready until the ports of its first configuration are bound.
pub(crate) fn serve<S: PortServer>(
    port_server: Arc<S>,
    at: IpAddr,
) -> impl Future<Output = ()> + Send + 'static {
    port_server.context().current.bind_status.send_modify(|status| status.is_pending = true);
    sync_listeners(port_server, at)
}

/// Waits until each port of the first configuration has had one bind attempt.
pub(crate) async fn wait_first_bind_attempt(current: &SharedConfig) {
    let mut changes = current.bind_status.subscribe();
    let is_untried = || {
        let status = current.bind_status.borrow();
        status.is_pending && status.error.is_empty()
    };
    while is_untried() && changes.changed().await.is_ok() {}
}

async fn sync_listeners<S: PortServer>(port_server: Arc<S>, at: IpAddr) {
    let context = port_server.context();
    let mut changes = context.current.changes();
    let mut open = BTreeMap::new();
    let mut done = None;
    loop {
        changes.mark_unchanged();
        let wanted = S::ports(&context.current.load());
        let mut failed = !context.current.bind_status.borrow().error.is_empty();
        if failed || done.as_ref().is_none_or(|done| !wanted.ptr_eq(done)) {
            let failures = listen(&port_server, at, &wanted, &mut open).await;
            failed = !failures.is_empty();
            publish_status(&*port_server, &failures);
            done = Some(wanted);
        }
        tokio::select! {
            () = context.connections.drain.wait_draining() => return,
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(BIND_RETRY_DELAY), if failed => {}
        }
    }
}

/// Publishes the bind status, if it changed.
fn publish_status<S: PortServer>(port_server: &S, failures: &[BindFailure<S::Target>]) {
    port_server.context().current.bind_status.send_if_modified(|status| {
        let next = BindStatus {
            is_pending: status.is_pending && !failures.is_empty(),
            unbound: failures.iter().map(|failure| failure.address.port()).collect(),
            error: error_text(failures),
        };
        if *status == next {
            return false;
        }
        if !next.error.is_empty() {
            tracing::error!(error = next.error, "{}", S::BIND_ERROR);
        }
        *status = next;
        true
    });
}

/// The listener on one port.
struct PortListener<T> {
    target: T,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

/// A port that cannot be bound.
#[derive(Debug, PartialEq, Eq)]
struct BindFailure<T> {
    address: SocketAddr,
    target: T,
    why: String,
}

/// Closes and opens listeners to match `wanted`. Returns the failed binds.
async fn listen<S: PortServer>(
    port_server: &Arc<S>,
    at: IpAddr,
    wanted: &OrdMap<u16, S::Target>,
    open: &mut BTreeMap<u16, PortListener<S::Target>>,
) -> Vec<BindFailure<S::Target>> {
    let stale: Vec<u16> =
        open.iter().filter(|(port, l)| wanted.get(*port) != Some(&l.target)).map(|(port, _)| *port).collect();
    for port in stale {
        if let Some(listening) = open.remove(&port) {
            listening.stop.cancel();
            // Wait for the old listener to close, so that the port is free before it is bound for the next target.
            let _ = listening.task.await;
        }
    }
    let mut failures = Vec::new();
    for (port, target) in wanted {
        if open.contains_key(port) {
            continue;
        }
        let address = SocketAddr::new(at, *port);
        match acceptor::bind(address) {
            Ok(listener) => {
                let stop = CancellationToken::new();
                let (port_server, port, served, end) =
                    (Arc::clone(port_server), *port, target.clone(), stop.clone());
                let task = tokio::spawn(async move {
                    let drain = port_server.context().connections.drain.clone();
                    let over = async {
                        tokio::select! {
                            () = drain.wait_draining() => {}
                            () = end.cancelled() => {}
                        }
                    };
                    accept(listener, over, |stream, from| {
                        Arc::clone(&port_server).accept(stream, from, port, served.clone());
                    })
                    .await;
                });
                open.insert(port, PortListener { target: target.clone(), stop, task });
            }
            Err(error) => {
                failures.push(BindFailure { address, target: target.clone(), why: error.to_string() })
            }
        }
    }
    failures
}

/// The failed binds as one bounded text; empty if there are none.
fn error_text(failures: &[BindFailure<impl Display>]) -> String {
    let named = failures.iter().take(MAX_LISTED_ERRORS).map(|BindFailure { address, target, why }| {
        format!("cannot listen on {address} for {target}: {why}")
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
    use crate::config::snapshot::GatewayPortTarget;

    #[test]
    fn bind_error_list_is_truncated() {
        let target =
            Arc::new(GatewayPortTarget { service: "shop/cart".parse().unwrap(), port: 80, endpoint: None });
        let failures = |n: u16| -> Vec<BindFailure<_>> {
            let at = |n: u16| SocketAddr::from(([127, 0, 0, 1], 20_000 + n));
            (0..n)
                .map(|n| BindFailure { address: at(n), target: Arc::clone(&target), why: "taken".into() })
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
