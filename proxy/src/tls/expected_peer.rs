//! Selects what terminates TLS for a call through a gateway: the endpoint's proxy, or the gateway.
//!
//! Only the caller knows which identities it accepts, and only the gateway knows which endpoint it picks. So the caller adds
//! a hint to its ClientHello, as an ALPN protocol next to [`ALPN`]. No server selects that protocol, and proxies that do not
//! know it ignore it.

use super::client_hello::ClientHello;
use super::{ALPN, ALPN_SESSION};

/// Only an endpoint's own proxy may terminate TLS.
const ALPN_BY_PROXY: &[u8] = b"sealane-by-proxy";
/// The ALPN protocol with which a caller signals that it expects the gateway itself to terminate TLS.
const ALPN_BY_GATEWAY: &[u8] = b"sealane-by-gateway";

/// The peer that should terminate the caller's TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TlsTerminator {
    /// Either the endpoint's proxy or the gateway may terminate TLS, depending on the endpoint that the gateway chooses.
    Any,
    /// Only an endpoint's own proxy may terminate TLS.
    Proxy,
    /// The gateway terminates TLS, as long as there is an endpoint without a proxy.
    Gateway,
    /// A workload of a foreign mesh, which is offered these ALPN protocols.
    Foreign(&'static [&'static [u8]]),
}

impl TlsTerminator {
    /// The ALPN protocols that the caller offers. The server chooses between a session and a dedicated connection.
    pub(crate) fn protocols(self) -> &'static [&'static [u8]] {
        match self {
            TlsTerminator::Any => &[ALPN_SESSION, ALPN],
            TlsTerminator::Proxy => &[ALPN_SESSION, ALPN, ALPN_BY_PROXY],
            TlsTerminator::Gateway => &[ALPN_SESSION, ALPN, ALPN_BY_GATEWAY],
            TlsTerminator::Foreign(protocols) => protocols,
        }
    }

    /// Reads from the ClientHello's ALPN list which peer the caller expects to terminate TLS.
    pub(crate) fn from_hello(hello: &ClientHello) -> Self {
        if hello.offers(ALPN_BY_PROXY) {
            TlsTerminator::Proxy
        } else if hello.offers(ALPN_BY_GATEWAY) {
            TlsTerminator::Gateway
        } else {
            TlsTerminator::Any
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offered_hint_round_trips() {
        for terminator in [TlsTerminator::Any, TlsTerminator::Proxy, TlsTerminator::Gateway] {
            let alpn = terminator.protocols().iter().map(|protocol| protocol.to_vec()).collect();
            let hello = ClientHello { alpn, ..ClientHello::default() };
            assert_eq!(TlsTerminator::from_hello(&hello), terminator);
            assert!(hello.offers(ALPN), "all that former proxies look for");
        }
    }
}
