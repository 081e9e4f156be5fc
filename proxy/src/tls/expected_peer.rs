//! Who is to answer a call that a gateway leads.
//!
//! Only the caller knows whom it accepts, and only the gateway knows which endpoint it chooses. So the caller says it in its
//! ClientHello, as a protocol beside [`ALPN`]. Nobody ever selects that one, and proxies that do not know it pass it over.

use super::client_hello::ClientHello;
use super::{ALPN, ALPN_SESSION};

/// Only an endpoint's own proxy may answer.
const BY_PROXY: &[u8] = b"sealane-by-proxy";
/// The gateway itself is expected to answer.
const BY_GATEWAY: &[u8] = b"sealane-by-gateway";

/// Who is to answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Answerer {
    /// Whoever has the endpoint that is chosen.
    Anyone,
    /// An endpoint's own proxy, and nobody else.
    Proxy,
    /// The gateway, for an endpoint without a proxy, as long as there is one.
    Gateway,
}

impl Answerer {
    /// What the caller offers: a session or a single connection, as whoever answers likes.
    pub(crate) fn protocols(self) -> &'static [&'static [u8]] {
        match self {
            Answerer::Anyone => &[ALPN_SESSION, ALPN],
            Answerer::Proxy => &[ALPN_SESSION, ALPN, BY_PROXY],
            Answerer::Gateway => &[ALPN_SESSION, ALPN, BY_GATEWAY],
        }
    }

    /// What a caller asks for.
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
