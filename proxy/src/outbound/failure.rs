//! Classifies why an upstream connection ended early, for the retry decision and the connection log.

use crate::balance::retry::{FailureCause, ReplayState, RetryDecision, decide_retry};
use crate::config::snapshot::UpstreamRoute;
use crate::connections::RevocationReason;
use crate::io::relay::{RelayError, RelaySide};
use crate::session::proxy_status::{StreamRefusal, UnacceptedStream};
use crate::telemetry::metrics::ConnectionResult;
use crate::tls;
use crate::tls::client::DialError;
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_trust::clock;
use sealane_trust::tls::TlsIdentity;

/// Why the called proxy refused a handshake. A server of a foreign mesh may mean something else by the same alert.
pub(super) fn dial_refusal(error: &DialError, via: &UpstreamRoute) -> Option<StreamRefusal> {
    let DialError::Handshake { source, .. } = error else { return None };
    StreamRefusal::of(source).filter(|_| !matches!(via, UpstreamRoute::Foreign(..)))
}

/// Says why a dial failed. If the called proxy refused, that is its reason, and not the TLS alert that carried it.
pub(super) fn describe_dial_error(error: &DialError, via: &UpstreamRoute) -> String {
    let hint = match via {
        _ if !error.is_unrecognized() => "",
        UpstreamRoute::Pod(_) => " (the sidecar accepts no local calls to this port)",
        UpstreamRoute::Foreign(..) => " (check the ForeignService's host and the ForeignMesh's dialect)",
        _ => " (the service is not, or no longer, exported there)",
    };
    match (error, dial_refusal(error, via)) {
        (DialError::Handshake { address, .. }, Some(refusal)) => {
            format!("the proxy at {address} refused the connection: {refusal}{hint}")
        }
        _ => format!("{error}{hint}"),
    }
}

/// How a connection to a peer ended early.
pub(super) struct RelayFailure {
    pub(super) decision: RetryDecision,
    pub(super) verdict: ConnectionResult,
    pub(super) why: String,
    /// `None` if the client itself disconnected, or a drain closed the connection. Neither is a failure.
    pub(super) reason: Option<CallFailureReason>,
    /// The side that reset the connection; `None` if a proxy refused or terminated it.
    pub(super) reset_by: Option<RelaySide>,
}

impl RelayFailure {
    /// The failure of a connection that this proxy terminated.
    pub(super) fn revoked(revocation: RevocationReason) -> Self {
        let (why, reason) = (revocation.message(), revocation.failure_reason());
        if revocation == RevocationReason::ClusterDrained {
            let (decision, verdict) = (RetryDecision::Fail, ConnectionResult::Closed);
            return RelayFailure { decision, verdict, why: why.into(), reason: None, reset_by: None };
        }
        // Only the called proxy reports authorization failures, so record a revoked authorization as a broken connection.
        let reason = if reason == CallFailureReason::NotAllowed { CallFailureReason::Broken } else { reason };
        RelayFailure {
            decision: RetryDecision::Fail,
            verdict: ConnectionResult::Failed,
            why: why.into(),
            reason: Some(reason),
            reset_by: None,
        }
    }

    /// The failure of a connection that broke. `identity` is the one that this proxy presented.
    pub(super) fn of(broken: &RelayError, replay: ReplayState, identity: &TlsIdentity) -> Self {
        let ours = identity.current();
        let cause = match (broken.side, UnacceptedStream::of(&broken.source)) {
            (RelaySide::Plain, _) => FailureCause::Application,
            (RelaySide::Tls, Some(ending)) => ending.failure_cause(replay),
            (RelaySide::Tls, None) if !tls::is_cert_rejection(&broken.source) => FailureCause::Peer,
            (RelaySide::Tls, None) if ours.is_expired(clock::now()) => FailureCause::CertExpired,
            (RelaySide::Tls, None) => FailureCause::CertRejected,
        };
        let decision = decide_retry(cause, replay);
        let reason = match cause {
            FailureCause::Application => None,
            FailureCause::CertExpired => Some(CallFailureReason::Certificate),
            FailureCause::CertRejected => Some(CallFailureReason::PeerRefused),
            // A TLS alert here means that the peer is still in its handshake, and refuses for a reason other than our
            // certificate.
            FailureCause::Peer if tls::alert_of(&broken.source).is_some() => {
                Some(CallFailureReason::PeerRefused)
            }
            FailureCause::SessionClosed | FailureCause::Peer => Some(CallFailureReason::Broken),
        };
        let why = match StreamRefusal::of(&broken.source) {
            Some(refusal) => format!("the remote proxy refused the connection: {refusal}"),
            None => tls::error_text(&broken.source),
        };
        let (verdict, why) = match cause {
            FailureCause::Application => (ConnectionResult::Failed, broken.to_string()),
            FailureCause::CertExpired => {
                let ended = clock::rfc3339(ours.not_after);
                (
                    ConnectionResult::Refused,
                    format!("this proxy's own certificate expired at {ended}, so no peer accepts it"),
                )
            }
            FailureCause::CertRejected => (ConnectionResult::Refused, why),
            FailureCause::Peer if decision == RetryDecision::EjectAndRetry => {
                (ConnectionResult::Failed, format!("the connection ended after the handshake: {why}"))
            }
            FailureCause::SessionClosed | FailureCause::Peer => {
                (ConnectionResult::Failed, broken.to_string())
            }
        };
        let is_refusal =
            reason == Some(CallFailureReason::PeerRefused) || UnacceptedStream::of(&broken.source).is_some();
        let is_reset = matches!(cause, FailureCause::Application | FailureCause::Peer) && !is_refusal;
        RelayFailure { decision, verdict, why, reason, reset_by: is_reset.then_some(broken.side) }
    }
}
