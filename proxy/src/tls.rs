//! mTLS between proxies: TLS 1.3, ALPN `sealane-h2/1`, `sealane-tcp/1` or `sealane-continue/1`, one trust domain at a time.

pub(crate) mod client;
pub(crate) mod client_hello;
pub(crate) mod expected_peer;
pub(crate) mod read_hello;
pub(crate) mod server;

#[cfg(test)]
pub(crate) mod tests;

use std::io;

/// The protocol of a single connection: no preamble, close_notify is half-close.
pub(crate) const ALPN: &[u8] = b"sealane-tcp/1";
/// The protocol of a session, which carries many: HTTP/2, and tunnels by extended CONNECT.
pub(crate) const ALPN_SESSION: &[u8] = b"sealane-h2/1";
/// The protocol of a connection by which a stream of a session goes on.
pub(crate) const ALPN_CONTINUE: &[u8] = b"sealane-continue/1";
/// What all our protocols begin with, also those to come.
pub(crate) const ALPN_OURS: &[u8] = b"sealane-";

/// The fatal alert that the peer sent, where that is why a stream ended.
pub(crate) fn alert_of(error: &io::Error) -> Option<rustls::AlertDescription> {
    match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        rustls::Error::AlertReceived(alert) => Some(*alert),
        _ => None,
    }
}

/// A handshake's error in words: our own reasons as they were given, not as the TLS library wraps them.
pub(crate) fn why(error: &io::Error) -> String {
    sealane_runtime::error_text::root_cause(error)
}

/// Whether the peer refused our certificate. It has passed on nothing that we said then.
pub(crate) fn is_refusal(error: &io::Error) -> bool {
    use rustls::AlertDescription as A;
    matches!(
        alert_of(error),
        Some(
            A::AccessDenied
                | A::BadCertificate
                | A::UnsupportedCertificate
                | A::CertificateRevoked
                | A::CertificateExpired
                | A::CertificateUnknown
                | A::CertificateRequired
                | A::UnknownCA
        )
    )
}
