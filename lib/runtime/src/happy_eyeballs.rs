//! Connects to a host and completes a handshake, with failover between the addresses of its name.
//!
//! The kernel of a frozen server still accepts TCP connections. So an address is chosen only when its handshake is complete.

use crate::egress::{DnsCache, Egress, EgressStream, EgressTarget, first_success};
use crate::tls_dial;
use rustls_pki_types::ServerName;
use sealane_trust::tls::TlsClientConfig;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::client::TlsStream;

/// How long to wait for one address before the next one is tried in parallel.
const ATTEMPT_DELAY: Duration = Duration::from_millis(300);

/// One way to reach a host: by its name, or at one of its addresses.
pub(crate) struct DialRoute {
    pub(crate) egress: Egress,
    pub(crate) target: EgressTarget,
    pub(crate) mark: Option<u32>,
}

impl DialRoute {
    async fn open(&self) -> io::Result<EgressStream> {
        self.egress.connect(&self.target, self.mark).await
    }

    /// Connects, and completes a TLS handshake. The future is boxed, to keep the futures of all clients small.
    pub(crate) fn connect_tls(
        self,
        tls: Arc<TlsClientConfig>,
        name: ServerName<'static>,
    ) -> Pin<Box<dyn Future<Output = io::Result<TlsStream<EgressStream>>> + Send>> {
        Box::pin(async move {
            Ok(*tls_dial::connect(&tls, self.target.clone(), &name, || self.open()).await?.stream)
        })
    }
}

/// Connects by name. If that stalls, it also tries each address of the name. The caller sets the timeout.
pub(crate) async fn connect<T, F>(
    egress: &Egress,
    target: &EgressTarget,
    mark: Option<u32>,
    handshake: impl Fn(DialRoute) -> F + Send + 'static,
) -> io::Result<T>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let by_name = handshake(DialRoute { egress: egress.clone(), target: target.clone(), mark });
    // Do not race individual addresses if the host is an IP address, or if a forward proxy is used, which resolves the name
    // itself.
    if target.host.parse::<IpAddr>().is_ok() || !matches!(egress.proxy(target), Ok(None)) {
        return by_name.await;
    }
    let by_address = async move {
        tokio::time::sleep(ATTEMPT_DELAY).await;
        let addresses = DnsCache::system().resolve_fresh(&target.host, target.port).await.ok()?;
        if addresses.len() < 2 {
            return None;
        }
        race(addresses, mark, handshake).await.ok()
    };
    tokio::select! {
        result = by_name => result,
        Some(connection) = by_address => Ok(connection),
    }
}

/// Tries all addresses in parallel, with staggered starts.
pub(crate) async fn race<T, F>(
    addresses: Vec<SocketAddr>,
    mark: Option<u32>,
    handshake: impl Fn(DialRoute) -> F + Send + 'static,
) -> Result<T, Vec<io::Error>>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let mut attempts = Vec::new();
    for address in addresses {
        let host = match address {
            SocketAddr::V6(v6) if v6.scope_id() != 0 => format!("{}%{}", v6.ip(), v6.scope_id()),
            _ => address.ip().to_string(),
        };
        let target = EgressTarget { host, port: address.port(), tls: true };
        attempts.push(handshake(DialRoute { egress: Egress::default(), target, mark }));
    }
    first_success(attempts.into_iter(), ATTEMPT_DELAY).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_frozen_and_a_dead_address_are_skipped() {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (frozen, live) = (bind().await, bind().await);
        let dead = tokio::net::TcpSocket::new_v4().unwrap();
        dead.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let addresses = [frozen.local_addr(), dead.local_addr(), live.local_addr()].map(Result::unwrap);
        tokio::spawn(async move { live.accept().await.unwrap().0.write_u8(7).await.unwrap() });
        let raced = race(addresses.into(), None, |route| async move { route.open().await?.read_u8().await });
        assert_eq!(tokio::time::timeout(Duration::from_secs(30), raced).await.unwrap().unwrap(), 7);
    }
}
