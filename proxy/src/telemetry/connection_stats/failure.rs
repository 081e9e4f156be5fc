//! Classifies connection failures by error type, never by error text.

use crate::balance::retry::is_local_exhaustion;
use crate::telemetry::metrics::TrafficDirection;
use crate::tls::client::DialError;
use crate::tls::error_text;
use rustls::CertificateError;
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_core::name::ClusterName;
use sealane_http::{ProxyError, ProxyErrorKind};
use sealane_trust::verify::VerifyError;
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;

/// Why a connection failed at one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConnectFailure {
    /// The classified reason for the failure.
    pub(crate) reason: CallFailureReason,
    /// The cluster of the failed attempt, if it differs from the cluster recorded for the connection.
    pub(crate) cluster: Option<ClusterName>,
    /// The address that was tried; empty where there was none.
    pub(crate) address: String,
    /// The error message that describes the connect failure.
    pub(crate) message: String,
}

/// What a proxy of the called cluster connects to: the application or its sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TargetKind {
    /// The connection target is the application.
    Application,
    /// The connection target is the application's sidecar.
    Proxy,
}

impl ConnectFailure {
    /// Creates a failure without an address.
    pub(crate) fn new(reason: CallFailureReason, message: impl Into<String>) -> Self {
        ConnectFailure { reason, cluster: None, address: String::new(), message: message.into() }
    }

    /// Sets the address at which the connection failed.
    pub(crate) fn at(self, address: impl Display) -> Self {
        ConnectFailure { address: address.to_string(), ..self }
    }

    /// Sets the cluster that the failed attempt went to.
    pub(crate) fn in_cluster(self, cluster: &ClusterName) -> Self {
        ConnectFailure { cluster: Some(cluster.clone()), ..self }
    }

    /// Classifies a failed connect on the last hop.
    pub(crate) fn from_connect_error(end: TargetKind, to: SocketAddr, error: &io::Error) -> Self {
        let why = error_text(error);
        let (reason, message) = match (end, error.kind()) {
            _ if is_local_exhaustion(error) => {
                (CallFailureReason::OwnLimit, format!("this proxy cannot connect to {to}: {why}"))
            }
            (TargetKind::Application, io::ErrorKind::ConnectionRefused) => (
                CallFailureReason::ApplicationRefused,
                format!("the application refused the connection at {to}"),
            ),
            (TargetKind::Application, io::ErrorKind::TimedOut) => (
                CallFailureReason::ApplicationHangs,
                format!("the application did not accept the connection at {to} in time"),
            ),
            (TargetKind::Application, _) => (
                CallFailureReason::UpstreamUnreachable,
                format!("the application's pod is unreachable at {to}: {why}"),
            ),
            (TargetKind::Proxy, _) => (
                CallFailureReason::UpstreamUnreachable,
                format!("the endpoint's proxy at {to} is not responding: {why}"),
            ),
        };
        ConnectFailure::new(reason, message).at(to)
    }

    /// For an older agent: classifies an error response that a route, a policy or a limit caused. Other errors are the client's
    /// fault, or follow a failed connection.
    pub(crate) fn from_proxy_error(direction: TrafficDirection, error: &ProxyError) -> Option<Self> {
        let reason = match error.kind() {
            ProxyErrorKind::Denied | ProxyErrorKind::AuthorizationUnavailable
                if direction == TrafficDirection::Inbound =>
            {
                CallFailureReason::NotAllowed
            }
            ProxyErrorKind::ConnectionLimit | ProxyErrorKind::MemoryLimit | ProxyErrorKind::RateLimited => {
                CallFailureReason::OwnLimit
            }
            ProxyErrorKind::NoRoute
            | ProxyErrorKind::InvalidRoute
            | ProxyErrorKind::Timeout
            | ProxyErrorKind::Injected(..)
            | ProxyErrorKind::BadResponse => CallFailureReason::Broken,
            _ => return None,
        };
        Some(ConnectFailure::new(reason, error.details()))
    }

    /// The application accepted a connection, but does not respond.
    pub(crate) fn unanswered(by: SocketAddr) -> Self {
        let message = format!("the application accepted the connection at {by}, but does not respond");
        ConnectFailure::new(CallFailureReason::ApplicationHangs, message).at(by)
    }

    /// Classifies a caller's failure to reach another cluster, or a pod of its own cluster.
    pub(crate) fn from_dial_error(error: &DialError) -> Self {
        let reason = match error {
            _ if error.is_local_exhaustion() => CallFailureReason::OwnLimit,
            DialError::Resolve { .. } | DialError::Connect { .. } => CallFailureReason::UpstreamUnreachable,
            DialError::Handshake { source, .. } => match tls_error(source) {
                None => CallFailureReason::UpstreamUnreachable,
                Some(rustls::Error::InvalidCertificate(_)) => CallFailureReason::Certificate,
                Some(_) => CallFailureReason::PeerRefused,
            },
        };
        let failure = ConnectFailure::new(reason, error.to_string());
        match error {
            DialError::Resolve { address, .. } => failure.at(address),
            DialError::Connect { address, .. } | DialError::Handshake { address, .. } => failure.at(address),
        }
    }

    /// Classifies a failed inbound handshake. Returns `None` if the client left before it presented a certificate: that may
    /// be just a port check.
    pub(crate) fn from_handshake_error(error: &io::Error) -> Option<Self> {
        let reason = match tls_error(error) {
            None if is_local_exhaustion(error) => CallFailureReason::OwnLimit,
            Some(rustls::Error::InvalidCertificate(refusal)) if is_unauthorized(refusal) => {
                CallFailureReason::NotAllowed
            }
            Some(rustls::Error::InvalidCertificate(_)) => CallFailureReason::Certificate,
            Some(rustls::Error::AlertReceived(_)) => CallFailureReason::PeerRefused,
            _ => return None,
        };
        Some(ConnectFailure::new(reason, error_text(error)))
    }
}

/// The rustls error inside an I/O error, if any.
fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether the certificate is valid, but its identity is not authorized.
fn is_unauthorized(refusal: &CertificateError) -> bool {
    let CertificateError::Other(refusal) = refusal else { return false };
    matches!(
        refusal.0.downcast_ref(),
        Some(VerifyError::WrongIdentity(_) | VerifyError::OutsideIdentityGrant(_))
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;
    use rustls::{AlertDescription, OtherError};
    use sealane_core::identity::SpiffeId;
    use std::sync::Arc;

    const TO: &str = "10.1.2.3:8080";

    fn certificate(refusal: CertificateError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, rustls::Error::InvalidCertificate(refusal))
    }

    fn alert() -> io::Error {
        let alert = rustls::Error::AlertReceived(AlertDescription::InternalError);
        io::Error::new(io::ErrorKind::InvalidData, alert)
    }

    #[test]
    fn refusing_application_is_distinguished_from_hung_one() {
        let to: SocketAddr = TO.parse().unwrap();
        let reason = |end, errno: Errno| ConnectFailure::from_connect_error(end, to, &errno.into()).reason;
        for (errno, expected) in [
            (
                Errno::CONNREFUSED,
                [CallFailureReason::ApplicationRefused, CallFailureReason::UpstreamUnreachable],
            ),
            (Errno::TIMEDOUT, [CallFailureReason::ApplicationHangs, CallFailureReason::UpstreamUnreachable]),
            (Errno::HOSTUNREACH, [CallFailureReason::UpstreamUnreachable; 2]),
            (Errno::MFILE, [CallFailureReason::OwnLimit; 2]),
        ] {
            assert_eq!(
                [TargetKind::Application, TargetKind::Proxy].map(|end| reason(end, errno)),
                expected,
                "{errno}"
            );
        }
        let refused =
            ConnectFailure::from_connect_error(TargetKind::Application, to, &Errno::CONNREFUSED.into());
        assert_eq!(
            (refused.message.as_str(), refused.address.as_str()),
            ("the application refused the connection at 10.1.2.3:8080", TO)
        );
    }

    #[test]
    fn unreachable_peer_is_distinguished_from_refusing_one() {
        let address: SocketAddr = TO.parse().unwrap();
        let shake = |source| ConnectFailure::from_dial_error(&DialError::Handshake { address, source });
        let connect = |source| ConnectFailure::from_dial_error(&DialError::Connect { address, source });
        for (failure, expected) in [
            (connect(Errno::CONNREFUSED.into()), CallFailureReason::UpstreamUnreachable),
            (connect(Errno::ADDRNOTAVAIL.into()), CallFailureReason::OwnLimit),
            (shake(io::ErrorKind::TimedOut.into()), CallFailureReason::UpstreamUnreachable),
            (shake(alert()), CallFailureReason::PeerRefused),
            (shake(certificate(CertificateError::UnknownIssuer)), CallFailureReason::Certificate),
        ] {
            assert_eq!((failure.reason, failure.address.as_str()), (expected, TO), "{}", failure.message);
        }
    }

    #[test]
    fn unauthorized_caller_is_distinguished_from_bad_certificate() {
        let id = SpiffeId::parse("spiffe://east.test/ns/shop/sa/web").unwrap();
        let wrong_identity = CertificateError::Other(OtherError(Arc::new(VerifyError::WrongIdentity(id))));
        let reason =
            |error: io::Error| ConnectFailure::from_handshake_error(&error).map(|failure| failure.reason);
        assert_eq!(reason(certificate(wrong_identity)), Some(CallFailureReason::NotAllowed));
        assert_eq!(
            reason(certificate(CertificateError::UnknownIssuer)),
            Some(CallFailureReason::Certificate)
        );
        assert_eq!(reason(alert()), Some(CallFailureReason::PeerRefused));
        assert_eq!(reason(io::ErrorKind::UnexpectedEof.into()), None);
    }
}
