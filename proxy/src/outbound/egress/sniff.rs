//! Finds the name of the host in a client's first bytes: the TLS server name, or the `Host` of the first request.

use super::claim::Claim;
use crate::tls::client_hello::{self, HelloError, MAX_HELLO_SIZE};
use sealane_http::{ClientProtocol, Limits, first_origin_name, read_protocol};
use sealane_route::egress::{ClaimSource, HostName};
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::sleep;

/// A socket with unread bytes stays readable, so only a timer can wait for more.
const PEEK_INTERVAL: Duration = Duration::from_millis(10);

/// What was read from a client, and must still be forwarded.
pub(super) struct FirstBytes {
    pub(super) protocol: ClientProtocol,
    pub(super) bytes: Vec<u8>,
    pub(super) claim: Claim,
}

/// What the bytes of a forwarded connection say about its host.
#[derive(Default)]
pub(super) struct Sniffer {
    claim: OnceLock<Claim>,
    /// Whether the client's first bytes were the HTTP/2 preface. It is unset until the client has sent any.
    is_http2: OnceLock<bool>,
    is_opaque: AtomicBool,
    became_opaque: Notify,
}

/// Reads until the protocol is known, and for TLS until the end of the ClientHello.
pub(super) async fn read(client: &mut TcpStream) -> io::Result<FirstBytes> {
    let (protocol, mut bytes) = read_protocol(client).await?;
    loop {
        if let Poll::Ready(claim) = tls_claim(&bytes) {
            let claim = claim.unwrap_or(Claim { name: None, source: ClaimSource::Tls });
            return Ok(FirstBytes { protocol, bytes, claim });
        }
        let room = MAX_HELLO_SIZE.saturating_sub(bytes.len()) as u64;
        if (&mut *client).take(room).read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Waits for the name in a client's first bytes, and leaves them unread. The caller sets the timeout.
pub(super) async fn peek_name(client: &TcpStream, limits: &Limits) -> Option<HostName> {
    let mut buffer = vec![0; MAX_HELLO_SIZE];
    loop {
        let length = client.peek(&mut buffer).await.ok().filter(|length| *length > 0)?;
        if let Poll::Ready(claim) = first_claim(&buffer[..length], limits) {
            return claim.name;
        }
        sleep(PEEK_INTERVAL).await;
    }
}

impl Sniffer {
    /// The client's claim, once its bytes have shown one or none.
    pub(super) fn claim(&self) -> Option<&Claim> {
        self.claim.get()
    }

    /// See [`ClaimSource::Opaque`].
    pub(super) fn is_opaque(&self) -> bool {
        self.is_opaque.load(Ordering::Relaxed)
    }

    pub(super) async fn wait_opaque(&self) {
        self.became_opaque.notified().await;
    }

    /// Looks at the client's bytes until it has the claim. It copies them only if the first read is not enough.
    pub(super) fn client_observer(&self, limits: &Limits) -> impl FnMut(&[u8]) + Send {
        let mut incomplete = Some(Vec::new());
        move |chunk: &[u8]| {
            let Some(mut earlier) = incomplete.take() else { return };
            self.is_http2.get_or_init(|| chunk.starts_with(b"PRI "));
            let bytes = if earlier.is_empty() {
                chunk
            } else {
                earlier.extend_from_slice(chunk);
                &earlier[..]
            };
            match first_claim(bytes, limits) {
                Poll::Ready(claim) => drop(self.claim.set(claim)),
                Poll::Pending => incomplete = Some(bytes.to_vec()),
            }
        }
    }

    /// Looks at the server's first bytes.
    pub(super) fn server_observer(&self) -> impl FnMut(&[u8]) + Send {
        let mut is_first = true;
        move |chunk: &[u8]| {
            if !std::mem::take(&mut is_first) {
                return;
            }
            let is_opaque = self.is_http2.get().is_none_or(|is_http2| {
                let expects_http1 =
                    !is_http2 && self.claim().is_some_and(|it| it.source == ClaimSource::Http);
                expects_http1 && b"HTTP/1.".iter().zip(chunk).any(|(expected, byte)| expected != byte)
            });
            if is_opaque {
                self.is_opaque.store(true, Ordering::Relaxed);
                self.became_opaque.notify_one();
            }
        }
    }
}

fn first_claim(bytes: &[u8], limits: &Limits) -> Poll<Claim> {
    let claim = match tls_claim(bytes) {
        Poll::Ready(Ok(claim)) => Poll::Ready(claim),
        Poll::Ready(Err(_)) => {
            first_origin_name(bytes, limits).map(|name| Claim { name, source: ClaimSource::Http })
        }
        Poll::Pending => Poll::Pending,
    };
    if claim.is_pending() && bytes.len() >= MAX_HELLO_SIZE {
        return Poll::Ready(Claim { name: None, source: ClaimSource::Opaque });
    }
    claim
}

fn tls_claim(bytes: &[u8]) -> Poll<Result<Claim, HelloError>> {
    let Some(hello) = client_hello::parse(bytes)? else { return Poll::Pending };
    let source = if hello.has_ech { ClaimSource::TlsWithEch } else { ClaimSource::Tls };
    Poll::Ready(Ok(Claim { name: hello.server_name.as_deref().and_then(HostName::parse), source }))
}
