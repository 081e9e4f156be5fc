//! Classifies connection failures by error type, never by error text.

use crate::balance::retry::is_ours;
use crate::tls::client::DialError;
use crate::tls::why;
use rustls::CertificateError;
use sealane_core::diagnostics::summary::Reason;
use sealane_core::name::ClusterName;
use sealane_trust::verify::VerifyError;
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;

/// Why a connection failed at one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The classified reason for the failure.
    pub(crate) reason: Reason,
    /// The cluster that was tried, if it differs from the connection's.
    pub(crate) cluster: Option<ClusterName>,
    /// The address that was tried; empty where there was none.
    pub(crate) place: String,
    /// The reason as text.
    pub(crate) said: String,
}

/// What a proxy of the called cluster connects to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// The connection target is the application.
    Application,
    /// The application's sidecar.
    Proxy,
}

impl Failure {
    /// Creates a failure without an address.
    pub(crate) fn new(reason: Reason, said: impl Into<String>) -> Self {
        Failure { reason, cluster: None, place: String::new(), said: said.into() }
    }

    /// Sets the address.
    pub(crate) fn at(self, place: impl Display) -> Self {
        Failure { place: place.to_string(), ..self }
    }

    /// Sets the cluster.
    pub(crate) fn of(self, cluster: &ClusterName) -> Self {
        Failure { cluster: Some(cluster.clone()), ..self }
    }

    /// Classifies a failed connect on the last hop.
    pub(crate) fn connecting(end: End, to: SocketAddr, error: &io::Error) -> Self {
        let why = why(error);
        let (reason, said) = match (end, error.kind()) {
            _ if is_ours(error) => (Reason::OwnLimit, format!("this proxy cannot connect to {to}: {why}")),
            (End::Application, io::ErrorKind::ConnectionRefused) => {
                (Reason::ApplicationRefused, format!("the application refused the connection at {to}"))
            }
            (End::Application, io::ErrorKind::TimedOut) => (
                Reason::ApplicationHangs,
                format!("the application did not accept the connection at {to} in time"),
            ),
            (End::Application, _) => {
                (Reason::PlaceUnreachable, format!("the application's pod is unreachable at {to}: {why}"))
            }
            (End::Proxy, _) => {
                (Reason::PlaceUnreachable, format!("the endpoint's proxy at {to} is not responding: {why}"))
            }
        };
        Failure::new(reason, said).at(to)
    }

    /// The application accepted a connection, but does not respond.
    pub(crate) fn unanswered(by: SocketAddr) -> Self {
        let said = format!("the application accepted the connection at {by}, but does not respond");
        Failure::new(Reason::ApplicationHangs, said).at(by)
    }

    /// Classifies a caller's failure to reach another cluster, or a pod of its own cluster.
    pub(crate) fn dialling(error: &DialError) -> Self {
        let reason = match error {
            _ if error.is_ours() => Reason::OwnLimit,
            DialError::Resolve { .. } | DialError::Connect { .. } => Reason::PlaceUnreachable,
            DialError::Handshake { source, .. } => match tls(source) {
                None => Reason::PlaceUnreachable,
                Some(rustls::Error::InvalidCertificate(_)) => Reason::Certificate,
                Some(_) => Reason::FarEnd,
            },
        };
        let failure = Failure::new(reason, error.to_string());
        match error {
            DialError::Resolve { address, .. } => failure.at(address),
            DialError::Connect { address, .. } | DialError::Handshake { address, .. } => failure.at(address),
        }
    }

    /// Classifies a failed inbound handshake. Returns `None` if the client left before it presented a certificate: that may
    /// be just a port check.
    pub(crate) fn arriving(error: &io::Error) -> Option<Self> {
        let reason = match tls(error) {
            None if is_ours(error) => Reason::OwnLimit,
            Some(rustls::Error::InvalidCertificate(refusal)) if is_stranger(refusal) => Reason::NotAllowed,
            Some(rustls::Error::InvalidCertificate(_)) => Reason::Certificate,
            Some(rustls::Error::AlertReceived(_)) => Reason::FarEnd,
            _ => return None,
        };
        Some(Failure::new(reason, why(error)))
    }
}

/// The rustls error inside an I/O error, if any.
fn tls(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether the certificate is valid, but its identity is not authorized.
fn is_stranger(refusal: &CertificateError) -> bool {
    let CertificateError::Other(refusal) = refusal else { return false };
    matches!(refusal.0.downcast_ref(), Some(VerifyError::WrongIdentity(_)))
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
    fn an_application_that_is_not_there_is_told_from_one_that_hangs() {
        let to: SocketAddr = TO.parse().unwrap();
        let reason = |end, errno: Errno| Failure::connecting(end, to, &errno.into()).reason;
        for (errno, expected) in [
            (Errno::CONNREFUSED, [Reason::ApplicationRefused, Reason::PlaceUnreachable]),
            (Errno::TIMEDOUT, [Reason::ApplicationHangs, Reason::PlaceUnreachable]),
            (Errno::HOSTUNREACH, [Reason::PlaceUnreachable; 2]),
            (Errno::MFILE, [Reason::OwnLimit; 2]),
        ] {
            assert_eq!([End::Application, End::Proxy].map(|end| reason(end, errno)), expected, "{errno}");
        }
        let refused = Failure::connecting(End::Application, to, &Errno::CONNREFUSED.into());
        assert_eq!(
            (refused.said.as_str(), refused.place.as_str()),
            ("the application refused the connection at 10.1.2.3:8080", TO)
        );
    }

    #[test]
    fn who_does_not_answer_is_told_from_who_refuses() {
        let address: SocketAddr = TO.parse().unwrap();
        let shake = |source| Failure::dialling(&DialError::Handshake { address, source });
        let connect = |source| Failure::dialling(&DialError::Connect { address, source });
        for (failure, expected) in [
            (connect(Errno::CONNREFUSED.into()), Reason::PlaceUnreachable),
            (connect(Errno::ADDRNOTAVAIL.into()), Reason::OwnLimit),
            (shake(io::ErrorKind::TimedOut.into()), Reason::PlaceUnreachable),
            (shake(alert()), Reason::FarEnd),
            (shake(certificate(CertificateError::UnknownIssuer)), Reason::Certificate),
        ] {
            assert_eq!((failure.reason, failure.place.as_str()), (expected, TO), "{}", failure.said);
        }
    }

    #[test]
    fn a_caller_that_may_not_come_in_is_told_from_one_with_a_bad_certificate() {
        let id = SpiffeId::parse("spiffe://east.test/ns/shop/sa/web").unwrap();
        let stranger = CertificateError::Other(OtherError(Arc::new(VerifyError::WrongIdentity(id))));
        let reason = |error: io::Error| Failure::arriving(&error).map(|failure| failure.reason);
        assert_eq!(reason(certificate(stranger)), Some(Reason::NotAllowed));
        assert_eq!(reason(certificate(CertificateError::UnknownIssuer)), Some(Reason::Certificate));
        assert_eq!(reason(alert()), Some(Reason::FarEnd));
        assert_eq!(reason(io::ErrorKind::UnexpectedEof.into()), None);
    }
}
