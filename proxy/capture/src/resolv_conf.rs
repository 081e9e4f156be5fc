//! Parses a pod's `resolv.conf`. The capture rules and the proxy both read it, and so agree on the port for each nameserver.

use sealane_core::net::ports::{INBOUND_CAPTURE_PORT, OUTBOUND_CAPTURE_PORT, SIDECAR_INBOUND_PORT};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The usual path of the file.
pub const RESOLV_CONF_PATH: &str = "/etc/resolv.conf";
/// The maximum size of a `resolv.conf` or a hosts file.
pub const MAX_DNS_FILE_BYTES: u64 = 1 << 20;
pub(crate) const DNS_PORT: u16 = 53;
/// The UDP port for the queries to each nameserver. These numbers are already reserved for the proxy. The C library also uses
/// at most three nameservers.
const DNS_CAPTURE_PORTS: [u16; 3] = [OUTBOUND_CAPTURE_PORT, INBOUND_CAPTURE_PORT, SIDECAR_INBOUND_PORT];
/// The limit of Kubernetes.
const MAX_SEARCH_DOMAINS: usize = 32;

/// The settings that decide how a name resolves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvConf {
    /// The nameservers, in the order in which they are tried.
    pub nameservers: Vec<SocketAddr>,
    /// The search domains, in lower case and without a final dot.
    pub search: Vec<String>,
    /// A name with fewer dots is tried in the search domains first.
    pub ndots: usize,
}

/// The capture of the queries to one nameserver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DnsRedirect {
    /// Where the application sends them.
    pub nameserver: SocketAddr,
    /// Where the proxy receives them.
    pub listener: SocketAddr,
}

impl ResolvConf {
    /// Skips what it does not understand, as the C library does. Unlike there, a nameserver may have a port.
    pub fn parse(text: &str) -> Self {
        let mut conf = ResolvConf { ndots: 1, ..ResolvConf::default() };
        for line in text.lines() {
            let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
            match words.next() {
                Some("nameserver") => conf.nameservers.extend(words.next().and_then(parse_nameserver)),
                Some("search" | "domain") => {
                    let domains = words.map(|word| word.trim_end_matches('.').to_ascii_lowercase());
                    conf.search =
                        domains.filter(|domain| !domain.is_empty()).take(MAX_SEARCH_DOMAINS).collect();
                }
                Some("options") => {
                    let ndots = words.rev().find_map(|word| word.strip_prefix("ndots:")?.parse().ok());
                    conf.ndots = ndots.unwrap_or(conf.ndots);
                }
                _ => {}
            }
        }
        conf.nameservers.truncate(DNS_CAPTURE_PORTS.len());
        conf
    }

    /// The absolute names that a lookup of `name` tries, in order.
    pub fn candidates(&self, name: &str) -> Vec<String> {
        let mut all: Vec<_> = self.search.iter().map(|domain| format!("{name}.{domain}.")).collect();
        let at = if name.matches('.').count() >= self.ndots { 0 } else { all.len() };
        all.insert(at, format!("{name}."));
        all
    }

    /// One redirect for each nameserver, because a redirected datagram does not tell its original destination.
    pub fn redirects(&self) -> Vec<DnsRedirect> {
        let pairs = self.nameservers.iter().zip(DNS_CAPTURE_PORTS);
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

fn parse_nameserver(word: &str) -> Option<SocketAddr> {
    word.parse().map(|ip| SocketAddr::new(ip, DNS_PORT)).or_else(|_| word.parse()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_three_valid_nameservers_are_redirected() {
        let text = "#nameserver 192.0.2.9\nnameserver x\nnameserver 192.0.2.1;a\nnameserver 2001:db8::1\r\n\
                    nameserver 192.0.2.2:54\nnameserver 192.0.2.3";
        let redirects = ResolvConf::parse(text).redirects();
        assert_eq!(
            redirects.iter().map(|it| format!("{} {}", it.nameserver, it.listener)).collect::<Vec<_>>(),
            ["192.0.2.1:53 127.0.0.1:15001", "[2001:db8::1]:53 [::1]:15006", "192.0.2.2:54 127.0.0.1:15008"]
        );
    }

    #[test]
    fn ndots_decides_whether_the_search_domains_come_first() {
        let conf = ResolvConf::parse("domain old\nsearch Corp. .\noptions ndots:2 rotate");
        assert_eq!(conf.candidates("a.b"), ["a.b.corp.", "a.b."]);
        assert_eq!(conf.candidates("a.b.c"), ["a.b.c.", "a.b.c.corp."]);
    }
}
