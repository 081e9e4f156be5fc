//! Direct TCP connections. `egress` adds name resolution and forward proxies.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use tokio::net::{TcpSocket, TcpStream};

/// Connects to an address. `mark` sets the socket's `SO_MARK`. The caller sets the timeout.
pub(crate) async fn connect(address: SocketAddr, mark: Option<u32>) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    set_mark(&socket, mark)?;
    // Otherwise Nagle's algorithm delays the first request after a handshake by 40 ms.
    socket.set_nodelay(true)?;
    socket.connect(address).await
}

/// Sets the `SO_MARK` of a socket, if there is a mark. Only proxies use marks, and only Linux has them.
pub(crate) fn set_mark(socket: &impl AsFd, mark: Option<u32>) -> io::Result<()> {
    match (socket2::SockRef::from(socket), mark) {
        (_, None) => Ok(()),
        #[cfg(target_os = "linux")]
        (socket, Some(mark)) => socket.set_mark(mark),
        #[cfg(not(target_os = "linux"))]
        (_, Some(_)) => Err(io::Error::new(io::ErrorKind::Unsupported, "socket marks need Linux")),
    }
}
