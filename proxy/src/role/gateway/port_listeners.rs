//! Gateway ports: one listener for each port at which pods without a proxy call an import.
//!
//! Invariant: a listener serves one target. When its port moves to another import, the listener and its backlog are closed
//! before the next one opens. Accepted connections continue.

use crate::config::snapshot::{Current, Door, Opened};
use crate::listen::accept;
use crate::role::gateway::gateway_port::{self, Porter};
use imbl::OrdMap;
use sealane_runtime::acceptor;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The delay before a failed bind is retried.
const RETRY: Duration = Duration::from_secs(1);
/// The maximum number of ports that an error text lists.
const NAMED: usize = 4;

/// Keeps a listener on each gateway port, at the gateway's IP address, until the drain. The gateway is not ready until the
/// ports of its first configuration are bound.
pub(crate) fn serve(porter: Arc<Porter>, at: IpAddr) -> impl Future<Output = ()> + Send + 'static {
    porter.context.current.doors.send_modify(|opened| opened.is_awaited = true);
    follow(porter, at)
}

/// Waits until each gateway port of the first configuration has had one bind attempt.
pub(crate) async fn tried(current: &Current) {
    let mut changes = current.doors.subscribe();
    let is_about_to = || {
        let opened = current.doors.borrow();
        opened.is_awaited && opened.trouble.is_empty()
    };
    while is_about_to() && changes.changed().await.is_ok() {}
}

async fn follow(porter: Arc<Porter>, at: IpAddr) {
    let context = Arc::clone(&porter.context);
    let mut changes = context.current.changes();
    let mut open = BTreeMap::new();
    let mut done = None;
    loop {
        changes.mark_unchanged();
        let wanted = context.current.load().doors.clone();
        let mut failed = !context.current.doors.borrow().trouble.is_empty();
        if failed || done.as_ref().is_none_or(|done| !wanted.ptr_eq(done)) {
            let closed = listen(&porter, at, &wanted, &mut open).await;
            failed = !closed.is_empty();
            tell(&porter, trouble(&closed));
            done = Some(wanted);
        }
        tokio::select! {
            () = context.drain.began() => return,
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY), if failed => {}
        }
    }
}

/// Publishes the bind status, if it changed.
fn tell(porter: &Porter, trouble: String) {
    porter.context.current.doors.send_if_modified(|opened| {
        let next = Opened { is_awaited: opened.is_awaited && !trouble.is_empty(), trouble };
        if *opened == next {
            return false;
        }
        if !next.trouble.is_empty() {
            tracing::error!(
                error = next.trouble,
                "cannot listen for pods without a proxy; retrying every second"
            );
        }
        *opened = next;
        true
    });
}

/// The listener on one gateway port.
struct Listening {
    door: Arc<Door>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

/// A gateway port that cannot be bound.
#[derive(Debug, PartialEq, Eq)]
struct Closed {
    address: SocketAddr,
    door: Arc<Door>,
    why: String,
}

/// Closes and opens listeners to match `wanted`. Returns the failed binds.
async fn listen(
    porter: &Arc<Porter>,
    at: IpAddr,
    wanted: &OrdMap<u16, Arc<Door>>,
    open: &mut BTreeMap<u16, Listening>,
) -> Vec<Closed> {
    let stale: Vec<u16> =
        open.iter().filter(|(port, l)| wanted.get(*port) != Some(&l.door)).map(|(port, _)| *port).collect();
    for port in stale {
        if let Some(listening) = open.remove(&port) {
            listening.stop.cancel();
            // The port must be free before the next import can bind it.
            let _ = listening.task.await;
        }
    }
    let mut closed = Vec::new();
    for (port, door) in wanted {
        if open.contains_key(port) {
            continue;
        }
        let address = SocketAddr::new(at, *port);
        match acceptor::bind(address) {
            Ok(listener) => {
                let stop = CancellationToken::new();
                let (porter, leads, end) = (Arc::clone(porter), (*port, Arc::clone(door)), stop.clone());
                let task = tokio::spawn(async move {
                    let drain = porter.context.drain.clone();
                    let over = async {
                        tokio::select! {
                            () = drain.began() => {}
                            () = end.cancelled() => {}
                        }
                    };
                    accept(listener, over, |stream, from| {
                        drain.serve(gateway_port::connection(
                            Arc::clone(&porter),
                            stream,
                            from,
                            leads.clone(),
                        ));
                    })
                    .await;
                });
                open.insert(*port, Listening { door: Arc::clone(door), stop, task });
            }
            Err(error) => closed.push(Closed { address, door: Arc::clone(door), why: error.to_string() }),
        }
    }
    closed
}

/// The failed binds as one bounded text; empty if there are none.
fn trouble(closed: &[Closed]) -> String {
    let named = closed.iter().take(NAMED).map(|Closed { address, door, why }| {
        format!("cannot listen on {address} for port {} of {}: {why}", door.port, door.service)
    });
    let mut text = named.collect::<Vec<_>>().join("; ");
    if closed.len() > NAMED {
        text.push_str(&format!("; and {} more", closed.len() - NAMED));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_can_not_be_opened_is_named_up_to_a_number() {
        let door = Arc::new(Door { service: "shop/cart".parse().unwrap(), port: 80, endpoint: None });
        let closed = |n: u16| -> Vec<Closed> {
            let at = |n: u16| SocketAddr::from(([127, 0, 0, 1], 20_000 + n));
            (0..n).map(|n| Closed { address: at(n), door: Arc::clone(&door), why: "taken".into() }).collect()
        };
        assert_eq!(trouble(&closed(0)), "");
        assert_eq!(trouble(&closed(1)), "cannot listen on 127.0.0.1:20000 for port 80 of shop/cart: taken");
        assert!(trouble(&closed(7)).ends_with("127.0.0.1:20003 for port 80 of shop/cart: taken; and 3 more"));
    }
}
