//! Channels to a server of ours.

use crate::acceptor::wall_clock_reaches;
use crate::egress::{self, Egress, Stream, first, without_brackets};
use crate::error_text::system;
use crate::guarded_stream::{Guard, Guarded};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use sealane_trust::tls;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, ReadBuf};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};

/// The most addresses that one channel tries.
pub const MAX_ADDRESSES: usize = 16;
/// How long an address may be dialled before the next one is dialled beside it: one that hangs costs no more than this.
const HEAD_START: Duration = Duration::from_millis(500);
/// Where there is another server to turn to, a silent one is asked so often whether it lives, and has so long to answer.
const ELSEWHERE: Duration = Duration::from_secs(2);

/// A channel that was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChannelError {
    /// There are no addresses or too many.
    #[error("{0} addresses were given; 1 to 16 are allowed")]
    Count(usize),
    /// An address is not HOST:PORT.
    #[error("{0:?} is not an address: write HOST:PORT")]
    BadAddress(String),
}

/// How a channel dials and stays alive. One of several addresses leaves a silent server within 4 s, however patient this is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DialOptions {
    /// How long connecting to one address may take, handshake included.
    pub connect_timeout: Duration,
    /// How often a silent server is asked whether it lives.
    pub keepalive: Duration,
    /// How long it may take to answer.
    pub keepalive_timeout: Duration,
    /// How long a call may take until its response begins; `None` for as long as the caller waits.
    pub timeout: Option<Duration>,
    /// The mark on its sockets, by which a firewall tells them from others (needs CAP_NET_ADMIN).
    pub mark: Option<u32>,
    /// Which addresses are reached through a forward proxy.
    pub egress: Egress,
}

impl Default for DialOptions {
    fn default() -> Self {
        DialOptions {
            connect_timeout: Duration::from_secs(2),
            keepalive: Duration::from_secs(5),
            keepalive_timeout: Duration::from_secs(5),
            timeout: None,
            mark: None,
            egress: Egress::default(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Target {
    pub(super) place: egress::Target,
    pub(super) name: ServerName<'static>,
}

/// A gRPC channel to any one of the addresses (HOST:PORT each, all of servers that the configuration's policy accepts).
///
/// It dials at the first call and again when its connection was lost, beginning with the address that last worked, and
/// takes the first that answers; it does not dial in the background, and callers pace their own retries. A connection ends
/// with its server's certificate.
///
/// # Errors
/// When there are no addresses, too many, or one is malformed.
pub fn channel(
    addresses: &[String],
    tls: Arc<ClientConfig>,
    options: &DialOptions,
) -> Result<Channel, ChannelError> {
    if addresses.is_empty() || addresses.len() > MAX_ADDRESSES {
        return Err(ChannelError::Count(addresses.len()));
    }
    let targets = addresses.iter().map(|a| target(a)).collect::<Result<Vec<_>, _>>()?;
    let patience = if targets.len() > 1 { ELSEWHERE } else { Duration::MAX };
    let keepalive = options.keepalive.min(patience);
    let keepalive_timeout = options.keepalive_timeout.min(patience);
    // Only to be written in requests: the connector below decides where to go, and TLS who is there. tonic would lay
    // its own TLS over an https address where that feature of it is on.
    let mut endpoint = Endpoint::from_static("http://sealane.internal")
        .http2_keep_alive_interval(keepalive)
        .keep_alive_timeout(keepalive_timeout)
        .keep_alive_while_idle(true)
        .http2_max_header_list_size(16 * 1024)
        .initial_stream_window_size(1024 * 1024)
        .initial_connection_window_size(4 * 1024 * 1024);
    if let Some(timeout) = options.timeout {
        endpoint = endpoint.timeout(timeout);
    }
    let dialler = Arc::new(Dialler {
        targets,
        last_good: AtomicUsize::new(0),
        tls: TlsConnector::from(tls),
        connect_timeout: options.connect_timeout,
        silence: keepalive + keepalive_timeout,
        mark: options.mark,
        egress: options.egress.clone(),
    });
    let connector = tower::service_fn(move |_: Uri| {
        let dialler = Arc::clone(&dialler);
        async move { dialler.dial().await.map(TokioIo::new) }
    });
    Ok(endpoint.connect_with_connector_lazy(connector))
}

/// Whether [`channel`] accepts this address.
#[must_use]
pub fn is_address(address: &str) -> bool {
    target(address).is_ok()
}

pub(super) fn target(address: &str) -> Result<Target, ChannelError> {
    let bad = || ChannelError::BadAddress(address.chars().take(80).collect());
    let (host, port) = address.rsplit_once(':').ok_or_else(bad)?;
    let port = port.parse::<u16>().map_err(|_| bad())?;
    let host = without_brackets(host);
    let name = ServerName::try_from(host.to_owned()).map_err(|_| bad())?;
    Ok(Target { place: egress::Target { host: host.to_owned(), port, tls: true }, name })
}

struct Dialler {
    targets: Vec<Target>,
    last_good: AtomicUsize,
    tls: TlsConnector,
    connect_timeout: Duration,
    silence: Duration,
    mark: Option<u32>,
    egress: Egress,
}

impl Dialler {
    /// Dials one address after the other: the next one as soon as one failed, and beside those that are silent.
    async fn dial(self: Arc<Self>) -> io::Result<Expiring> {
        let last_good = self.last_good.load(Ordering::Relaxed);
        let attempts = (0..self.targets.len()).map(|n| {
            let (dialler, at) = (Arc::clone(&self), (last_good + n) % self.targets.len());
            async move { dialler.attempt(&dialler.targets[at]).await.map(|stream| (at, stream)) }
        });
        let (at, stream) = first(attempts, HEAD_START).await.map_err(|failed| unreachable(&failed))?;
        self.last_good.store(at, Ordering::Relaxed);
        Ok(stream)
    }

    /// Dials one address. The error names it.
    async fn attempt(&self, target: &Target) -> io::Result<Expiring> {
        let dialled = tokio::time::timeout(self.connect_timeout, self.dial_one(target)).await;
        let dialled =
            dialled.unwrap_or_else(|_| Err(self.egress.silent(&target.place, self.connect_timeout)));
        dialled.map_err(|error| {
            tracing::debug!(address = %target.place, %error, "cannot connect");
            io::Error::new(error.kind(), format!("{} ({})", target.place, system(&error)))
        })
    }

    async fn dial_one(&self, target: &Target) -> io::Result<Expiring> {
        let (tls, name, silence) = (self.tls.clone(), target.name.clone(), self.silence);
        let handshake = move |stream| Self::handshake(tls.clone(), name.clone(), silence, stream);
        crate::happy_eyeballs::connect(&self.egress, &target.place, self.mark, handshake).await
    }

    async fn handshake(
        tls: TlsConnector,
        name: ServerName<'static>,
        silence: Duration,
        stream: Stream,
    ) -> io::Result<Expiring> {
        crate::acceptor::tune(stream.tcp(), silence)?;
        let mut stream = tls.connect(name, stream).await?;
        // In TLS 1.3 a server refuses our certificate only after our end of the handshake: who sent a request by then would
        // learn no more than that the connection was closed. One that takes it begins to speak at once.
        if stream.fill_buf().await?.is_empty() {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "it closed the connection at once"));
        }
        let end = CertificateEnd::of(&stream);
        Ok(Guarded::new(stream, end))
    }
}

/// Says where no connection was made, and why. What is above passes this text on, and not the causes.
fn unreachable(failed: &[io::Error]) -> io::Error {
    let said: Vec<String> = failed.iter().map(ToString::to_string).collect();
    let kind = failed.last().map_or(io::ErrorKind::NotFound, io::Error::kind);
    io::Error::new(kind, format!("cannot connect to {}", said.join(", ")))
}

/// A stream that breaks once its server's certificate has ended.
type Expiring = Guarded<TlsStream<Stream>, CertificateEnd>;

/// Waits for the end of a server's certificate.
struct CertificateEnd(Pin<Box<dyn Future<Output = ()> + Send>>);

impl CertificateEnd {
    fn of(stream: &TlsStream<Stream>) -> Self {
        match tls::peer(stream.get_ref().1) {
            Some(peer) => CertificateEnd(Box::pin(wall_clock_reaches(peer.not_after))),
            // A server without a certificate did not finish a handshake with us.
            None => CertificateEnd(Box::pin(std::future::ready(()))),
        }
    }
}

impl Guard for CertificateEnd {
    fn read(
        &mut self,
        stream: Pin<&mut impl AsyncRead>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.0.as_mut().poll(cx).is_ready() {
            self.0 = Box::pin(std::future::ready(()));
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the server's certificate expired",
            )));
        }
        stream.poll_read(cx, into)
    }
}
