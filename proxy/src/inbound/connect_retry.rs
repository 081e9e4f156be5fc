//! Connect retries over the backends of one inbound connection, with hedging. Backends are picked by power of two choices,
//! each once, and eight at most.
//!
//! Backends that fail or are overtaken are ejected. The calling code records success, because a proxy that accepts
//! connections may have a dead application.

use crate::balance::Standing;
use crate::balance::picker::{self, pick_place};
use crate::balance::retry::is_ours;
use crate::config::snapshot::Place;
use crate::context::Context;
use crate::telemetry::connection_stats::{End, Failure};
use crate::timeouts::{
    APP_CONNECT_TIMEOUT, APP_HEDGE_DELAY, FALLBACK_TIMEOUT, PROXY_CONNECT_TIMEOUT, SIDECAR_HEDGE_DELAY,
    SIDECAR_TIMEOUT,
};
use crate::tls;
use sealane_core::diagnostics::summary::Reason;
use sealane_runtime::hedge::{Attempt, HedgeEvent, HedgedAttempts};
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
const UNABLE: &str = "its application is not responding, or its proxy's certificate has expired";

/// The fallback for a connection if none of these endpoints responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fallback {
    /// There is no fallback, so a busy endpoint gets the full timeout.
    None,
    /// Fall back to the gateway's other group of endpoints: those with a sidecar, or those without.
    OtherEndpoints,
    /// The stream's caller retries on a new connection, where a busy endpoint gets the full timeout.
    CallerRetry,
}

/// Why an attempt did not succeed.
#[derive(Debug)]
pub(crate) enum AttemptError {
    /// The connection failed or timed out.
    Connect(io::Error),
    /// The inbound proxy reported that it cannot serve.
    Unable,
    /// The connection broke before a response. An unauthenticated peer can cause that, so it does not count against the
    /// endpoint.
    Broken(io::Error),
    /// The caller is gone. This ends all attempts.
    Cancelled(io::Error),
    /// The caller must authenticate before the application is dialled. This ends all attempts.
    Unauthenticated,
}

/// The reason why no more backends were tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopReason {
    /// No endpoint is left to try, or the deadline has passed.
    Exhausted,
    /// The caller is gone.
    Cancelled,
    /// The caller must authenticate first.
    Unauthenticated,
}

/// The connect attempts of one inbound connection, and their results.
#[derive(Debug)]
pub(crate) struct Tries<'a> {
    context: &'a Context,
    places: &'a [Arc<Place>],
    /// Whether the attempts go to the applications or to their sidecars.
    end: End,
    fallback: Fallback,
    tried: Vec<bool>,
    /// The index of the backend to try first.
    first: Option<usize>,
    left: usize,
    deadline: Instant,
    reasons: Vec<String>,
    failures: Vec<Failure>,
}

/// Why no backend accepted the connection.
#[derive(Debug)]
pub(crate) struct Unserved {
    /// The reason why no more backends were tried.
    pub(crate) stop: StopReason,
    /// The reasons as text.
    pub(crate) why: String,
    /// The failure at each backend.
    pub(crate) failures: Vec<Failure>,
}

type EndpointAttempt<'a> = Attempt<(&'a Arc<Place>, SocketAddr)>;

impl<'a> Tries<'a> {
    /// Creates the state before the first attempt.
    pub(crate) fn new(context: &'a Context, places: &'a [Arc<Place>], end: End, fallback: Fallback) -> Self {
        let timeout = match (fallback, end) {
            (Fallback::None, End::Application) => APP_CONNECT_TIMEOUT,
            (Fallback::None, End::Proxy) => SIDECAR_TIMEOUT,
            (Fallback::OtherEndpoints | Fallback::CallerRetry, _) => FALLBACK_TIMEOUT,
        };
        Tries {
            context,
            places,
            end,
            fallback,
            tried: vec![false; places.len()],
            first: None,
            left: MAX_ATTEMPTS,
            deadline: Instant::now() + timeout,
            reasons: Vec::new(),
            failures: Vec::new(),
        }
    }

    /// Tries this backend first, unless it is ejected.
    pub(crate) fn first(self, first: Option<usize>) -> Self {
        Tries { first, ..self }
    }

    /// Runs `connect` for one endpoint after another until one succeeds. Calls `reprobe` for each that was ejected as
    /// unresponsive.
    ///
    /// # Errors
    /// Fails if no attempt succeeded.
    pub(crate) async fn run<T, F>(
        mut self,
        connect: impl Fn(&'a Arc<Place>, SocketAddr) -> F,
        reprobe: impl Fn(&Place, SocketAddr),
    ) -> Result<T, Unserved>
    where
        F: Future<Output = Result<T, AttemptError>> + Send + 'a,
    {
        let hedge_delay = if self.end == End::Proxy { SIDECAR_HEDGE_DELAY } else { APP_HEDGE_DELAY };
        let mut attempts = HedgedAttempts::new();
        loop {
            if let Some((place, to)) = self.choose() {
                attempts.start((place, to), hedge_delay, timeout_at(self.deadline, connect(place, to)));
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
                Ok(Err(AttemptError::Connect(error))) => {
                    if !is_ours(&error) {
                        self.eject(&attempt, &tls::why(&error), &reprobe);
                    }
                    self.record_error(to, &error);
                }
                Ok(Err(AttemptError::Unable)) => {
                    self.eject(&attempt, UNABLE, &reprobe);
                    self.record(to, UNABLE, Failure::new(Reason::FarEnd, UNABLE).at(to));
                }
                Ok(Err(AttemptError::Broken(error))) => {
                    self.reasons.push(format!("{to}: {}", tls::why(&error)))
                }
                Ok(Err(AttemptError::Cancelled(error))) => {
                    if attempt.elapsed() >= PROXY_CONNECT_TIMEOUT {
                        self.record_error(to, &io::ErrorKind::TimedOut.into());
                    }
                    self.reasons.push(tls::why(&error));
                    return Err(self.unserved(StopReason::Cancelled));
                }
                Ok(Err(AttemptError::Unauthenticated)) => {
                    return Err(self.unserved(StopReason::Unauthenticated));
                }
                Err(_) => {
                    if attempt.is_slow() && self.fallback != Fallback::CallerRetry {
                        self.eject(&attempt, "it did not answer in time", &reprobe);
                    }
                    self.record_error(to, &io::ErrorKind::TimedOut.into());
                }
            }
        }
    }

    /// The endpoint to try next, with its address; `None` when there is no other, no attempt left or no time.
    fn choose(&mut self) -> Option<(&'a Arc<Place>, SocketAddr)> {
        while Instant::now() < self.deadline {
            let place = self.pick()?;
            let to = match self.end {
                End::Application => Some(place.application()),
                End::Proxy => place.inbound_proxy(),
            };
            match to {
                Some(to) if self.context.is_own(to) => {
                    let why = format!("{to} is this proxy itself");
                    self.failures.push(Failure::new(Reason::NowhereToGo, &why).at(to));
                    self.reasons.push(why);
                }
                Some(to) => return Some((place, to)),
                None => {}
            }
        }
        None
    }

    fn pick(&mut self) -> Option<&'a Arc<Place>> {
        self.left = self.left.checked_sub(1)?;
        let now = now_ms();
        let seen: Vec<picker::Place> = (self.places.iter().zip(&self.tried))
            .map(|(place, tried)| picker::Place {
                standing: place.health.standing(now),
                load: place.load.load(Ordering::Relaxed),
                tried: *tried,
            })
            .collect();
        let first = self.first.take().filter(|at| seen[*at].standing != Standing::Ejected);
        let at = first.or_else(|| pick_place(&seen, rand::random()))?;
        let place = &self.places[at];
        self.tried[at] = true;
        if seen[at].standing == Standing::HalfOpen {
            // Use this backend even if another connection has the trial: it is the best one left.
            let _ = place.health.claim_trial(now);
        }
        Some(place)
    }

    fn eject(&self, attempt: &EndpointAttempt<'_>, why: &str, reprobe: &impl Fn(&Place, SocketAddr)) {
        let (place, to) = attempt.key;
        if place.health.failed(attempt.started_ms, now_ms()) {
            self.context.metrics.ejections.inc();
            tracing::info!(endpoint = %place.endpoint, address = %to, why, "ejected an endpoint after a failure");
        }
        // A sole endpoint gets every call anyway, so a probe would only cost its application an extra connection.
        if attempt.is_slow() && (self.places.len() > 1 || self.fallback == Fallback::OtherEndpoints) {
            reprobe(place, to);
        }
    }

    fn record_error(&mut self, to: SocketAddr, error: &io::Error) {
        self.record(to, &tls::why(error), Failure::connecting(self.end, to, error));
    }

    fn record(&mut self, to: SocketAddr, why: &str, failure: Failure) {
        self.reasons.push(format!("{to}: {why}"));
        self.failures.push(failure);
    }

    fn unserved(self, stop: StopReason) -> Unserved {
        Unserved { stop, why: self.reasons.join("; "), failures: self.failures }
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

/// Counts one connection in a backend's load until dropped.
#[derive(Debug)]
pub(crate) struct Load(Arc<AtomicU32>);

impl Load {
    /// Increments the backend's load.
    pub(crate) fn on(place: &Place) -> Self {
        place.load.fetch_add(1, Ordering::Relaxed);
        Load(Arc::clone(&place.load))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
