//! Finds out whether a connection comes from a process on the node's own network, as a kubelet's probe does.
//!
//! The source address cannot tell: a masqueraded call to a node port has the node's address too, but no socket there.

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

// From `linux/sock_diag.h`, `linux/inet_diag.h` and `linux/netlink.h`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const REQUEST_LEN: u32 = 72;
const IPPROTO_TCP: u8 = 6;
const TCP_LISTEN: u8 = 10;
/// The offsets of the message type and of the socket's state in a reply.
const TYPE_OFFSET: usize = 4;
const STATE_OFFSET: usize = 17;

/// The TCP sockets of one network namespace.
#[derive(Debug)]
pub(crate) struct NodeSockets(OwnedFd);

impl NodeSockets {
    /// Opens those of the calling thread's namespace.
    pub(crate) fn open() -> io::Result<Self> {
        let protocol = Some(netlink::SOCK_DIAG);
        Ok(NodeSockets(socket_with(
            AddressFamily::NETLINK,
            SocketType::DGRAM,
            SocketFlags::CLOEXEC,
            protocol,
        )?))
    }

    /// Whether a socket is connected from `source` to `destination`. Call it from one thread only.
    pub(crate) fn has_connection(&self, source: SocketAddr, destination: SocketAddr) -> io::Result<bool> {
        send(&self.0, &request(source, destination), SendFlags::empty())?;
        let mut reply = [0; 1024];
        // The kernel has answered when `send` returns.
        recv(&self.0, &mut reply[..], RecvFlags::DONTWAIT)?;
        // Without such a connection, the kernel answers with an error, or with a listener at the source address.
        Ok(reply[TYPE_OFFSET..][..2] == SOCK_DIAG_BY_FAMILY.to_ne_bytes()
            && reply[STATE_OFFSET] != TCP_LISTEN)
    }
}

/// A netlink header and an `inet_diag_req_v2` for exactly one socket.
fn request(source: SocketAddr, destination: SocketAddr) -> Vec<u8> {
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(address) => [&address.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let family = if source.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let (sequence_and_sender, all_states, any_interface, any_cookie) = ([0; 8], [0xff; 4], [0; 4], [0xff; 8]);
    [
        &REQUEST_LEN.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_sender,
        &[family.as_raw() as u8, IPPROTO_TCP, 0, 0],
        &all_states,
        &source.port().to_be_bytes(),
        &destination.port().to_be_bytes(),
        &octets(source),
        &octets(destination),
        &any_interface,
        &any_cookie,
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn only_a_connected_socket_is_found() {
        let (sockets, listener) = (NodeSockets::open().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let (client, stranger) = (stream.local_addr().unwrap(), "127.0.0.9:9".parse().unwrap());
        let pairs = [(client, server), (stranger, server), (client, stranger), (server, stranger)];
        assert_eq!(
            pairs.map(|(from, to)| sockets.has_connection(from, to).unwrap()),
            [true, false, false, false]
        );
    }
}
