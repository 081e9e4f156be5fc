//! Listeners for imports: those named on the command line, and one at each import's own address and port.

use crate::config::snapshot::ImportPort;
use crate::config::snapshot::destination::OutboundDestination;
use crate::context::ProxyContext;
use crate::listen::{accept, accept_if_local};
use crate::outbound;
use imbl::OrdMap;
use sealane_core::name::ServiceKey;
use sealane_runtime::acceptor;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The delay before a failed bind is retried.
const BIND_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Serves one import port on a listener, until the proxy ends.
pub(crate) async fn serve(context: Arc<ProxyContext>, listener: TcpListener, import: ImportPort) {
    accept(listener, context.connections.drain.wait_killed(), |stream, from| {
        if !accept_if_local(&context, &stream, from) {
            return;
        }
        let destination = OutboundDestination::Import(import.clone());
        let connection = outbound::serve(Arc::clone(&context), stream, from, destination);
        context.connections.drain.serve(connection);
    })
    .await;
}

/// Keeps one listener at each import's own address and port. Removing an import closes its listeners, but not its open
/// connections.
pub(crate) async fn sync_listeners(context: Arc<ProxyContext>) {
    let mut changes = context.current.changes();
    let mut open = BTreeMap::new();
    let mut done = OrdMap::new();
    let mut failed = false;
    loop {
        changes.mark_unchanged();
        let wanted = context.current.load().by_socket.clone();
        if failed || !wanted.ptr_eq(&done) {
            failed = !listen(&context, &wanted, &mut open).await;
            done = wanted;
        }
        tokio::select! {
            () = context.connections.drain.wait_killed() => return,
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(BIND_RETRY_DELAY), if failed => {}
        }
    }
}

/// A listener at an import's address.
struct ImportListener {
    service: ServiceKey,
    stop: CancellationToken,
    task: JoinHandle<Option<()>>,
}

/// Closes and opens listeners to match `wanted`. Returns whether all are bound.
async fn listen(
    context: &Arc<ProxyContext>,
    wanted: &OrdMap<SocketAddr, ServiceKey>,
    open: &mut BTreeMap<SocketAddr, ImportListener>,
) -> bool {
    let stale: Vec<SocketAddr> =
        open.iter().filter(|(at, l)| wanted.get(*at) != Some(&l.service)).map(|(at, _)| *at).collect();
    for address in stale {
        if let Some(listening) = open.remove(&address) {
            listening.stop.cancel();
            // Wait until the port is free, so that the next import at this address can listen.
            let _ = listening.task.await;
        }
    }
    let mut all = true;
    for (address, service) in wanted {
        if open.contains_key(address) {
            continue;
        }
        match acceptor::bind(*address) {
            Ok(listener) => {
                let import = ImportPort { service: service.clone(), port: address.port() };
                let stop = CancellationToken::new();
                let serving = serve(Arc::clone(context), listener, import);
                let task = tokio::spawn(stop.clone().run_until_cancelled_owned(serving));
                open.insert(*address, ImportListener { service: service.clone(), stop, task });
            }
            Err(error) => {
                all = false;
                tracing::warn!(%address, %error, "cannot listen on an import's address");
            }
        }
    }
    all
}
