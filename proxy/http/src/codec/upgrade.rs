//! Classifies the protocols of an Upgrade header. After a switch to HTTP/2 or TLS, a connection carries further requests, to
//! which the proxy could apply no routes, policies or metrics.

use super::{BodyFraming, RequestHead, head, raw_headers};

pub(super) const HTTP2_SETTINGS: &[u8] = b"http2-settings";

/// Whether a protocol in an Upgrade header would carry further requests.
pub(super) fn carries_requests(protocol: &[u8]) -> bool {
    [&b"h2"[..], b"http/", b"tls"]
        .iter()
        .any(|start| protocol.get(..start.len()).is_some_and(|own| own.eq_ignore_ascii_case(start)))
}

/// The protocols in the Upgrade headers of a complete head.
pub(super) fn protocols(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    raw_headers(head::split_start_line(bytes).1)
        .filter(|header| header.name.eq_ignore_ascii_case(b"upgrade"))
        .flat_map(|header| head::list_elements(header.value))
        .filter(|protocol| !protocol.is_empty())
}

/// Whether `h2c` is the only protocol that a complete head names.
pub(crate) fn names_only_h2c(bytes: &[u8]) -> bool {
    protocols(bytes).map(|protocol| protocol.eq_ignore_ascii_case(b"h2c")).eq([true])
}

/// Whether a head is a POST to `/session` or `/grpc`, with or without Docker's API version before it.
fn is_docker_endpoint(bytes: &[u8]) -> bool {
    let mut target = bytes.strip_prefix(b"POST ").unwrap_or_default();
    if let Some(minor) = target.strip_prefix(b"/v1.") {
        target = &minor[minor.iter().take_while(|byte| byte.is_ascii_digit()).count()..];
    }
    target.starts_with(b"/session ") || target.starts_with(b"/grpc ")
}

/// The protocols to which a server may switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UpgradeOffer {
    None,
    /// Any that carries no requests, such as WebSocket.
    Tunnel,
    /// The tunnel of Docker's `/session` and `/grpc`: an empty POST that offers `h2c` without HTTP2-Settings. It has no fallback
    /// to HTTP/1. Without that header, an ordinary server must not switch to HTTP/2 (RFC 7540, 3.2.1).
    DockerSession,
}

impl UpgradeOffer {
    /// The offer of the request at the start of `buffer`.
    pub(crate) fn of(request: &RequestHead, buffer: &[u8]) -> Self {
        let bytes = &buffer[..request.len];
        if !request.offers_upgrade {
            UpgradeOffer::None
        } else if !protocols(bytes).all(carries_requests) {
            UpgradeOffer::Tunnel
        } else if is_docker_endpoint(bytes)
            && request.body == BodyFraming::None
            && names_only_h2c(bytes)
            && !raw_headers(bytes).any(|header| header.name.eq_ignore_ascii_case(HTTP2_SETTINGS))
        {
            UpgradeOffer::DockerSession
        } else {
            UpgradeOffer::None
        }
    }

    /// Whether the server may answer with this head of a 101 response.
    pub(crate) fn allows(self, response: &[u8]) -> bool {
        match self {
            UpgradeOffer::None => false,
            UpgradeOffer::Tunnel => !protocols(response).any(carries_requests),
            UpgradeOffer::DockerSession => true,
        }
    }
}
