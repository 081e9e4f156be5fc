//! mTLS between proxies: TLS 1.3, one of the ALPN protocols below, one trust domain at a time.

pub(crate) mod backend;
pub(crate) mod client;
pub(crate) mod client_hello;
pub(crate) mod expected_peer;
pub(crate) mod origination;
pub(crate) mod public;
pub(crate) mod read_hello;
pub(crate) mod server;

#[cfg(test)]
pub(crate) mod tests;

use crate::io::tcp_stream::ALPN_PREFIX;
use std::io;

/// The ALPN protocol of a dedicated connection: no preamble, and close_notify means half-close.
pub(crate) const ALPN: &[u8] = b"sealane-tcp/1";
/// The protocol of a session, which carries many connections: HTTP/2, with tunnels by extended CONNECT.
pub(crate) const ALPN_SESSION: &[u8] = b"sealane-h2/1";
/// The protocol of the dedicated connection to which a session stream migrates.
pub(crate) const ALPN_CONTINUE: &[u8] = b"sealane-continue/1";
/// The protocol of endpoint discovery, at the server name of a gateway's probes.
pub(crate) const ALPN_ENDPOINTS: &[u8] = b"sealane-endpoints/1";
/// A hint with which a caller marks a test call, so that its request is not counted. No server selects this protocol.
pub(crate) const ALPN_TEST_CALL: &[u8] = b"sealane-test-call";
/// HTTP/2, which gRPC clients of foreign meshes require.
pub(crate) const ALPN_H2: &[u8] = b"h2";

/// The fatal alert that the peer sent, if that caused the error.
pub(crate) fn alert_of(error: &io::Error) -> Option<rustls::AlertDescription> {
    match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        rustls::Error::AlertReceived(alert) => Some(*alert),
        _ => None,
    }
}

/// The root cause of an error as text, without the wrapping that rustls adds.
pub(crate) fn error_text(error: &io::Error) -> String {
    sealane_runtime::error_text::root_cause(error)
}

/// Whether the peer rejected our certificate. It has then forwarded none of our data.
pub(crate) fn is_cert_rejection(error: &io::Error) -> bool {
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
