//! Why a connection fails, by the types of errors and never by their words.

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

/// Why a connection fails at one place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The reason.
    pub(crate) reason: Reason,
    /// The cluster that was tried, where it is not the connection's own.
    pub(crate) cluster: Option<ClusterName>,
    /// The address that was tried; empty where there was none.
    pub(crate) place: String,
    /// The reason as a sentence.
    pub(crate) said: String,
}

/// Who listens where a proxy of the called cluster connects to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// The application.
    Application,
    /// The proxy beside it.
    Proxy,
}

impl Failure {
    /// At no place.
    pub(crate) fn new(reason: Reason, said: impl Into<String>) -> Self {
        Failure { reason, cluster: None, place: String::new(), said: said.into() }
    }

    /// The same, at a place.
    pub(crate) fn at(self, place: impl Display) -> Self {
        Failure { place: place.to_string(), ..self }
    }

    /// The same, in a cluster.
    pub(crate) fn of(self, cluster: &ClusterName) -> Self {
        Failure { cluster: Some(cluster.clone()), ..self }
    }

    /// Nobody could be connected to at the end of a connection.
    pub(crate) fn connecting(end: End, to: SocketAddr, error: &io::Error) -> Self {
        let why = why(error);
        let (reason, said) = match (end, error.kind()) {
            _ if is_ours(error) => (Reason::OwnLimit, format!("this proxy cannot connect to {to}: {why}")),
            (End::Application, io::ErrorKind::ConnectionRefused) => {
                (Reason::ApplicationRefused, format!("the application refused at {to}"))
            }
            (End::Application, io::ErrorKind::TimedOut) => (
                Reason::ApplicationHangs,
                format!("the application did not take the connection at {to} in time"),
            ),
            (End::Application, _) => {
                (Reason::PlaceUnreachable, format!("the application's pod is not reached at {to}: {why}"))
            }
            (End::Proxy, _) => {
                (Reason::PlaceUnreachable, format!("the endpoint's proxy does not answer at {to}: {why}"))
            }
        };
        Failure::new(reason, said).at(to)
    }

    /// An application took a connection, and leaves it without an answer.
    pub(crate) fn unanswered(by: SocketAddr) -> Self {
        let said = format!("the application took the connection at {by}, and does not answer");
        Failure::new(Reason::ApplicationHangs, said).at(by)
    }

    /// A caller did not get through to another cluster, or to another pod of its own.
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

    /// The handshake of a caller failed. `None` where that says nothing: who goes away before it has shown who it is may be
    /// anybody, and may only have looked whether somebody listens.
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

/// The word of the TLS library, where it was no error of the socket.
fn tls(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether a certificate is good, and its owner may not come in.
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
            ("the application refused at 10.1.2.3:8080", TO)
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
