//! By which of its own addresses this machine reaches another one. The kernel is asked, and nothing is sent.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// The address that what is sent there would come from; `None` where no way leads there.
pub(crate) fn source(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match to {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    // For a datagram socket that is only a choice.
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_way_to_oneself_begins_there_and_some_addresses_have_none() {
        assert_eq!(source("127.0.0.1:1".parse().unwrap()), Some(Ipv4Addr::LOCALHOST.into()));
        // It does not say by which interface.
        assert_eq!(source("[fe80::1]:1".parse().unwrap()), None);
    }
}
