//! Finds the local source address of the route to a destination. It asks the kernel, and sends nothing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// The source address for packets to `to`; `None` if there is no route.
pub(crate) fn source(to: SocketAddr) -> Option<IpAddr> {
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
    fn the_way_to_oneself_begins_there_and_some_addresses_have_none() {
        assert_eq!(source("127.0.0.1:1".parse().unwrap()), Some(Ipv4Addr::LOCALHOST.into()));
        // A link-local address without an interface has no route.
        assert_eq!(source("[fe80::1]:1".parse().unwrap()), None);
    }
}
