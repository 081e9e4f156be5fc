//! Connect retries over the backends of one inbound connection, with hedging. Backends are picked by power of two choices,
//! each once, and eight at most.
//!
//! Outlier detection: a backend is ejected if it fails, or if a later attempt to another backend answers first. The calling
//! code records success, because a proxy that accepts connections may have a dead application.

use crate::balance::retry::is_local_exhaustion;
use crate::config::snapshot::Backend;
use crate::context::ProxyContext;
use crate::telemetry::connection_stats::{ConnectFailure, TargetKind};
use crate::timeouts::{
    APP_CONNECT_TIMEOUT, APP_HEDGE_DELAY, FALLBACK_TIMEOUT, PROXY_CONNECT_TIMEOUT, SIDECAR_HEDGE_DELAY,
    SIDECAR_TIMEOUT,
};
use crate::tls;
use sealane_balance::EjectionState;
use sealane_balance::connection_picker::{BackendState, pick_backend};
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_runtime::hedge::{HedgeEvent, HedgedAttempt, HedgedAttempts};
use sealane_runtime::monotonic_clock::now_ms;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

/// The maximum number of backends that one connection tries.
const MAX_ATTEMPTS: usize = 8;

/// The explanation for an `internal_error` TLS alert from an inbound proxy.
const UNAVAILABLE_MESSAGE: &str = "its application is not responding, or its proxy's certificate has expired";

/// What an inbound connection falls back to if none of the backends tried for it responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackendFallback {
    /// There is nothing to fall back to, so a busy endpoint gets the full connect timeout.
    None,
    /// Fall back to the gateway's other group of endpoints: those with a sidecar, or those without.
    OtherEndpoints,
    /// The caller is the fallback: this is a stream of a multiplexed session, which the caller retries on a new connection.
    /// A busy endpoint gets the full connect timeout there.
    CallerRetry,
}

/// Why an attempt did not succeed.
#[derive(Debug)]
pub(crate) enum BackendAttemptError {
    /// The connection failed or timed out.
    Connect(io::Error),
    /// The inbound proxy reported that it cannot serve.
    Unavailable,
    /// The connection to the backend broke before a response. An unauthenticated caller can provoke that, so it does not
    /// count towards ejecting the endpoint.
    Broken(io::Error),
    /// The caller disconnected, so no further backend is tried.
    Cancelled(io::Error),
    /// The caller must authenticate before the application is dialled. This ends all attempts.
    Unauthenticated,
}

/// The reason why no more backends were tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopReason {
    /// No endpoint is left to try, or the deadline has passed.
    Exhausted,
    /// The caller disconnected.
    Cancelled,
    /// The caller must authenticate before the application is dialled.
    Unauthenticated,
}

/// The connect attempts of one inbound connection, and their results.
#[derive(Debug)]
pub(crate) struct BackendAttempts<'a> {
    context: &'a ProxyContext,
    backends: &'a [Arc<Backend>],
    /// Whether the attempts go to the applications or to their sidecars.
    target_kind: TargetKind,
    fallback: BackendFallback,
    tried: Vec<bool>,
    /// The index of the backend to try first.
    prefer: Option<usize>,
    attempts_left: usize,
    deadline: Instant,
    reasons: Vec<String>,
    failures: Vec<ConnectFailure>,
}

/// Why no backend accepted the connection.
#[derive(Debug)]
pub(crate) struct AttemptsFailed {
    /// The reason why no more backends were tried.
    pub(crate) stop: StopReason,
    /// Why each backend failed, as one text.
    pub(crate) why: String,
    /// The failure at each backend.
    pub(crate) failures: Vec<ConnectFailure>,
}

type EndpointAttempt<'a> = HedgedAttempt<(&'a Arc<Backend>, SocketAddr)>;

impl<'a> BackendAttempts<'a> {
    /// Creates the state before the first attempt.
    pub(crate) fn new(
        context: &'a ProxyContext,
        backends: &'a [Arc<Backend>],
        target_kind: TargetKind,
        fallback: BackendFallback,
    ) -> Self {
        let timeout = match (fallback, target_kind) {
            (BackendFallback::None, TargetKind::Application) => APP_CONNECT_TIMEOUT,
            (BackendFallback::None, TargetKind::Proxy) => SIDECAR_TIMEOUT,
            (BackendFallback::OtherEndpoints | BackendFallback::CallerRetry, _) => FALLBACK_TIMEOUT,
        };
        BackendAttempts {
            context,
            backends,
            target_kind,
            fallback,
            tried: vec![false; backends.len()],
            prefer: None,
            attempts_left: MAX_ATTEMPTS,
            deadline: Instant::now() + timeout,
            reasons: Vec::new(),
            failures: Vec::new(),
        }
    }

    /// Tries this backend first, unless it is ejected.
    pub(crate) fn prefer(self, prefer: Option<usize>) -> Self {
        BackendAttempts { prefer, ..self }
    }

    /// Runs `connect` for one endpoint after another until one succeeds. Calls `reprobe` for each that was ejected as
    /// unresponsive.
    ///
    /// # Errors
    /// Fails if no attempt succeeded.
    pub(crate) async fn run<T, F>(
        mut self,
        connect: impl Fn(&'a Arc<Backend>, SocketAddr) -> F,
        reprobe: impl Fn(&Backend, SocketAddr),
    ) -> Result<T, AttemptsFailed>
    where
        F: Future<Output = Result<T, BackendAttemptError>> + Send + 'a,
    {
        let hedge_delay =
            if self.target_kind == TargetKind::Proxy { SIDECAR_HEDGE_DELAY } else { APP_HEDGE_DELAY };
        let mut attempts = HedgedAttempts::new();
        loop {
            if let Some((backend, to)) = self.choose() {
                attempts.start((backend, to), hedge_delay, timeout_at(self.deadline, connect(backend, to)));
            }
            let (attempt, result) = match attempts.next().await {
                HedgeEvent::Finished(attempt, result) => (attempt, result),
                HedgeEvent::Slow => continue,
                HedgeEvent::Exhausted => return Err(self.unserved(StopReason::Exhausted)),
            };
            let to = attempt.key.1;
            match result {
                Ok(Ok(connected)) => {
                    for loser in attempts.cancel().filter(|loser| loser.is_overtaken_by(&attempt)) {
                        self.eject(&loser, "another endpoint responded first", &reprobe);
                    }
                    return Ok(connected);
                }
                Ok(Err(BackendAttemptError::Connect(error))) => {
                    if !is_local_exhaustion(&error) {
                        self.eject(&attempt, &tls::error_text(&error), &reprobe);
                    }
                    self.record_error(to, &error);
                }
                Ok(Err(BackendAttemptError::Unavailable)) => {
                    self.eject(&attempt, UNAVAILABLE_MESSAGE, &reprobe);
                    self.record(
                        to,
                        UNAVAILABLE_MESSAGE,
                        ConnectFailure::new(CallFailureReason::PeerRefused, UNAVAILABLE_MESSAGE).at(to),
                    );
                }
                Ok(Err(BackendAttemptError::Broken(error))) => {
                    self.reasons.push(format!("{to}: {}", tls::error_text(&error)))
                }
                Ok(Err(BackendAttemptError::Cancelled(error))) => {
                    if attempt.elapsed() >= PROXY_CONNECT_TIMEOUT {
                        self.record_error(to, &io::ErrorKind::TimedOut.into());
                    }
                    self.reasons.push(tls::error_text(&error));
                    return Err(self.unserved(StopReason::Cancelled));
                }
                Ok(Err(BackendAttemptError::Unauthenticated)) => {
                    return Err(self.unserved(StopReason::Unauthenticated));
                }
                Err(_) => {
                    if attempt.is_slow() && self.fallback != BackendFallback::CallerRetry {
                        self.eject(&attempt, "it did not answer in time", &reprobe);
                    }
                    self.record_error(to, &io::ErrorKind::TimedOut.into());
                }
            }
        }
    }

    /// The endpoint to try next, with its address; `None` when there is no other, no attempt left or no time.
    fn choose(&mut self) -> Option<(&'a Arc<Backend>, SocketAddr)> {
        while Instant::now() < self.deadline {
            let backend = self.pick()?;
            let to = match self.target_kind {
                TargetKind::Application => Some(backend.application()),
                TargetKind::Proxy => backend.inbound_proxy(),
            };
            match to {
                Some(to) if self.context.is_own(to) => {
                    let why = format!("{to} is this proxy itself");
                    self.failures
                        .push(ConnectFailure::new(CallFailureReason::NoHealthyUpstream, &why).at(to));
                    self.reasons.push(why);
                }
                Some(to) => return Some((backend, to)),
                None => {}
            }
        }
        None
    }

    fn pick(&mut self) -> Option<&'a Arc<Backend>> {
        self.attempts_left = self.attempts_left.checked_sub(1)?;
        let now = now_ms();
        let states: Vec<BackendState> = (self.backends.iter().zip(&self.tried))
            .map(|(backend, tried)| BackendState {
                state: backend.health.state(now),
                load: backend.load.load(Ordering::Relaxed),
                tried: *tried,
            })
            .collect();
        let first = self.prefer.take().filter(|at| states[*at].state != EjectionState::Ejected);
        let at = first.or_else(|| pick_backend(&states, rand::random()))?;
        let backend = &self.backends[at];
        self.tried[at] = true;
        if states[at].state == EjectionState::HalfOpen {
            // Use this half-open backend even if another connection is already making its trial attempt: it is the best
            // backend left.
            let _ = backend.health.claim_trial(now);
        }
        Some(backend)
    }

    fn eject(&self, attempt: &EndpointAttempt<'_>, why: &str, reprobe: &impl Fn(&Backend, SocketAddr)) {
        let (backend, to) = attempt.key;
        if backend.health.record_failure(attempt.started_ms, now_ms()) {
            self.context.metrics.ejections.inc();
            tracing::info!(endpoint = %backend.endpoint, address = %to, why, "ejected an endpoint after a failure");
        }
        // Do not probe a sole endpoint in the background: it gets every call anyway, so a probe would only cost its
        // application an extra connection.
        if attempt.is_slow() && (self.backends.len() > 1 || self.fallback == BackendFallback::OtherEndpoints)
        {
            reprobe(backend, to);
        }
    }

    fn record_error(&mut self, to: SocketAddr, error: &io::Error) {
        self.record(
            to,
            &tls::error_text(error),
            ConnectFailure::from_connect_error(self.target_kind, to, error),
        );
    }

    fn record(&mut self, to: SocketAddr, why: &str, failure: ConnectFailure) {
        self.reasons.push(format!("{to}: {why}"));
        self.failures.push(failure);
    }

    fn unserved(self, stop: StopReason) -> AttemptsFailed {
        AttemptsFailed { stop, why: self.reasons.join("; "), failures: self.failures }
    }
}

/// Waits until a caller that has sent its ClientHello sends more.
///
/// # Errors
/// Fails if the caller closes the connection instead.
pub(crate) async fn more_from_caller(caller: &TcpStream) -> io::Result<()> {
    match caller.peek(&mut [0]).await? {
        0 => Err(io::Error::other("the caller closed the connection before an endpoint responded")),
        _ => Ok(()),
    }
}

/// Waits until a caller closes its connection without sending more than its ClientHello.
pub(crate) async fn caller_closed(caller: &TcpStream) -> io::Error {
    match more_from_caller(caller).await {
        Ok(()) => std::future::pending().await,
        Err(error) => error,
    }
}

/// Counts one connection in a backend's load until dropped.
#[derive(Debug)]
pub(crate) struct LoadGuard(Arc<AtomicU32>);

impl LoadGuard {
    /// Increments the backend's load.
    pub(crate) fn acquire(backend: &Backend) -> Self {
        backend.load.fetch_add(1, Ordering::Relaxed);
        LoadGuard(Arc::clone(&backend.load))
    }
}

impl Drop for LoadGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
