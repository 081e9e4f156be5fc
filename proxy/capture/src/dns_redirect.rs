//! The capture port for each nameserver of a pod. The capture rules and the proxy both derive it from `resolv.conf`.

use sealane_core::net::ports::{INBOUND_CAPTURE_PORT, OUTBOUND_CAPTURE_PORT, SIDECAR_INBOUND_PORT};
use sealane_core::net::resolv_conf::{MAX_NAMESERVERS, ResolvConf};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The UDP port for the queries to each nameserver. These numbers are already reserved for the proxy.
const DNS_CAPTURE_PORTS: [u16; MAX_NAMESERVERS] =
    [OUTBOUND_CAPTURE_PORT, INBOUND_CAPTURE_PORT, SIDECAR_INBOUND_PORT];

/// The capture of the queries to one nameserver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DnsRedirect {
    /// Where the application sends them.
    pub nameserver: SocketAddr,
    /// Where the proxy receives them.
    pub listener: SocketAddr,
}

impl DnsRedirect {
    /// One redirect for each nameserver, because a redirected datagram does not tell its original destination.
    pub fn all(conf: &ResolvConf) -> Vec<Self> {
        let pairs = conf.nameservers.iter().zip(DNS_CAPTURE_PORTS);
        pairs
            .map(|(&nameserver, port)| DnsRedirect {
                nameserver,
                listener: (loopback(nameserver), port).into(),
            })
            .collect()
    }
}

fn loopback(family: SocketAddr) -> IpAddr {
    if family.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_three_valid_nameservers_are_redirected() {
        let text = "#nameserver 192.0.2.9\nnameserver x\nnameserver 192.0.2.1;a\nnameserver 2001:db8::1\r\n\
                    nameserver 192.0.2.2:54\nnameserver 192.0.2.3";
        let redirects = DnsRedirect::all(&ResolvConf::parse(text));
        assert_eq!(
            redirects.iter().map(|it| format!("{} {}", it.nameserver, it.listener)).collect::<Vec<_>>(),
            ["192.0.2.1:53 127.0.0.1:15001", "[2001:db8::1]:53 [::1]:15006", "192.0.2.2:54 127.0.0.1:15008"]
        );
    }
}
