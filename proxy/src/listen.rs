//! Accept loops. A failure of one connection never stops the loop.

pub(crate) mod app_health;
pub(crate) mod conn_limit;
pub(crate) mod original_dst;
pub(crate) mod plaintext_upstream;
pub(crate) mod port_listeners;
pub(crate) mod proxy_protocol;

use crate::context::ProxyContext;
use crate::io::linger::reset_on_drop;
use crate::io::{source_addr, tcp_stream};
use crate::telemetry::limits::record_accept_error;
use crate::telemetry::reject_reason::RejectReason;
use sealane_runtime::acceptor::accept_backoff;
use sealane_runtime::error_text::describe_io_error;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::pin;
use tokio::net::{TcpListener, TcpStream};

/// Whether a connection to an import comes from a local application. Others are reset, since they would call under this
/// proxy's identity.
pub(crate) fn accept_if_local(context: &ProxyContext, stream: &TcpStream, from: SocketAddr) -> bool {
    let is_local_client = stream.local_addr().is_ok_and(|to| is_local(from, to));
    if !is_local_client {
        tracing::debug!(%from, "rejected a connection from another host: only local applications may call imports");
        context.metrics.rejected(RejectReason::RemoteClient);
        reset_on_drop(stream);
    }
    is_local_client
}

/// Whether a connection to one of our addresses started in this network namespace. It did if its source address is one of
/// ours: the kernel picks that address as the source of the route to itself or, for a secondary address of an interface,
/// lets us bind it.
fn is_local(from: SocketAddr, to: SocketAddr) -> bool {
    // A listener on `[::]` also gets IPv4 connections, with mapped addresses.
    let ip = from.ip().to_canonical();
    // Keep an IPv6 address as it is, so that a link-local one keeps its scope ID.
    let from = if ip.is_ipv4() { SocketAddr::new(ip, from.port()) } else { from };
    let binds = |mut address: SocketAddr| {
        address.set_port(0);
        UdpSocket::bind(address).is_ok()
    };
    // These addresses are reserved for documentation, so no host has them. If they can be bound, any address can
    // (`ip_nonlocal_bind`), and a successful bind does not prove that an address is local.
    let unassigned: IpAddr = match ip {
        IpAddr::V4(_) => Ipv4Addr::new(192, 0, 2, 1).into(),
        IpAddr::V6(_) => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
    };
    ip.is_loopback()
        || ip == to.ip().to_canonical()
        || source_addr::source_address(from) == Some(ip)
        || binds(from) && !binds(SocketAddr::new(unassigned, 0))
}

/// Accepts connections until `end` completes, then closes the port.
pub(crate) async fn accept(
    listener: TcpListener,
    end: impl Future<Output = ()>,
    serve: impl Fn(TcpStream, SocketAddr),
) {
    // If this fails, each connection sets its own socket options.
    let _ = tcp_stream::set_socket_options(&listener);
    let mut end = pin!(end);
    let mut backoff = accept_backoff();
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut end => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, from)) => {
                backoff.reset();
                if tcp_stream::ensure_socket_options(&stream).is_ok() {
                    serve(stream, from);
                }
            }
            // The peer disconnected before the accept.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                let error = describe_io_error(&error);
                tracing::warn!(error, "cannot accept a connection");
                record_accept_error(error);
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn socket_options_apply_to_connections_before_and_after_first_accept() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let _early = TcpStream::connect(address).await.unwrap();
        let (give, mut accepted) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(accept(listener, std::future::pending(), move |stream, _| give.send(stream).unwrap()));
        let early = accepted.recv().await.unwrap();
        let _late = TcpStream::connect(address).await.unwrap();
        for stream in [early, accepted.recv().await.unwrap()] {
            let socket = socket2::SockRef::from(&stream);
            assert!(stream.nodelay().unwrap() && socket.keepalive().unwrap());
            assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(60));
            assert_eq!(socket.tcp_keepalive_retries().unwrap(), 4);
        }
    }

    #[test]
    fn connection_is_local_if_its_source_address_is_ours() {
        let to: SocketAddr = "127.0.0.1:15001".parse().unwrap();
        for (from, expected) in [
            ("127.0.0.1:1", true),
            ("127.21.0.10:1", true),
            ("[::1]:1", true),
            ("[::ffff:127.0.0.1]:1", true),
            // A documentation address, assigned to no host.
            ("198.51.100.7:1", false),
            ("[::ffff:198.51.100.7]:1", false),
            ("[2001:db8::7]:1", false),
        ] {
            assert_eq!(is_local(from.parse().unwrap(), to), expected, "{from}");
        }
        // A connection whose source address equals its destination address is local.
        let own: SocketAddr = "198.51.100.7:15001".parse().unwrap();
        assert!(is_local("198.51.100.7:1".parse().unwrap(), own));
    }
}
