//! Which addresses the agent may dial for keys. Tenants write the URLs, so this guards against server-side request forgery (SSRF). Pure.

use sealane_agent_model::token_keys::RequestError;
use sealane_core::net::cidr::Cidr;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The addresses of a host that may be dialled. Fails if there is none.
pub(super) fn allowed_addresses(
    resolved: &[SocketAddr],
    ranges: &[Cidr],
) -> Result<Vec<SocketAddr>, RequestError> {
    let allowed: Vec<_> =
        resolved.iter().copied().filter(|address| is_allowed(address.ip(), ranges)).collect();
    if allowed.is_empty() {
        check_all(resolved, ranges)?;
        return Err(RequestError::Dns);
    }
    Ok(allowed)
}

/// Fails if any address may not be dialled. The error names the lowest, so that it does not change with the order of DNS answers.
pub(super) fn check_all(resolved: &[SocketAddr], ranges: &[Cidr]) -> Result<(), RequestError> {
    let refused = resolved.iter().map(SocketAddr::ip).filter(|address| !is_allowed(*address, ranges)).min();
    refused.map_or(Ok(()), |address| Err(RequestError::AddressNotAllowed(address)))
}

fn is_allowed(address: IpAddr, ranges: &[Cidr]) -> bool {
    let destination = match address {
        IpAddr::V6(v6) => embedded_ipv4(v6).map_or(address, IpAddr::V4),
        IpAddr::V4(_) => address,
    };
    is_public(destination) || ranges.iter().any(|range| range.contains(destination))
}

/// The IPv4 address that an IPv4-mapped, NAT64 or 6to4 address leads to.
fn embedded_ipv4(address: Ipv6Addr) -> Option<Ipv4Addr> {
    match address.segments() {
        [0, 0, 0, 0, 0, 0xffff, high, low]
        | [0x64, 0xff9b, 0, 0, 0, 0, high, low]
        | [0x2002, high, low, ..] => Some(Ipv4Addr::from((u32::from(high) << 16) | u32::from(low))),
        _ => None,
    }
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => match v4.octets() {
            // Unspecified, multicast, reserved and broadcast.
            [0 | 224.., ..] => false,
            // Carrier-grade NAT, protocol assignments and benchmarking.
            [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18 | 19, ..] => false,
            // Azure's host agent.
            [168, 63, 129, 16] => false,
            _ => !(v4.is_private() || v4.is_loopback() || v4.is_link_local() || v4.is_documentation()),
        },
        IpAddr::V6(v6) => match v6.segments() {
            // Protocol assignments such as Teredo, and documentation.
            [0x2001, 0..=0x1ff | 0xdb8, ..] | [0x3fff, 0..=0xfff, ..] => false,
            // Global unicast.
            [first, ..] => (0x2000..=0x3fff).contains(&first),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_allowed(addresses: &str, ranges: &[&str], expected: bool) {
        let ranges: Vec<Cidr> = ranges.iter().map(|range| range.parse().unwrap()).collect();
        for address in addresses.split_whitespace() {
            assert_eq!(is_allowed(address.parse().unwrap(), &ranges), expected, "{address}");
        }
    }

    #[test]
    fn only_public_addresses_are_allowed_by_default() {
        let internal = "0.0.0.0 0.1.2.3 10.0.0.1 100.64.0.0 100.127.255.255 127.8.0.1 169.254.169.254 168.63.129.16 172.16.0.1
            172.31.255.255 192.0.0.192 192.0.2.1 192.168.1.1 198.19.0.1 224.0.0.1 240.0.0.1 255.255.255.255
            :: ::1 fd00::1 fe80::1 fec0::1 ff02::1 2001::1 2001:db8::1 ::10.0.0.1 ::ffff:127.0.0.1 ::ffff:0:10.0.0.1
            64:ff9b::169.254.0.1 64:ff9b:1::1 2002:a00:1::1";
        assert_allowed(internal, &[], false);
        let public =
            "11.0.0.1 100.63.255.255 100.128.0.0 172.32.0.1 2600::1 ::ffff:11.0.0.1 64:ff9b::11.0.0.1";
        assert_allowed(public, &[], true);
    }

    #[test]
    fn listed_range_allows_its_addresses_in_every_form() {
        assert_allowed(
            "10.1.0.1 ::ffff:10.1.0.1 64:ff9b::10.1.0.1 fd00::1",
            &["10.1.0.0/16", "fd00::/8"],
            true,
        );
        assert_allowed("10.2.0.1 ::ffff:127.0.0.1 64:ff9b::10.2.0.1", &["10.1.0.0/16", "::/0"], false);
    }

    #[test]
    fn public_address_of_a_host_does_not_allow_its_private_one() {
        let [public, private] =
            ["11.0.0.1:443", "10.0.0.1:443"].map(|text| text.parse::<SocketAddr>().unwrap());
        assert_eq!(allowed_addresses(&[private, public], &[]), Ok(vec![public]));
        assert_eq!(check_all(&[public, private], &[]), Err(RequestError::AddressNotAllowed(private.ip())));
    }
}
