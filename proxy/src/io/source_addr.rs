//! Finds the local source address of the route to a destination. It asks the kernel, and sends nothing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// The source address for packets to `to`; `None` if there is no route.
pub(crate) fn source_address(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match to {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    // On a UDP socket, `connect` only selects the route.
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_address_is_its_own_source_and_some_have_no_route() {
        assert_eq!(source_address("127.0.0.1:1".parse().unwrap()), Some(Ipv4Addr::LOCALHOST.into()));
        // A link-local address without an interface has no route.
        assert_eq!(source_address("[fe80::1]:1".parse().unwrap()), None);
    }
}
