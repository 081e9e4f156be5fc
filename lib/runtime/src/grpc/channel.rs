//! gRPC client channels to Sealane servers, with failover between addresses.

use super::passive_keepalive::{PassiveChannel, PassiveKeepalive, SilenceGuard};
use crate::acceptor::sleep_until_wall_clock;
use crate::egress::{self, Egress, EgressStream, first_success, without_brackets};
use crate::error_text::describe_io_error;
use crate::guarded_stream::{GuardedStream, ReadGuard};
use crate::happy_eyeballs::DialRoute;
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use sealane_trust::tls::{self, TlsClientConfig};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, ReadBuf};
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};

/// The maximum number of addresses of one channel.
pub const MAX_ADDRESSES: usize = 16;
/// How long to wait for one address before also dialing the next. A hanging address costs at most this much.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(500);
/// The upper limit of both the keepalive interval and its timeout, if the channel has another address to fail over to.
const FAILOVER_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// Why a channel could not be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChannelError {
    /// The address list is empty or too long.
    #[error("{0} addresses were given; 1 to 16 are allowed")]
    Count(usize),
    /// An address is not HOST:PORT.
    #[error("{0:?} is not an address: write HOST:PORT")]
    BadAddress(String),
}

/// Timeouts and socket options of a channel. A channel with several addresses fails over from an unresponsive server within
/// 4 s, whatever these options say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DialOptions {
    /// The connect timeout per address, including the TLS handshake.
    pub connect_timeout: Duration,
    /// The interval of HTTP/2 keepalive pings on an idle connection.
    pub keepalive: Duration,
    /// The timeout for the answer to a keepalive ping.
    pub keepalive_timeout: Duration,
    /// The timeout for a call's response headers. `None` means no timeout.
    pub timeout: Option<Duration>,
    /// The `SO_MARK` of the channel's sockets, for firewall rules. Needs CAP_NET_ADMIN.
    pub mark: Option<u32>,
    /// The forward proxy rules.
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
pub(super) struct ChannelTarget {
    pub(super) address: egress::EgressTarget,
    pub(super) name: ServerName<'static>,
}

/// Creates a gRPC channel that connects to any one of `addresses` (HOST:PORT). The peer policy in `tls` must accept all of
/// these servers.
///
/// The channel dials on the first call and after a lost connection. It starts with the last address that worked and uses the
/// first that answers. It never dials in the background, so callers pace their own retries. A connection closes when the
/// server's certificate expires.
///
/// # Errors
/// Fails if there are no addresses or too many, or if one is malformed.
pub fn channel(
    addresses: &[String],
    tls: Arc<TlsClientConfig>,
    options: &DialOptions,
) -> Result<Channel, ChannelError> {
    let dialler = ChannelDialer::new(addresses, tls, options)?;
    let endpoint = endpoint(options)
        .http2_keep_alive_interval(dialler.keepalive)
        .keep_alive_timeout(dialler.keepalive_timeout)
        .keep_alive_while_idle(true);
    let connector = tower::service_fn(move |_: Uri| {
        let dialler = Arc::clone(&dialler);
        async move { dialler.dial().await.map(TokioIo::new) }
    });
    Ok(endpoint.connect_with_connector_lazy(connector))
}

/// Like [`channel`], but it sends no keepalive of its own while the server pings at the same interval. It detects an
/// unresponsive server in the same time.
///
/// # Errors
/// Fails if there are no addresses or too many, or if one is malformed.
pub fn passive_channel(
    addresses: &[String],
    tls: Arc<TlsClientConfig>,
    options: &DialOptions,
) -> Result<PassiveChannel, ChannelError> {
    let dialler = ChannelDialer::new(addresses, tls, options)?;
    // The server's ping may be this late.
    let margin = dialler.keepalive_timeout / 10;
    let keepalive = PassiveKeepalive {
        interval: dialler.keepalive + margin,
        timeout: dialler.keepalive_timeout.saturating_sub(margin),
        probe_due: Arc::default(),
    };
    let shared = keepalive.clone();
    let connector = tower::service_fn(move |_: Uri| {
        let (dialler, guard) = (Arc::clone(&dialler), SilenceGuard::new(shared.clone()));
        async move { dialler.dial().await.map(|stream| TokioIo::new(GuardedStream::new(stream, guard))) }
    });
    Ok(PassiveChannel::new(endpoint(options).connect_with_connector_lazy(connector), keepalive))
}

fn endpoint(options: &DialOptions) -> Endpoint {
    // This URI only appears in requests: the connector picks the address, and TLS verifies the peer. With an https URI,
    // tonic would add its own TLS if that feature is enabled.
    let endpoint = Endpoint::from_static("http://sealane.internal")
        .http2_max_header_list_size(16 * 1024)
        .initial_stream_window_size(1024 * 1024)
        .initial_connection_window_size(4 * 1024 * 1024);
    match options.timeout {
        Some(timeout) => endpoint.timeout(timeout),
        None => endpoint,
    }
}

/// Whether [`channel`] accepts this address.
#[must_use]
pub fn is_address(address: &str) -> bool {
    parse_target(address).is_ok()
}

pub(super) fn parse_target(address: &str) -> Result<ChannelTarget, ChannelError> {
    let bad = || ChannelError::BadAddress(address.chars().take(80).collect());
    let (host, port) = address.rsplit_once(':').ok_or_else(bad)?;
    let port = port.parse::<u16>().map_err(|_| bad())?;
    let host = without_brackets(host);
    let name = ServerName::try_from(host.to_owned()).map_err(|_| bad())?;
    Ok(ChannelTarget { address: egress::EgressTarget { host: host.to_owned(), port, tls: true }, name })
}

struct ChannelDialer {
    targets: Vec<ChannelTarget>,
    last_good: AtomicUsize,
    tls: Arc<TlsClientConfig>,
    connect_timeout: Duration,
    keepalive: Duration,
    keepalive_timeout: Duration,
    mark: Option<u32>,
    egress: Egress,
}

impl ChannelDialer {
    fn new(
        addresses: &[String],
        tls: Arc<TlsClientConfig>,
        options: &DialOptions,
    ) -> Result<Arc<Self>, ChannelError> {
        if addresses.is_empty() || addresses.len() > MAX_ADDRESSES {
            return Err(ChannelError::Count(addresses.len()));
        }
        let targets = addresses.iter().map(|a| parse_target(a)).collect::<Result<Vec<_>, _>>()?;
        let max_keepalive = if targets.len() > 1 { FAILOVER_KEEPALIVE_INTERVAL } else { Duration::MAX };
        Ok(Arc::new(ChannelDialer {
            targets,
            last_good: AtomicUsize::new(0),
            tls,
            connect_timeout: options.connect_timeout,
            keepalive: options.keepalive.min(max_keepalive),
            keepalive_timeout: options.keepalive_timeout.min(max_keepalive),
            mark: options.mark,
            egress: options.egress.clone(),
        }))
    }

    /// Dials the addresses in turn. The next attempt starts when one fails, or in parallel when one is slow.
    async fn dial(self: Arc<Self>) -> io::Result<ExpiringTlsStream> {
        let last_good = self.last_good.load(Ordering::Relaxed);
        let attempts = (0..self.targets.len()).map(|n| {
            let (dialler, at) = (Arc::clone(&self), (last_good + n) % self.targets.len());
            async move { dialler.attempt(&dialler.targets[at]).await.map(|stream| (at, stream)) }
        });
        let (at, stream) =
            first_success(attempts, NEXT_ADDRESS_DELAY).await.map_err(|failed| all_failed_error(&failed))?;
        self.last_good.store(at, Ordering::Relaxed);
        Ok(stream)
    }

    /// Connects to one address. The error includes the address.
    async fn attempt(&self, target: &ChannelTarget) -> io::Result<ExpiringTlsStream> {
        self.dial_one(target).await.map_err(|error| {
            tracing::debug!(address = %target.address, %error, "cannot connect");
            io::Error::new(error.kind(), format!("{} ({})", target.address, describe_io_error(&error)))
        })
    }

    async fn dial_one(&self, target: &ChannelTarget) -> io::Result<ExpiringTlsStream> {
        let (tls, name, idle_timeout) =
            (self.tls.clone(), target.name.clone(), self.keepalive + self.keepalive_timeout);
        let handshake = move |route| Self::handshake(tls.clone(), name.clone(), idle_timeout, route);
        self.egress.resolve_next_hop(&target.address).await?;
        let connect = crate::happy_eyeballs::connect(&self.egress, &target.address, self.mark, handshake);
        let dialled = tokio::time::timeout(self.connect_timeout, connect).await;
        dialled.unwrap_or_else(|_| Err(self.egress.timeout_error(&target.address, self.connect_timeout)))
    }

    async fn handshake(
        tls: Arc<TlsClientConfig>,
        name: ServerName<'static>,
        idle_timeout: Duration,
        route: DialRoute,
    ) -> io::Result<ExpiringTlsStream> {
        let mut stream = route.connect_tls(tls, name).await?;
        crate::acceptor::set_socket_options(stream.get_ref().0.tcp(), idle_timeout)?;
        // In TLS 1.3 the server rejects a client certificate only after the client finishes its handshake. A request sent by
        // then would only see a closed connection. So wait for the first bytes, which an accepting server sends at once.
        if stream.fill_buf().await?.is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "it closed the connection immediately",
            ));
        }
        let end = CertificateExpiryGuard::of(&stream);
        Ok(GuardedStream::new(stream, end))
    }
}

/// Combines the errors of all addresses into one message, because upper layers keep the text but drop the sources.
fn all_failed_error(failed: &[io::Error]) -> io::Error {
    let messages: Vec<String> = failed.iter().map(ToString::to_string).collect();
    let kind = failed.last().map_or(io::ErrorKind::NotFound, io::Error::kind);
    io::Error::new(kind, format!("cannot connect to {}", messages.join(", ")))
}

/// A TLS stream that fails once the server's certificate expires.
type ExpiringTlsStream = GuardedStream<TlsStream<EgressStream>, CertificateExpiryGuard>;

/// A read guard that fails when the server's certificate expires.
struct CertificateExpiryGuard(Pin<Box<dyn Future<Output = ()> + Send>>);

impl CertificateExpiryGuard {
    fn of(stream: &TlsStream<EgressStream>) -> Self {
        match tls::peer(stream.get_ref().1) {
            Some(peer) => CertificateExpiryGuard(Box::pin(sleep_until_wall_clock(peer.not_after))),
            // The server has no certificate, which cannot happen after a successful handshake. Treat that like an expired
            // certificate.
            None => CertificateExpiryGuard(Box::pin(std::future::ready(()))),
        }
    }
}

impl ReadGuard for CertificateExpiryGuard {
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
