//! Outbound connections: direct, or through the forward proxy (HTTP or SOCKS) that the environment variables name.
//!
//! `proxy_env` selects the proxy for a connection, without I/O. `tunnel` does the proxy handshake. The proxy cannot
//! read the traffic, because TLS runs inside the tunnel.

mod dns_cache;
mod forward_proxy;
mod proxy_env;
mod stream;
pub(crate) mod tunnel;

pub use dns_cache::DnsCache;
pub use forward_proxy::{ForwardProxy, ProxyUrlError};
pub use proxy_env::PROXY_ENV_VARS;
pub use stream::EgressStream;

use crate::error_text::describe_io_error;
use crate::hedge::{HedgeEvent, HedgedAttempts};
use hyper_util::rt::TokioIo;
use proxy_env::ProxyRules;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use sealane_trust::tls;
use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::Uri;

/// How long to wait for one address before also dialing the next (Happy Eyeballs).
const HAPPY_EYEBALLS_DELAY: Duration = Duration::from_millis(300);
/// Long enough to reach the third nameserver, with the default timeout of `resolv.conf`.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(13);

/// The destination of an outbound connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EgressTarget {
    /// A DNS name, or an IP address without brackets.
    pub host: String,
    /// The target's TCP port.
    pub port: u16,
    /// Whether the target uses TLS. The environment may name a different proxy for plaintext targets.
    pub tls: bool,
}

impl EgressTarget {
    /// The target of a request URI; `None` without a host, or with an invalid port.
    #[must_use]
    pub fn from_uri(uri: &Uri) -> Option<Self> {
        let tls = uri.scheme_str() != Some("http");
        let host = without_brackets(uri.host()?).to_owned();
        // `Uri` treats a port that is out of range as absent.
        let port = match uri.authority()?.as_str().rsplit_once(uri.host()?)?.1 {
            "" | ":" => {
                if tls {
                    443
                } else {
                    80
                }
            }
            _ => uri.port_u16()?,
        };
        Some(EgressTarget { host, port, tls })
    }
}

impl fmt::Display for EgressTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Strips the brackets from an IPv6 host in `HOST:PORT`, for name resolution.
#[must_use]
pub fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// The rules that select a forward proxy for outbound connections. By default, all connections are direct.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Egress(Option<Arc<ProxyRules>>);

impl Egress {
    /// Reads the proxy environment variables, for connections to the federation and other servers.
    ///
    /// Loopback targets are dialed directly, unless the proxy is on loopback too and can reach them.
    #[must_use]
    pub fn from_env() -> Self {
        Self::from_rules(ProxyRules::of(crate::env::env_var))
    }

    /// Reads the proxy environment variables as kubectl does, for connections to API servers.
    #[must_use]
    pub fn from_env_like_kubectl() -> Self {
        Self::from_rules(ProxyRules::of_kubectl(crate::env::env_var))
    }

    /// Always uses this proxy. `source` names the setting, for error messages.
    ///
    /// # Errors
    /// Fails if `address` is not a valid proxy URL.
    pub fn always(source: &str, address: &str) -> Result<Self, ProxyUrlError> {
        Ok(Self::from_rules(ProxyRules::always(ForwardProxy::parse(source, address)?)))
    }

    fn from_rules(rules: ProxyRules) -> Self {
        Egress((!rules.is_empty()).then(|| Arc::new(rules)))
    }

    /// The forward proxy for a target, or `None` for a direct connection.
    ///
    /// # Errors
    /// Fails if a proxy is configured but its URL is invalid.
    pub fn proxy(&self, target: &EgressTarget) -> Result<Option<&ForwardProxy>, ProxyUrlError> {
        self.0.as_ref().map_or(Ok(None), |rules| rules.proxy(target))
    }

    /// Connects directly or through the proxy. `mark` sets the socket's `SO_MARK`.
    ///
    /// # Errors
    /// Fails if the target or the proxy is unreachable, or the proxy refuses. The error names the proxy.
    pub async fn connect(&self, target: &EgressTarget, mark: Option<u32>) -> io::Result<EgressStream> {
        let proxy = self.proxy(target).map_err(io::Error::other)?;
        let Some(proxy) = proxy else {
            return Ok(EgressStream::Plain(dial(&target.host, target.port, mark).await?));
        };
        let failed = |error| proxy_error(proxy, &error);
        let stream = dial(proxy.host(), proxy.port(), mark).await.map_err(failed)?;
        let mut stream = match proxy.uses_tls() {
            true => EgressStream::Tls(Box::new(tls_to_proxy(stream, proxy.host()).await.map_err(failed)?)),
            false => EgressStream::Plain(stream),
        };
        tunnel::open(&mut stream, proxy, target).await?;
        Ok(stream)
    }

    /// Waits until the name of the target, or of its forward proxy, is in the DNS cache. Call it before a connect timeout starts:
    /// one silent nameserver delays the first lookup by more than most of them.
    ///
    /// # Errors
    /// Fails if the name does not resolve.
    pub(crate) async fn resolve_next_hop(&self, target: &EgressTarget) -> io::Result<()> {
        match self.proxy(target).map_err(io::Error::other)? {
            Some(proxy) => {
                resolve_cached(proxy.host()).await.map(drop).map_err(|error| proxy_error(proxy, &error))
            }
            None => resolve_cached(&target.host).await.map(drop),
        }
    }

    /// Connects with a timeout, which the error message states.
    ///
    /// # Errors
    /// Fails like [`Egress::connect`], and on timeout.
    pub async fn connect_with_timeout(
        &self,
        target: &EgressTarget,
        mark: Option<u32>,
        timeout: Duration,
    ) -> io::Result<EgressStream> {
        self.resolve_next_hop(target).await?;
        let connected = tokio::time::timeout(timeout, self.connect(target, mark)).await;
        connected.unwrap_or_else(|_| Err(self.timeout_error(target, timeout)))
    }

    /// Describes the route to a target for messages: ` through the HTTP proxy …`, or empty for a direct connection.
    #[must_use]
    pub fn describe_route(&self, target: &EgressTarget) -> String {
        match self.proxy(target) {
            Ok(Some(proxy)) => format!(" through the {proxy}"),
            _ => String::new(),
        }
    }

    /// The error for a connect timeout.
    #[must_use]
    pub fn timeout_error(&self, target: &EgressTarget, timeout: Duration) -> io::Error {
        let through = self.describe_route(target);
        let text = format!("no connection to {target}{through} within {} s", timeout.as_secs_f32());
        io::Error::new(io::ErrorKind::TimedOut, text)
    }
}

/// The cached addresses of a name. Waits for its first lookup.
///
/// # Errors
/// Fails if that lookup fails or times out.
pub async fn resolve_cached(host: &str) -> io::Result<Vec<std::net::SocketAddr>> {
    let found = tokio::time::timeout(FIRST_LOOKUP_TIMEOUT, DnsCache::system().resolve(host, 0)).await;
    found.unwrap_or_else(|_| {
        let seconds = FIRST_LOOKUP_TIMEOUT.as_secs();
        let text = format!(
            "the DNS lookup takes over {seconds} s: check the nameservers and search domains in resolv.conf"
        );
        Err(io::Error::other(text))
    })
}

fn proxy_error(proxy: &impl std::fmt::Display, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot reach the {proxy}: {}", describe_io_error(error)))
}

/// Starts TLS to an HTTPS proxy, verified against the system's root certificates.
async fn tls_to_proxy(stream: TcpStream, host: &str) -> io::Result<TlsStream<TcpStream>> {
    static CONFIG: OnceCell<Arc<ClientConfig>> = OnceCell::const_new();
    let config = CONFIG.get_or_try_init(async || {
        let roots = crate::native_roots::load_system_roots().await;
        tls::web_client(&roots).map(Arc::new).map_err(io::Error::other)
    });
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    TlsConnector::from(Arc::clone(config.await?)).connect(name, stream).await
}

/// Connects to the first address of `host` that responds.
async fn dial(host: &str, port: u16, mark: Option<u32>) -> io::Result<TcpStream> {
    let addresses = DnsCache::system().resolve_fresh(host, port).await?;
    let attempts = addresses.into_iter().map(|address| crate::tcp::connect(address, mark));
    first_success(attempts, HAPPY_EYEBALLS_DELAY)
        .await
        .map_err(|mut failed| failed.pop().unwrap_or_else(dns_cache::no_address))
}

/// Returns the first successful attempt, or all errors in order of arrival. The next attempt starts when one fails, or in
/// parallel after `head_start`.
pub async fn first_success<T: Send + 'static>(
    mut attempts: impl Iterator<Item = impl Future<Output = io::Result<T>> + Send + 'static>,
    head_start: Duration,
) -> Result<T, Vec<io::Error>> {
    let mut running = HedgedAttempts::new();
    let mut failed = Vec::new();
    loop {
        if let Some(attempt) = attempts.next() {
            running.start((), head_start, attempt);
        }
        match running.next().await {
            HedgeEvent::Finished(_, Ok(made)) => return Ok(made),
            HedgeEvent::Finished(_, Err(error)) => failed.push(error),
            HedgeEvent::Slow => {}
            HedgeEvent::Exhausted => return Err(failed),
        }
    }
}

/// A connector for HTTP clients that honours the forward proxy settings.
#[derive(Debug, Clone)]
pub struct EgressConnector {
    egress: Egress,
    timeout: Duration,
}

impl EgressConnector {
    /// Creates a connector with a connect timeout.
    #[must_use]
    pub fn new(egress: Egress, timeout: Duration) -> Self {
        EgressConnector { egress, timeout }
    }
}

impl tower::Service<Uri> for EgressConnector {
    type Response = TokioIo<EgressStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<EgressStream>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let EgressConnector { egress, timeout } = self.clone();
        Box::pin(async move {
            let target = EgressTarget::from_uri(&uri)
                .ok_or_else(|| io::Error::other(format!("{uri} has no host, or an invalid port")))?;
            let stream = egress.connect_with_timeout(&target, None, timeout).await?;
            Ok(TokioIo::new(stream))
        })
    }
}

#[cfg(test)]
mod tests;
