//! Graceful shutdown on signals.

use anyhow::Context;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Two-phase shutdown: first the agent reports not ready but keeps serving, then it stops.
#[derive(Debug, Clone, Default)]
pub(super) struct AgentShutdown {
    /// Cancelled when shutdown is requested.
    pub(super) requested: CancellationToken,
    /// Cancelled when the agent must stop.
    pub(super) stop: CancellationToken,
}

impl AgentShutdown {
    /// Installs the signal handlers. `linger` separates the two phases after SIGTERM; SIGINT stops immediately.
    pub(super) fn on_signal(linger: Option<Duration>) -> anyhow::Result<Self> {
        let terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
        let interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
        let shutdown = AgentShutdown::default();
        tokio::spawn(shutdown.clone().wait_for_signals(terminate, interrupt, linger.unwrap_or_default()));
        Ok(shutdown)
    }

    async fn wait_for_signals(self, mut terminate: Signal, mut interrupt: Signal, linger: Duration) {
        let graceful = tokio::select! {
            _ = terminate.recv() => true,
            _ = interrupt.recv() => false,
        };
        self.requested.cancel();
        if graceful && !linger.is_zero() {
            tracing::info!(
                seconds = linger.as_secs(),
                "shutdown requested: lingering so that clients notice first"
            );
            tokio::select! {
                () = tokio::time::sleep(linger) => {}
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        }
        tracing::info!("stopping");
        self.stop.cancel();
    }
}
