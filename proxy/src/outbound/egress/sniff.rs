//! Finds the name of the host in a client's first bytes: the TLS server name, or the `Host` of the first request.

use crate::tls::client_hello::{self, HelloError, MAX_HELLO_SIZE};
use sealane_core::diagnostics::outside::OutsideProtocol;
use sealane_http::{ClientProtocol, Limits, first_origin_name, read_protocol};
use sealane_route::egress::HostName;
use std::io;
use std::sync::OnceLock;
use std::task::Poll;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

/// What was read from a client, and must still be forwarded.
pub(super) struct FirstBytes {
    pub(super) protocol: ClientProtocol,
    pub(super) bytes: Vec<u8>,
    pub(super) server_name: Option<HostName>,
}

/// What the bytes of a forwarded connection say about its host.
pub(super) struct SniffedName {
    pub(super) name: Option<HostName>,
    pub(super) protocol: OutsideProtocol,
}

/// Reads until the protocol is known, and for TLS until the end of the ClientHello.
pub(super) async fn read(client: &mut TcpStream) -> io::Result<FirstBytes> {
    let (protocol, mut bytes) = read_protocol(client).await?;
    loop {
        if let Poll::Ready(name) = server_name(&bytes) {
            return Ok(FirstBytes { protocol, bytes, server_name: name.unwrap_or_default() });
        }
        let room = MAX_HELLO_SIZE.saturating_sub(bytes.len()) as u64;
        if (&mut *client).take(room).read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Looks at bytes as they pass, until it has set `found`. It copies them only if the first read is not enough.
pub(super) fn observer(limits: &Limits, found: &OnceLock<SniffedName>) -> impl FnMut(&[u8]) + Send {
    let mut incomplete = Some(Vec::new());
    move |chunk: &[u8]| {
        let Some(mut earlier) = incomplete.take() else { return };
        let bytes = if earlier.is_empty() {
            chunk
        } else {
            earlier.extend_from_slice(chunk);
            &earlier[..]
        };
        let (name, protocol) = match server_name(bytes) {
            Poll::Ready(Err(_)) => (first_origin_name(bytes, limits), OutsideProtocol::Http),
            name => (name.map(Result::unwrap_or_default), OutsideProtocol::Tls),
        };
        match name {
            Poll::Ready(name) => drop(found.set(SniffedName { name, protocol })),
            Poll::Pending if bytes.len() < MAX_HELLO_SIZE => incomplete = Some(bytes.to_vec()),
            Poll::Pending => drop(found.set(SniffedName { name: None, protocol })),
        }
    }
}

fn server_name(bytes: &[u8]) -> Poll<Result<Option<HostName>, HelloError>> {
    let Some(hello) = client_hello::parse(bytes)? else { return Poll::Pending };
    Poll::Ready(Ok(hello.server_name.as_deref().and_then(HostName::parse)))
}
