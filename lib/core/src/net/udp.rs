//! The destinations to which a pod with an enforced EgressPolicy may send UDP. The agent computes them, and nftables enforces them.

use super::cidr::Cidr;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::LazyLock;

const HTTP3_PORT: u16 = 443;
/// The ranges from which clusters take the addresses of pods and nodes.
const PRIVATE_RANGES: [&str; 6] =
    ["10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "240.0.0.0/4", "fc00::/7"];
const MULTICAST_RANGES: [&str; 3] = ["224.0.0.0/4", "255.255.255.255/32", "ff00::/8"];

/// Whether an address is in a range from which clusters take the addresses of pods and nodes.
#[must_use]
pub fn is_private(address: IpAddr) -> bool {
    static RANGES: LazyLock<[Cidr; PRIVATE_RANGES.len()]> =
        LazyLock::new(|| PRIVATE_RANGES.map(|range| range.parse().expect("the constants are valid")));
    RANGES.iter().any(|range| range.contains(address))
}

/// A range of ports at a range of addresses. It is written as `192.0.2.0/24:8000-8999`, or `192.0.2.0/24:123` for one port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct UdpDestination {
    /// The addresses.
    pub range: Cidr,
    /// The lowest port.
    pub first_port: u16,
    /// The highest port.
    pub last_port: u16,
}

impl UdpDestination {
    /// All ports of these addresses.
    #[must_use]
    pub fn all_ports(range: Cidr) -> Self {
        UdpDestination { range, first_port: 0, last_port: u16::MAX }
    }

    /// The private addresses, except at the port of HTTP/3.
    pub fn private() -> impl Iterator<Item = Self> {
        Self::without_http3(&PRIVATE_RANGES)
    }

    /// The multicast and broadcast addresses, except at the port of HTTP/3. No policy restricts them.
    pub fn multicast() -> impl Iterator<Item = Self> {
        Self::without_http3(&MULTICAST_RANGES)
    }

    fn without_http3(ranges: &'static [&str]) -> impl Iterator<Item = Self> {
        let all = ranges.iter().map(|range| Self::all_ports(range.parse().expect("the constants are valid")));
        all.flat_map(|all| {
            [Self { last_port: HTTP3_PORT - 1, ..all }, Self { first_port: HTTP3_PORT + 1, ..all }]
        })
    }

    /// Whether it has this address and port.
    #[must_use]
    pub fn contains(&self, to: SocketAddr) -> bool {
        self.range.contains(to.ip()) && (self.first_port..=self.last_port).contains(&to.port())
    }

    /// What both have; `None` if that is nothing.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        let (first_port, last_port) =
            (self.first_port.max(other.first_port), self.last_port.min(other.last_port));
        let range = std::cmp::max_by_key(self.range, other.range, Cidr::bits);
        (self.range.overlaps(&other.range) && first_port <= last_port).then_some(Self {
            range,
            first_port,
            last_port,
        })
    }
}

impl fmt::Display for UdpDestination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.range, self.first_port)?;
        if self.first_port == self.last_port { Ok(()) } else { write!(f, "-{}", self.last_port) }
    }
}

/// The error for a text that is no [`UdpDestination`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an address range with ports, such as 192.0.2.0/24:123 or 192.0.2.0/24:8000-8999")]
pub struct InvalidUdpDestination(String);

impl FromStr for UdpDestination {
    type Err = InvalidUdpDestination;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (range, ports) = text.rsplit_once(':')?;
            let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
            let (first_port, last_port) = (first.parse().ok()?, last.parse().ok()?);
            (first_port <= last_port).then_some(UdpDestination {
                range: range.parse().ok()?,
                first_port,
                last_port,
            })
        };
        parse().ok_or_else(|| InvalidUdpDestination(text.to_owned()))
    }
}

/// What a pod's enforced EgressPolicies say about UDP to the outside. The default is that of policies without UDP rules and `strict`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UdpAllowlist {
    /// The destinations that the rules allow.
    pub destinations: Vec<UdpDestination>,
    /// Whether a private address needs a rule too.
    pub rejects_private: bool,
}

impl UdpAllowlist {
    /// All destinations that a pod in a cluster with these ranges may send to.
    #[must_use]
    pub fn with_exempt(&self, cluster_ranges: &[Cidr]) -> Vec<UdpDestination> {
        let cluster = cluster_ranges.iter().copied().map(UdpDestination::all_ports);
        let private = UdpDestination::private().filter(|_| !self.rejects_private);
        cluster
            .chain(self.destinations.iter().copied())
            .chain(private)
            .chain(UdpDestination::multicast())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_is_a_range_with_ascending_ports() {
        for text in ["192.0.2.0/24:123", "2001:db8::/32:8000-8999", "0.0.0.0/0:0-65535"] {
            assert_eq!(text.parse::<UdpDestination>().unwrap().to_string(), text);
        }
        for text in
            ["", "192.0.2.0/24", "192.0.2.1:123", "2001:db8::/32", "192.0.2.0/24:9-8", "192.0.2.0/24:1-65536"]
        {
            assert_eq!(text.parse::<UdpDestination>(), Err(InvalidUdpDestination(text.to_owned())));
        }
    }
}
