//! Dials a TLS connection, and falls back to X25519 where the network path drops or resets the large post-quantum ClientHello
//! (docs/adr/0061-post-quantum-key-exchange.md). Every connection between Sealane's components is dialled here.
//!
//! Invariants: a path counts as blocked only after a classical handshake has succeeded on it. The post-quantum (hybrid)
//! handshake keeps running beside the classical one, so the fallback extends no timeout.

mod paths;

use crate::key_exchange::{record_dialled, record_fallback, tls_error};
use paths::{FirstStep, NextStep, PathKey, PathTable, Symptom, TrialResult};
use rustls::AlertDescription;
use rustls_pki_types::ServerName;
use sealane_trust::tls::TlsClientConfig;
use std::fmt::Display;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// A hybrid handshake counts as stalled this long after its TCP connect.
pub const HYBRID_STALL_DELAY: Duration = Duration::from_millis(500);
/// The same after an earlier failure, counted from the start of the dial. It leaves time for the fallback even to a caller
/// with a short timeout and a distant peer.
const RETRY_STALL_DELAY: Duration = Duration::from_millis(100);
/// How much longer than the classical handshake of a trial the second hybrid handshake may take.
const CONFIRMATION_MARGIN: Duration = Duration::from_millis(200);

static PATHS: Mutex<PathTable> = Mutex::new(PathTable::new());
static TRIAL_ENDED: Notify = Notify::const_new();

fn path_table() -> MutexGuard<'static, PathTable> {
    PATHS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A connection whose handshake is complete.
#[derive(Debug)]
pub struct TlsConnection<S> {
    /// The stream. It is boxed to keep the futures of a dial small.
    pub stream: Box<TlsStream<S>>,
    /// How long it took to open the transport.
    pub connect_time: Duration,
    offer: Offer,
}

/// Why a dial failed.
#[derive(Debug, thiserror::Error)]
pub enum TlsDialError {
    /// The transport could not be opened.
    #[error(transparent)]
    Connect(io::Error),
    /// The TLS handshake failed.
    #[error(transparent)]
    Handshake(io::Error),
}

impl From<TlsDialError> for io::Error {
    fn from(error: TlsDialError) -> Self {
        let (TlsDialError::Connect(error) | TlsDialError::Handshake(error)) = error;
        error
    }
}

type DialResult<S> = Result<TlsConnection<S>, TlsDialError>;

/// Which configuration of a [`TlsClientConfig`] a handshake uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Offer {
    Preferred,
    Fallback,
}

/// Opens a transport to `destination` with `open`, and completes a TLS handshake. `open` is called up to three times. The
/// caller sets the timeout.
///
/// # Errors
/// Fails if `open` or the handshake fails.
pub async fn connect<S, F>(
    config: &TlsClientConfig,
    destination: impl Display,
    name: &ServerName<'static>,
    open: impl Fn() -> F,
) -> Result<TlsConnection<S>, TlsDialError>
where
    S: AsyncRead + AsyncWrite + Unpin,
    F: Future<Output = io::Result<S>>,
{
    let key = BuildHasherDefault::<DefaultHasher>::default().hash_one((destination.to_string(), name));
    let dial = Dial { config, name: name.clone(), open, key, connected: Notify::new() };
    let connection = Box::pin(dial.run()).await?;
    if connection.offer == Offer::Fallback {
        record_fallback(&destination);
    }
    if !config.is_external() {
        record_dialled(connection.stream.get_ref().1);
    }
    Ok(connection)
}

struct Dial<'a, O> {
    config: &'a TlsClientConfig,
    name: ServerName<'static>,
    open: O,
    key: PathKey,
    /// Notified when a transport is open.
    connected: Notify,
}

impl<S, F, O> Dial<'_, O>
where
    S: AsyncRead + AsyncWrite + Unpin,
    F: Future<Output = io::Result<S>>,
    O: Fn() -> F,
{
    async fn run(&self) -> DialResult<S> {
        if !self.config.has_fallback() {
            return self.handshake(Offer::Preferred).await;
        }
        let step = path_table().first_step(self.key, Instant::now());
        if step == FirstStep::Classical {
            return self.classical_on_blocked_path().await;
        }
        let (symptom, symptoms) = watch::channel(Symptom::Stalled);
        let mut fallback = std::pin::pin!(self.fall_back(step, symptoms));
        let mut hybrid = std::pin::pin!(self.hybrid());
        let result = tokio::select! {
            biased;
            result = &mut hybrid => result,
            result = &mut fallback => return match result {
                Some(result) => result,
                None => hybrid.await,
            },
        };
        if is_answer(&result) || matches!(result, Err(TlsDialError::Connect(_))) {
            return result;
        }
        symptom.send_replace(Symptom::Closed);
        fallback.await.unwrap_or(result)
    }

    /// Runs beside the first hybrid handshake. Returns `None` if that handshake's result is the dial's result.
    async fn fall_back(
        &self,
        step: FirstStep,
        mut symptoms: watch::Receiver<Symptom>,
    ) -> Option<DialResult<S>> {
        let stalled = async {
            if step == FirstStep::HybridRetry {
                return sleep(RETRY_STALL_DELAY).await;
            }
            self.connected.notified().await;
            sleep(HYBRID_STALL_DELAY).await;
        };
        tokio::select! {
            () = stalled => {}
            _ = symptoms.changed() => {}
        }
        loop {
            let trial_ended = TRIAL_ENDED.notified();
            let step = path_table().next_step(self.key, *symptoms.borrow(), Instant::now());
            match step {
                NextStep::Trial => return Box::pin(self.trial()).await,
                NextStep::Classical => return Some(self.classical_on_blocked_path().await).filter(is_answer),
                NextStep::Fail => return None,
                NextStep::WaitUntil(due) => tokio::select! {
                    () = sleep_until(due) => {}
                    () = trial_ended => {}
                    _ = symptoms.changed() => {}
                },
            }
        }
    }

    /// Tries a classical handshake, and then a hybrid one again. A peer that has just restarted, or that serves its newest
    /// client first, answers both. A firewall passes only the first.
    async fn trial(&self) -> Option<DialResult<S>> {
        let mut trial = TrialGuard { key: self.key, result: TrialResult::Inconclusive };
        let started = Instant::now();
        let classical = Some(self.handshake(Offer::Fallback).await).filter(is_answer)?;
        trial.record(&classical);
        match timeout(started.elapsed() + CONFIRMATION_MARGIN, self.hybrid()).await {
            Ok(hybrid) if is_answer(&hybrid) => hybrid.ok().map(Ok),
            _ => Some(classical),
        }
    }

    async fn hybrid(&self) -> DialResult<S> {
        let result = self.handshake(Offer::Preferred).await;
        if is_answer(&result) {
            path_table().record_open(self.key, Instant::now());
        }
        result
    }

    async fn classical_on_blocked_path(&self) -> DialResult<S> {
        let result = self.handshake(Offer::Fallback).await;
        if matches!(&result, Err(TlsDialError::Handshake(error)) if rejects_client_hello(error)) {
            path_table().forget(self.key);
        }
        result
    }

    async fn handshake(&self, offer: Offer) -> DialResult<S> {
        let started = Instant::now();
        let transport = Box::pin((self.open)()).await.map_err(TlsDialError::Connect)?;
        let connect_time = started.elapsed();
        self.connected.notify_one();
        let config = match offer {
            Offer::Preferred => self.config.preferred(),
            Offer::Fallback => self.config.fallback(),
        };
        let handshake = Box::pin(TlsConnector::from(config).connect(self.name.clone(), transport));
        let stream = Box::new(handshake.await.map_err(TlsDialError::Handshake)?);
        Ok(TlsConnection { stream, connect_time, offer })
    }
}

/// Whether the peer gave an answer that does not depend on the key exchange.
fn is_answer<S>(result: &DialResult<S>) -> bool {
    match result {
        Ok(_) => true,
        Err(TlsDialError::Connect(_)) => false,
        Err(TlsDialError::Handshake(error)) => tls_error(error).is_some() && !rejects_client_hello(error),
    }
}

/// Whether the error is an alert about the ClientHello itself. Some firewalls send one when they cannot parse it.
fn rejects_client_hello(error: &io::Error) -> bool {
    use AlertDescription as A;
    let Some(rustls::Error::AlertReceived(alert)) = tls_error(error) else { return false };
    matches!(
        alert,
        A::HandshakeFailure
            | A::DecodeError
            | A::IllegalParameter
            | A::RecordOverflow
            | A::UnexpectedMessage
            | A::ProtocolVersion
    )
}

/// Records the result of a trial when dropped, so that a dial that times out still helps the next one.
struct TrialGuard {
    key: PathKey,
    result: TrialResult,
}

impl TrialGuard {
    fn record<S>(&mut self, classical: &DialResult<S>) {
        self.result = if classical.is_ok() { TrialResult::Succeeded } else { TrialResult::Refused };
    }
}

impl Drop for TrialGuard {
    fn drop(&mut self) {
        path_table().end_trial(self.key, self.result, Instant::now());
        TRIAL_ENDED.notify_waiters();
    }
}

#[cfg(test)]
mod tests;
