//! The way out of this machine's network: directly, or through a forward proxy (HTTP or SOCKS) as the environment says.
//!
//! Which connection takes which way is decided by `proxy_env`, over plain text. What is spoken to a proxy is in `tunnel`:
//! it is asked for a tunnel and sees nothing of what goes through it, because TLS begins behind it.

mod dns_cache;
mod forward_proxy;
mod proxy_env;
mod stream;
pub(crate) mod tunnel;

pub use dns_cache::DnsCache;
pub use forward_proxy::{Proxy, ProxyError};
pub use proxy_env::VARIABLES;
pub use stream::Stream;

use crate::error_text::system;
use crate::hedge::{HedgeEvent, HedgedAttempts};
use hyper_util::rt::TokioIo;
use proxy_env::Rules;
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
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::Uri;

/// How long one address may be dialled before the next one is dialled beside it.
const HEAD_START: Duration = Duration::from_millis(300);

/// Where a connection goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// A name, or an address without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
    /// Whether TLS is spoken there: the environment may name another proxy where it is not.
    pub tls: bool,
}

impl Target {
    /// Where a request goes.
    #[must_use]
    pub fn of(uri: &Uri) -> Option<Self> {
        let tls = uri.scheme_str() != Some("http");
        let host = without_brackets(uri.host()?).to_owned();
        Some(Target { host, port: uri.port_u16().unwrap_or(if tls { 443 } else { 80 }), tls })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// The host of `HOST:PORT` as it is resolved: an IPv6 address stands there in brackets.
#[must_use]
pub fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// Which connections go through a forward proxy. The default is none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Egress(Option<Arc<Rules>>);

impl Egress {
    /// As the environment says, towards the federation and other servers on the network.
    ///
    /// Loopback addresses are dialled directly, unless the proxy is at one too and so can reach them.
    #[must_use]
    pub fn of_environment() -> Self {
        Self::by(Rules::of(crate::env::env_var))
    }

    /// As the environment says, towards API servers: as kubectl does it.
    #[must_use]
    pub fn of_environment_like_kubectl() -> Self {
        Self::by(Rules::of_kubectl(crate::env::env_var))
    }

    /// Always through this proxy, which `source` names.
    ///
    /// # Errors
    /// When it is not the address of a proxy.
    pub fn always(source: &str, address: &str) -> Result<Self, ProxyError> {
        Ok(Self::by(Rules::always(Proxy::parse(source, address)?)))
    }

    fn by(rules: Rules) -> Self {
        Egress((!rules.is_empty()).then(|| Arc::new(rules)))
    }

    /// The proxy that connections to a target go through; `None` where they go directly.
    ///
    /// # Errors
    /// When there is one and its address can not be used.
    pub fn proxy(&self, target: &Target) -> Result<Option<&Proxy>, ProxyError> {
        self.0.as_ref().map_or(Ok(None), |rules| rules.proxy(target))
    }

    /// Connects, also through a proxy. `mark` is that of the socket.
    ///
    /// # Errors
    /// When the target or the proxy can not be reached, or the proxy refuses; the error names the proxy.
    pub async fn connect(&self, target: &Target, mark: Option<u32>) -> io::Result<Stream> {
        let proxy = self.proxy(target).map_err(io::Error::other)?;
        let Some(proxy) = proxy else {
            return Ok(Stream::Plain(dial(&target.host, target.port, mark).await?));
        };
        let failed =
            |e: io::Error| io::Error::new(e.kind(), format!("cannot reach the {proxy}: {}", system(&e)));
        let stream = dial(proxy.host(), proxy.port(), mark).await.map_err(failed)?;
        let mut stream = match proxy.is_secured() {
            true => Stream::Secured(Box::new(secured(stream, proxy.host()).await.map_err(failed)?)),
            false => Stream::Plain(stream),
        };
        tunnel::open(&mut stream, proxy, target).await?;
        Ok(stream)
    }

    /// The same in a bounded time, which the error tells.
    ///
    /// # Errors
    /// As [`Egress::connect`], and when the time is over.
    pub async fn connect_within(
        &self,
        target: &Target,
        mark: Option<u32>,
        limit: Duration,
    ) -> io::Result<Stream> {
        let connected = tokio::time::timeout(limit, self.connect(target, mark)).await;
        connected.unwrap_or_else(|_| Err(self.silent(target, limit)))
    }

    /// ` through the HTTP proxy …`, or nothing: how a target is reached, for messages.
    #[must_use]
    pub fn through(&self, target: &Target) -> String {
        match self.proxy(target) {
            Ok(Some(proxy)) => format!(" through the {proxy}"),
            _ => String::new(),
        }
    }

    /// What is said of a target that did not answer in time.
    #[must_use]
    pub fn silent(&self, target: &Target, limit: Duration) -> io::Error {
        let through = self.through(target);
        let text = format!("no connection to {target}{through} within {} s", limit.as_secs_f32());
        io::Error::new(io::ErrorKind::TimedOut, text)
    }
}

/// TLS to a proxy, which is verified as every server of the web.
async fn secured(stream: TcpStream, host: &str) -> io::Result<TlsStream<TcpStream>> {
    static CONFIG: OnceCell<Arc<ClientConfig>> = OnceCell::const_new();
    let config = CONFIG.get_or_try_init(async || {
        let roots = crate::native_roots::roots_of_this_machine().await;
        tls::web_client(&roots).map(Arc::new).map_err(io::Error::other)
    });
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    TlsConnector::from(Arc::clone(config.await?)).connect(name, stream).await
}

/// Connects to whichever of a name's addresses answers first.
async fn dial(host: &str, port: u16, mark: Option<u32>) -> io::Result<TcpStream> {
    let addresses = DnsCache::system().resolve_fresh(host, port).await?;
    let attempts = addresses.into_iter().map(|address| async move {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if let Some(mark) = mark {
            socket2::SockRef::from(&socket).set_mark(mark)?;
        }
        // Else a request that follows the last word of a handshake waits 40 ms for its acknowledgement.
        socket.set_nodelay(true)?;
        socket.connect(address).await
    });
    first(attempts, HEAD_START).await.map_err(|mut failed| failed.pop().unwrap_or_else(dns_cache::no_address))
}

/// What the first attempt that succeeds gives, else the errors as they came. The next one begins as soon as one failed, and
/// beside those that are silent for longer than the head start.
pub(crate) async fn first<T: Send + 'static>(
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

/// Connections for an HTTP client, by the same way.
#[derive(Debug, Clone)]
pub struct Connector {
    egress: Egress,
    limit: Duration,
}

impl Connector {
    /// Connections that are made within a time.
    #[must_use]
    pub fn new(egress: Egress, limit: Duration) -> Self {
        Connector { egress, limit }
    }
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<Stream>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Connector { egress, limit } = self.clone();
        Box::pin(async move {
            let target = Target::of(&uri).ok_or_else(|| io::Error::other(format!("{uri} names no host")))?;
            let stream = egress.connect_within(&target, None, limit).await?;
            Ok(TokioIo::new(stream))
        })
    }
}

#[cfg(test)]
mod tests;
