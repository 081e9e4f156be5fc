//! Direct TCP connections. `egress` adds name resolution and forward proxies.

use std::io;
use std::net::SocketAddr;
use tokio::net::{TcpSocket, TcpStream};

/// Connects to an address. `mark` sets the socket's `SO_MARK`. The caller sets the timeout.
pub(crate) async fn connect(address: SocketAddr, mark: Option<u32>) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(mark) = mark {
        socket2::SockRef::from(&socket).set_mark(mark)?;
    }
    // Otherwise Nagle's algorithm delays the first request after a handshake by 40 ms.
    socket.set_nodelay(true)?;
    socket.connect(address).await
}
