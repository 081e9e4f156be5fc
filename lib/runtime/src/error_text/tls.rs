//! Describes TLS handshake failures: which side's certificate failed, and by which side's clock.

use rustls::{AlertDescription, CertificateError, PeerIncompatible};
use rustls_pki_types::UnixTime;
use sealane_core::time::Millis;
use sealane_trust::post_quantum::PostQuantumMode;
use sealane_trust::verify::VerifyError;

/// The message for a peer that presents a CA certificate, which most tools create when asked for a self-signed one.
const CA_AS_LEAF_MESSAGE: &str = "the peer presented a CA certificate (CA:TRUE) as its own: give it a certificate signed by this CA, or a \
     self-signed one with CA:FALSE";
const CRITICAL_EXTENSION_MESSAGE: &str = "the peer's certificate has an unsupported critical extension, such as certificatePolicies: issue it \
     again without `critical` for that extension";
const VERSION_1_MESSAGE: &str = "the peer's certificate has X.509 version 1: issue it again with an extension, such as \
    subjectAltName (openssl x509 -req -extfile)";

/// Why a listener with `--post-quantum require` refuses a client.
pub const POST_QUANTUM_REQUIRED_MESSAGE: &str = "the server runs with --post-quantum require, and the client did not offer X25519MLKEM768: run the client in version 0.4 \
     or later with --post-quantum prefer, or set prefer on the server";

/// Describes a rustls error for operators.
pub(super) fn describe_tls_error(error: &rustls::Error) -> String {
    use rustls::Error as E;
    match error {
        E::InvalidCertificate(refusal) => describe_certificate_error(refusal),
        E::AlertReceived(alert) => describe_alert(*alert),
        E::NoCertificatesPresented => VerifyError::Empty.to_string(),
        E::InvalidMessage(_) => "the server does not speak TLS: check the address and the port".to_owned(),
        E::PeerIncompatible(PeerIncompatible::NoKxGroupsInCommon)
            if PostQuantumMode::current() == PostQuantumMode::Require =>
        {
            POST_QUANTUM_REQUIRED_MESSAGE.to_owned()
        }
        E::PeerIncompatible(PeerIncompatible::NoKxGroupsInCommon) => {
            "the client offers no key exchange that this side accepts: compare --post-quantum on both sides"
                .to_owned()
        }
        E::PeerIncompatible(_) | E::NoApplicationProtocol => {
            "the server's TLS settings are incompatible with Sealane: check the address and the port"
                .to_owned()
        }
        other => other.to_string(),
    }
}

/// Describes the local verifier's error, without the rustls wrapper.
fn describe_certificate_error(refusal: &CertificateError) -> String {
    let millis = |time: &UnixTime| Millis(time.as_secs().saturating_mul(1000));
    match refusal {
        CertificateError::Other(refusal) => match refusal.0.downcast_ref::<webpki::Error>() {
            Some(webpki::Error::UnsupportedCertVersion) => VERSION_1_MESSAGE.to_owned(),
            Some(webpki::Error::CaUsedAsEndEntity) => CA_AS_LEAF_MESSAGE.to_owned(),
            Some(webpki::Error::UnsupportedCriticalExtension) => CRITICAL_EXTENSION_MESSAGE.to_owned(),
            Some(other) => format!("the peer's certificate cannot be used ({other})"),
            None => refusal.0.to_string(),
        },
        CertificateError::ExpiredContext { time, not_after } => {
            VerifyError::Expired { not_after: millis(not_after), now: millis(time) }.to_string()
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            VerifyError::NotYetValid { not_before: millis(not_before), now: millis(time) }.to_string()
        }
        CertificateError::UnknownIssuer => VerifyError::UnknownIssuer.to_string(),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            VerifyError::WrongUsage.to_string()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names: Vec<&str> = presented.iter().map(|name| unwrap_name(name)).collect();
            let names = if names.is_empty() { "no name".to_owned() } else { names.join(", ") };
            format!(
                "the peer's certificate is for {names} and not for {}: check the address, or use one of the certificate's \
                 names",
                expected.to_str()
            )
        }
        other => format!("the peer's certificate cannot be used ({other})"),
    }
}

/// Extracts the name from text such as `DnsName("web")`.
fn unwrap_name(name: &str) -> &str {
    let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')')).unwrap_or(name);
    inner.trim_matches('"')
}

/// A Sealane component sends this alert if the two sides have no key exchange in common. Other servers have more reasons.
fn describe_handshake_failure(mode: PostQuantumMode) -> String {
    let advice = match mode {
        PostQuantumMode::Prefer => "",
        PostQuantumMode::Require => {
            ". This side runs with --post-quantum require: if the peer is a Sealane component, run it in version 0.4 or later \
             with --post-quantum prefer, or set prefer here"
        }
        PostQuantumMode::Off => {
            ". This side runs with --post-quantum off: if the peer is a Sealane component, it requires post-quantum key \
             exchange, so set prefer here"
        }
    };
    format!("the peer aborted the TLS handshake (HandshakeFailure){advice}")
}

/// Describes a TLS alert that the peer sent about this side.
fn describe_alert(alert: AlertDescription) -> String {
    use AlertDescription as A;
    let message = match alert {
        A::CertificateExpired => {
            "it has expired or is not yet valid by the peer's clock: compare both clocks, and renew the \
             certificate if they are right"
        }
        A::UnknownCA => "it is not signed by a root that the peer trusts",
        A::CertificateRevoked => "it was revoked",
        A::CertificateRequired => "there is none",
        A::BadCertificate | A::UnsupportedCertificate | A::CertificateUnknown | A::AccessDenied => {
            "the peer does not accept its identity"
        }
        A::NoApplicationProtocol => return super::NOT_HTTP_MESSAGE.to_owned(),
        A::HandshakeFailure => return describe_handshake_failure(PostQuantumMode::current()),
        other => return format!("the peer aborted the TLS handshake ({other:?})"),
    };
    format!("the peer refuses this side's certificate: {message}")
}
