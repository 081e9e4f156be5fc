//! Answers on a server's ports while it loads its state and replays its raft log.
//!
//! Invariant: nothing here can read the state, which may lack revocations until the replay ends. No connection that is accepted
//! here reaches the running server's handlers.

use super::listeners::{ServerListeners, status_acceptor};
use super::metrics_listener::{self, MetricsSource};
use crate::identity::pki::ServerPki;
use crate::rest::starting::{self, StartupProgress};
use sealane_runtime::acceptor::accept_backoff;
use sealane_runtime::acceptor::revocation::Revocations;
use sealane_runtime::grpc::serve_http;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Most servers start within this time. Their first clients wait in the listen backlog, and get no error.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(1);
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Reports on the listeners and in the log that the server is starting, until the guard is dropped.
pub(super) fn report_startup(
    listeners: &ServerListeners,
    pki: &ServerPki,
    progress: StartupProgress,
) -> io::Result<DropGuard> {
    let stop = CancellationToken::new();
    let (grpc, metrics) = (duplicate(&listeners.grpc)?, duplicate(&listeners.metrics)?);
    let status = status_acceptor(pki, duplicate(&listeners.status)?, &Revocations::none(), &stop);
    let guard = stop.clone().drop_guard();
    tokio::spawn(async move {
        if stop.run_until_cancelled(sleep(STARTUP_GRACE_PERIOD)).await.is_none() {
            return;
        }
        tokio::join!(
            serve_http(status, starting::router(progress.clone())),
            metrics_listener::serve(metrics, MetricsSource::Starting(progress.clone()), stop.clone()),
            close_connections(grpc, &stop),
            log_progress(&progress, &stop),
        );
    });
    Ok(guard)
}

/// Another handle to the same socket. Dropping it leaves the port open.
fn duplicate(listener: &TcpListener) -> io::Result<TcpListener> {
    TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())
}

/// Closes each connection before the TLS handshake, so that its client fails over to another server at once. Otherwise the
/// listen backlog fills with connections whose clients have timed out, and each costs the started server a handshake.
async fn close_connections(listener: TcpListener, stop: &CancellationToken) {
    let mut backoff = accept_backoff();
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        if accepted.is_err() {
            sleep(backoff.next_delay()).await;
        }
    }
}

async fn log_progress(progress: &StartupProgress, stop: &CancellationToken) {
    while !stop.is_cancelled() {
        tracing::info!(phase = %progress.phase(), "still starting");
        stop.run_until_cancelled(sleep(PROGRESS_LOG_INTERVAL)).await;
    }
}
