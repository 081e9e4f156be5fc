//! Collects what the outbound code does with a test call. `test_call` turns that into the steps of its report.

use super::failure::{describe_dial_error, dial_refusal};
use crate::config::snapshot::UpstreamChoice;
use crate::session::pool::RemotePeer;
use crate::session::proxy_status::StreamRefusal;
use crate::tls::client::DialError;
use rustls::CertificateError;
use sealane_balance::outcome::AttemptRecord;
use sealane_core::name::ServiceKey;
use sealane_http::{ProxyError, RequestEvent};
use sealane_proto::summary::v1::TestCallFailureReason;
use sealane_route::matcher::RouteMatcher;
use sealane_trust::verify::VerifyError;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The number of failed connections that a report lists.
const MAX_FAILED_CONNECTIONS: usize = 8;

/// A step of a test call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TestStep {
    View,
    Identity,
    Dns,
    /// The EgressPolicies.
    Policy,
    Route,
    Endpoint,
    Connection,
    Encryption,
    Application,
    Answer,
    /// The timeout of the whole call.
    Timeout,
}

/// Why a test call, or one of its connections, failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StepFailure {
    pub(super) step: TestStep,
    pub(super) reason: TestCallFailureReason,
    pub(super) message: String,
}

impl StepFailure {
    pub(crate) fn new(step: TestStep, message: impl ToString) -> Self {
        StepFailure { step, reason: TestCallFailureReason::Other, message: message.to_string() }
    }

    pub(super) fn with_reason(self, reason: TestCallFailureReason) -> Self {
        StepFailure { reason, ..self }
    }
}

/// A connection that a test call opened, or tried to open.
#[derive(Debug)]
pub(super) struct TestConnection {
    pub(super) choice: UpstreamChoice,
    pub(super) address: String,
    /// The peer's identity, after the handshake.
    pub(super) peer: Option<String>,
    pub(super) connect_time: Duration,
    pub(super) handshake_time: Duration,
}

impl TestConnection {
    fn to(choice: &UpstreamChoice) -> Self {
        let address = choice.dial.as_ref().map(|dial| dial.address.to_string()).unwrap_or_default();
        let (connect_time, handshake_time) = Default::default();
        TestConnection { choice: choice.clone(), address, peer: None, connect_time, handshake_time }
    }
}

/// What happened to a test call.
#[derive(Debug, Default)]
pub(super) struct TestObservation {
    /// The port's rules, and the position of the one that was used.
    pub(super) rule: Option<(Arc<RouteMatcher>, usize)>,
    pub(super) backend: Option<ServiceKey>,
    /// The connection of the last attempt, unless it failed.
    pub(super) reached: Option<TestConnection>,
    pub(super) failed: Vec<(TestConnection, StepFailure)>,
    /// The retries that a route or a TrafficPolicy asked for.
    pub(super) retries: u32,
    /// The last attempt.
    pub(super) record: AttemptRecord,
    /// The error with which this proxy ended the last attempt.
    pub(super) own_error: Option<ProxyError>,
    pub(super) called_proxy_error: Option<CalledProxyError>,
}

/// An error response that the called proxy wrote.
#[derive(Debug)]
pub(super) struct CalledProxyError {
    pub(super) details: String,
    pub(super) is_denial: bool,
}

#[derive(Debug, Default)]
pub(crate) struct TestCallObserver(Mutex<TestObservation>);

impl TestCallObserver {
    fn lock(&self) -> MutexGuard<'_, TestObservation> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn take(&self) -> TestObservation {
        std::mem::take(&mut self.lock())
    }

    pub(super) fn connected(
        &self,
        choice: &UpstreamChoice,
        peer: &RemotePeer,
        connect_time: Duration,
        total_time: Duration,
    ) {
        self.lock().reached = Some(TestConnection {
            choice: choice.clone(),
            address: peer.address.to_string(),
            peer: peer.peer.as_ref().map(ToString::to_string),
            connect_time,
            handshake_time: total_time.saturating_sub(connect_time),
        });
    }

    pub(super) fn dial_failed(&self, choice: &UpstreamChoice, error: &DialError, took: Duration) {
        let mut connection = TestConnection::to(choice);
        let mut failure = StepFailure::new(TestStep::Connection, describe_dial_error(error, &choice.via));
        if let DialError::Handshake { address, source } = error {
            (connection.address, connection.handshake_time) = (address.to_string(), took);
            failure.step =
                dial_refusal(error, &choice.via).map_or(TestStep::Encryption, |_| TestStep::Application);
            failure.reason = handshake_failure_reason(source);
        } else {
            connection.connect_time = took;
        }
        self.add_failure(connection, failure);
    }

    /// Records a candidate that lost to a hedged attempt.
    pub(super) fn overtaken(&self, choice: &UpstreamChoice, why: &str) {
        self.add_failure(TestConnection::to(choice), StepFailure::new(TestStep::Connection, why));
    }

    /// Records that the peer refused the connection after this side of the handshake had finished.
    pub(super) fn refused(&self, error: &io::Error, why: &str) {
        let Some(connection) = self.lock().reached.take() else { return };
        let is_certificate_fault = crate::tls::is_cert_rejection(error) && StreamRefusal::of(error).is_none();
        let step = if is_certificate_fault { TestStep::Encryption } else { TestStep::Application };
        self.add_failure(
            connection,
            StepFailure::new(step, why).with_reason(handshake_failure_reason(error)),
        );
    }

    fn add_failure(&self, connection: TestConnection, failure: StepFailure) {
        let failed = &mut self.lock().failed;
        let is_repeated =
            failed.iter().any(|(other, earlier)| other.address == connection.address && *earlier == failure);
        if !is_repeated && failed.len() < MAX_FAILED_CONNECTIONS {
            failed.push((connection, failure));
        }
    }

    pub(super) fn record(&self, event: RequestEvent<'_>) {
        let seen = &mut *self.lock();
        match event {
            RequestEvent::Picked => {
                (seen.reached, seen.own_error, seen.called_proxy_error) = (None, None, None)
            }
            RequestEvent::Retried(_) => seen.retries += 1,
            RequestEvent::SidecarError(_, error) => {
                let details = error.details().unwrap_or_default();
                seen.called_proxy_error = Some(CalledProxyError { details, is_denial: error.is_denial() });
            }
            RequestEvent::Aborted(error) | RequestEvent::LocalResponse { error: Some(error), .. } => {
                seen.own_error = Some(error.clone())
            }
            _ => {}
        }
    }

    pub(super) fn end(
        &self,
        rule: Option<(Arc<RouteMatcher>, usize)>,
        backend: Option<ServiceKey>,
        record: AttemptRecord,
    ) {
        let seen = &mut *self.lock();
        (seen.rule, seen.backend, seen.record) = (rule, backend, record);
    }
}

fn handshake_failure_reason(error: &io::Error) -> TestCallFailureReason {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        _ if error.kind() == io::ErrorKind::TimedOut => TestCallFailureReason::HandshakeTimeout,
        _ if StreamRefusal::of(error) == Some(StreamRefusal::Denied) => TestCallFailureReason::CallerDenied,
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(refusal)))
            if matches!(refusal.0.downcast_ref(), Some(VerifyError::WrongIdentity(_))) =>
        {
            TestCallFailureReason::WrongPeerIdentity
        }
        _ => TestCallFailureReason::Other,
    }
}
