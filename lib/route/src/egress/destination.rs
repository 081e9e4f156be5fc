//! What is known about the destination of a connection or a request.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

/// A DNS name in lower case, without a final dot. It is never an IP address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostName(Box<str>);

impl HostName {
    /// Parses a name in any case, with or without a final dot.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.strip_suffix('.').unwrap_or(text);
        let is_label = |label: &str| {
            (1..=63).contains(&label.len())
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
        };
        let is_address = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        (text.len() <= 253 && !is_address && text.split('.').all(is_label))
            .then(|| HostName(text.to_ascii_lowercase().into()))
    }

    /// The name in the value of a `Host` header, which may have a port.
    #[must_use]
    pub fn of_authority(authority: &str) -> Option<Self> {
        let (host, port) = authority.split_once(':').unwrap_or((authority, ""));
        Self::parse(host).filter(|_| port.bytes().all(|byte| byte.is_ascii_digit()))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A destination outside the cluster.
#[derive(Debug, Clone, Copy)]
pub struct EgressDestination<'a> {
    /// The address. A prediction may not know it.
    pub address: Option<IpAddr>,
    /// The dialled port.
    pub port: u16,
    /// The TLS server name or the `Host`. The client can forge it.
    pub claimed_name: Option<&'a HostName>,
    /// The names that DNS has resolved to `address`.
    pub dns_names: &'a [HostName],
}

/// How the name of a destination is tied to its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostBinding<'a> {
    /// The client claims this name, and DNS has resolved it to the address.
    Claimed(&'a HostName),
    /// The client claims this name, but DNS is not known to resolve it to the address.
    Unverified(&'a HostName),
    /// The client claims no name, and DNS has resolved this one to the address.
    Resolved(&'a HostName),
    /// No name is known.
    Address,
}

impl<'a> EgressDestination<'a> {
    /// An address that has no name.
    #[must_use]
    pub fn unnamed(to: SocketAddr) -> Self {
        EgressDestination { address: Some(to.ip()), port: to.port(), claimed_name: None, dns_names: &[] }
    }

    /// Ties a name to the address.
    #[must_use]
    pub fn binding(&self) -> HostBinding<'a> {
        match self.claimed_name {
            Some(name) if self.dns_names.contains(name) => HostBinding::Claimed(name),
            Some(name) => HostBinding::Unverified(name),
            None => self.dns_names.first().map_or(HostBinding::Address, HostBinding::Resolved),
        }
    }
}

/// Whether an address leads to the host itself or to its link, where clouds have their metadata services. No name allows such an address.
#[must_use]
pub fn is_host_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.is_loopback() || v4.is_link_local() || v4.octets()[0] == 0,
        // The services of an AWS instance are at unique local addresses in fd00:ec2::/32.
        IpAddr::V6(v6) => {
            v6.is_loopback()
                || v6.is_unspecified()
                || v6.is_unicast_link_local()
                || v6.segments().starts_with(&[0xfd00, 0xec2])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authority_gives_a_normalized_name_or_none() {
        for text in ["api.example", "API.Example.", "api.example.:8080"] {
            assert_eq!(HostName::of_authority(text).unwrap().as_str(), "api.example");
        }
        for text in
            ["", ".", "a..b", "192.0.2.1:80", "[::1]:80", "*.example", "api.example:1@evil.example", "a b"]
        {
            assert_eq!(HostName::of_authority(text), None, "{text}");
        }
    }

    #[test]
    fn every_spelling_of_a_local_address_is_local() {
        let is_local = |text: &str| is_host_local(text.parse().unwrap());
        assert!(
            ["127.9.0.1", "0.0.0.0", "::", "::1", "::ffff:169.254.0.1", "fe80::1"].into_iter().all(is_local)
        );
        assert!(!["192.0.2.1", "10.0.0.1", "fd00::1"].into_iter().any(is_local));
    }
}
