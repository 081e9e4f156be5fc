//! Selects what terminates TLS for a call through a gateway: the endpoint's proxy, or the gateway.
//!
//! Only the caller knows which identities it accepts, and only the gateway knows which endpoint it picks. So the caller adds
//! a hint to its ClientHello, as an ALPN protocol next to [`ALPN`]. No server selects that protocol, and proxies that do not
//! know it ignore it.

use super::client_hello::ClientHello;
use super::{ALPN, ALPN_SESSION};

/// Only an endpoint's own proxy may terminate TLS.
const BY_PROXY: &[u8] = b"sealane-by-proxy";
/// The gateway itself is expected to terminate TLS.
const BY_GATEWAY: &[u8] = b"sealane-by-gateway";

/// What should terminate the caller's TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Answerer {
    /// The proxy or the gateway, depending on the chosen endpoint.
    Anyone,
    /// Only an endpoint's own proxy.
    Proxy,
    /// The gateway, as long as there is an endpoint without a proxy.
    Gateway,
}

impl Answerer {
    /// The ALPN protocols that the caller offers. The server chooses between a session and a dedicated connection.
    pub(crate) fn protocols(self) -> &'static [&'static [u8]] {
        match self {
            Answerer::Anyone => &[ALPN_SESSION, ALPN],
            Answerer::Proxy => &[ALPN_SESSION, ALPN, BY_PROXY],
            Answerer::Gateway => &[ALPN_SESSION, ALPN, BY_GATEWAY],
        }
    }

    /// Reads the caller's hint.
    pub(crate) fn asked(hello: &ClientHello) -> Self {
        if hello.offers(BY_PROXY) {
            Answerer::Proxy
        } else if hello.offers(BY_GATEWAY) {
            Answerer::Gateway
        } else {
            Answerer::Anyone
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_offered_is_what_is_understood() {
        for answerer in [Answerer::Anyone, Answerer::Proxy, Answerer::Gateway] {
            let alpn = answerer.protocols().iter().map(|protocol| protocol.to_vec()).collect();
            let hello = ClientHello { alpn, ..ClientHello::default() };
            assert_eq!(Answerer::asked(&hello), answerer);
            assert!(hello.offers(ALPN), "all that former proxies look for");
        }
    }
}
