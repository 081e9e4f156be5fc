//! The client's address and scheme, and the headers that tell them to a backend.
//!
//! Invariant: nothing that an untrusted peer wrote is believed.

use sealane_route::filter::DialledOrigin;
use sealane_route::matches::RouteRequest;
use std::net::{IpAddr, SocketAddr};

/// The client's address, followed by those of the trusted proxies.
pub const FORWARDED_FOR: &str = "x-forwarded-for";
/// The client's scheme.
pub const FORWARDED_PROTO: &str = "x-forwarded-proto";
/// The host that the client named, with its port if it named one.
pub const FORWARDED_HOST: &str = "x-forwarded-host";
/// The port that the client connected to.
pub const FORWARDED_PORT: &str = "x-forwarded-port";
/// The client's address alone.
pub const REAL_IP: &str = "x-real-ip";
/// The headers in which proxies describe a client. They pass only from a trusted proxy. `*` stands for any suffix.
pub const TRUSTED_PROXY_HEADERS: [&str; 3] = ["forwarded", "x-forwarded-*", "x-real-ip"];
/// The maximum number of entries of `X-Forwarded-For` that are read.
const MAX_HOPS: usize = 16;

/// Where a request came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientOrigin {
    /// The client's address.
    pub address: IpAddr,
    /// Whether the client used HTTPS.
    pub is_https: bool,
    /// The value of [`FORWARDED_FOR`].
    pub forwarded_for: String,
}

/// Some load balancers add the client's port.
fn parse_address(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry.trim_ascii()).ok()?;
    let address: IpAddr = text.parse().or_else(|_| text.parse().map(|it: SocketAddr| it.ip())).ok()?;
    Some(address.to_canonical())
}

impl ClientOrigin {
    /// The peer of a connection.
    #[must_use]
    pub fn of_peer(peer: IpAddr, is_https: bool) -> Self {
        let address = peer.to_canonical();
        ClientOrigin { address, is_https, forwarded_for: address.to_string() }
    }

    /// The client for which this peer forwards a request; `None` if the peer is no trusted proxy.
    ///
    /// The client is the last address in `X-Forwarded-For` that is not trusted. It may have forged those before its own, so
    /// they are dropped.
    pub fn forwarded_client(
        &self,
        request: &impl RouteRequest,
        trusts: impl Fn(IpAddr) -> bool,
    ) -> Option<Self> {
        let mut client = trusts(self.address).then(|| self.clone())?;
        let list = request.header(FORWARDED_FOR).unwrap_or_default();
        for address in list.rsplit(|byte| *byte == b',').take(MAX_HOPS).map_while(parse_address) {
            client.address = address;
            client.forwarded_for = format!("{address}, {}", client.forwarded_for);
            if !trusts(address) {
                break;
            }
        }
        if let Some(schemes) = request.header(FORWARDED_PROTO) {
            let last = schemes.rsplit(|byte| *byte == b',').next().unwrap_or_default();
            client.is_https =
                [&b"https"[..], b"wss"].iter().any(|secure| last.trim_ascii().eq_ignore_ascii_case(secure));
        }
        Some(client)
    }

    /// What the client connected to. If a trusted `peer` changed the scheme, the listener's port is not the client's either.
    #[must_use]
    pub fn dialled(&self, peer: &Self, listener_port: u16) -> DialledOrigin {
        let port = match (self.is_https, peer.is_https) {
            (true, false) => 443,
            (false, true) => 80,
            _ => listener_port,
        };
        DialledOrigin { scheme: self.scheme(), port }
    }

    /// The value of [`REAL_IP`].
    #[must_use]
    pub fn real_ip(&self) -> &str {
        self.forwarded_for.split(',').next().unwrap_or_default()
    }

    /// The value of [`FORWARDED_PROTO`].
    #[must_use]
    pub fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_route::matches::DescribedRequest;

    fn client(peer: &str, forwarded_for: &str) -> Option<ClientOrigin> {
        let headers =
            vec![(FORWARDED_FOR.into(), forwarded_for.into()), (FORWARDED_PROTO.into(), "https".into())];
        let request = DescribedRequest { method: "GET".into(), target: "/".into(), headers };
        ClientOrigin::of_peer(peer.parse().unwrap(), false)
            .forwarded_client(&request, |address| address.to_string().starts_with("10."))
    }

    #[test]
    fn the_client_is_the_last_untrusted_address() {
        assert_eq!(client("192.0.2.1", "10.0.0.2"), None);
        for (sent, expected) in [
            ("10.0.0.9, 192.0.2.7:4711,10.0.0.2", "192.0.2.7, 10.0.0.2, 10.0.0.1"),
            ("[2001:db8::1]:80", "2001:db8::1, 10.0.0.1"),
            ("192.0.2.7, unknown", "10.0.0.1"),
        ] {
            let client = client("::ffff:10.0.0.1", sent).unwrap();
            assert_eq!((client.forwarded_for.as_str(), client.scheme()), (expected, "https"));
            assert!(expected.starts_with(&client.address.to_string()), "{sent}");
        }
    }
}
