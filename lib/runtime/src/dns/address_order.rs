//! Orders the addresses of a name by rules 1, 2, 5, 6 and 8 of RFC 3484, with glibc's default policy. Equal addresses keep the
//! nameserver's order.

use super::transport::udp_socket;
use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};

/// The label of an address in the policy table.
#[derive(PartialEq, Eq)]
enum PolicyLabel {
    Loopback,
    Global,
    UniqueLocal,
    SiteLocal,
    Teredo,
    SixToFour,
    V4,
}

impl PolicyLabel {
    fn of(address: IpAddr) -> Self {
        let IpAddr::V6(address) = address else { return Self::V4 };
        match address.segments() {
            _ if address.is_loopback() => Self::Loopback,
            [0xfc00..=0xfdff, ..] => Self::UniqueLocal,
            [0xfec0..=0xfeff, ..] => Self::SiteLocal,
            [0x2001, 0, ..] => Self::Teredo,
            [0x2002, ..] => Self::SixToFour,
            _ => Self::Global,
        }
    }

    fn precedence(&self) -> u8 {
        match self {
            Self::Loopback => 50,
            Self::Global | Self::UniqueLocal | Self::SiteLocal | Self::Teredo => 40,
            Self::SixToFour => 30,
            Self::V4 => 10,
        }
    }
}

/// Puts the preferred address first, and those without a route last.
pub(super) fn sort(addresses: &mut [IpAddr], source_of: impl Fn(IpAddr) -> Option<IpAddr>) {
    addresses.sort_by_cached_key(|&address| {
        let (label, is_local) = (PolicyLabel::of(address), has_link_scope(address));
        let source_match = source_of(address)
            .map(|source| (has_link_scope(source) == is_local, PolicyLabel::of(source) == label));
        Reverse((source_match, label.precedence(), is_local))
    });
}

/// The source address of the route to a destination. It sends no packet.
pub(super) fn source_address(destination: IpAddr) -> Option<IpAddr> {
    let destination = SocketAddr::new(destination, 0);
    let socket = udp_socket(destination).ok()?;
    socket.connect(&destination.into()).ok()?;
    Some(socket.local_addr().ok()?.as_socket()?.ip())
}

fn has_link_scope(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_loopback() || v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unicast_link_local(),
    }
}
