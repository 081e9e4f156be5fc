//! An HTTP forward proxy for tests. It opens CONNECT tunnels, counts them by target, and can refuse them.

use crate::pki::ClusterPki;
use anyhow::{Context, Result};
use sealane_trust::rustls::ServerConfig;
use sealane_trust::rustls::pki_types::PrivateKeyDer;
use sealane_trust::rustls::pki_types::pem::PemObject;
use sealane_trust::{pem, tls};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

/// A running forward proxy. Dropping it stops the listener; open tunnels continue.
#[derive(Debug)]
pub struct TestForwardProxy {
    address: SocketAddr,
    seen: Arc<ForwardProxyState>,
    task: JoinHandle<()>,
}

#[derive(Debug, Default)]
struct ForwardProxyState {
    /// The number of CONNECT requests for each target.
    targets: Mutex<BTreeMap<String, usize>>,
    /// The last credentials that a client sent, unmodified.
    authorization: Mutex<Option<String>>,
    refuses: AtomicBool,
}

impl TestForwardProxy {
    /// Starts the forward proxy on an address.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub async fn start(address: SocketAddr) -> Result<Self> {
        Self::listen(address, None).await
    }

    /// Starts the forward proxy with TLS, using the certificate and key files `name` from `pki`.
    ///
    /// # Errors
    /// Fails if the certificate is unusable or the address cannot be bound.
    pub async fn start_tls(address: SocketAddr, pki: &ClusterPki, name: &str) -> Result<Self> {
        let file = pki.folder().join(name);
        let chain = pem::certificates(&std::fs::read(file.with_extension("pem"))?)?;
        let key = PrivateKeyDer::from_pem_file(file.with_extension("key"))?;
        let config = ServerConfig::builder_with_provider(tls::provider())
            .with_protocol_versions(&[&sealane_trust::rustls::version::TLS13])?
            .with_no_client_auth()
            .with_single_cert(chain, key)?;
        Self::listen(address, Some(TlsAcceptor::from(Arc::new(config)))).await
    }

    async fn listen(address: SocketAddr, tls: Option<TlsAcceptor>) -> Result<Self> {
        let listener = TcpListener::bind(address).await.context("the forward proxy cannot listen")?;
        let address = listener.local_addr()?;
        let seen = Arc::<ForwardProxyState>::default();
        let shared = Arc::clone(&seen);
        let task = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (seen, tls) = (Arc::clone(&shared), tls.clone());
                tokio::spawn(async move {
                    // Ignore errors from clients that disconnect.
                    let _ = match tls {
                        Some(tls) => serve(tls.accept(client).await?, &seen).await,
                        None => serve(client, &seen).await,
                    };
                    Ok::<_, anyhow::Error>(())
                });
            }
        });
        Ok(TestForwardProxy { address, seen, task })
    }

    /// The proxy's listen address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets whether every tunnel is refused.
    pub fn refuse(&self, refuses: bool) {
        self.seen.refuses.store(refuses, Ordering::Relaxed);
    }

    /// The number of CONNECT requests for each HOST:PORT.
    #[must_use]
    pub fn targets(&self) -> BTreeMap<String, usize> {
        self.seen.targets.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The last `Proxy-Authorization` header that a client sent.
    #[must_use]
    pub fn authorization(&self) -> Option<String> {
        self.seen.authorization.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for TestForwardProxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(client: impl AsyncRead + AsyncWrite + Unpin, seen: &ForwardProxyState) -> Result<()> {
    let mut client = BufReader::new(client);
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        client.read_line(&mut line).await?;
        match line.trim_end() {
            "" => break,
            text => lines.push(text.to_owned()),
        }
    }
    let target = lines.first().and_then(|line| line.strip_prefix("CONNECT ")?.split(' ').next());
    let target = target.context("no CONNECT")?.to_owned();
    *seen.targets.lock().unwrap_or_else(PoisonError::into_inner).entry(target.clone()).or_default() += 1;
    let authorization = lines.iter().find_map(|line| line.strip_prefix("Proxy-Authorization: "));
    *seen.authorization.lock().unwrap_or_else(PoisonError::into_inner) = authorization.map(str::to_owned);
    if seen.refuses.load(Ordering::Relaxed) {
        client.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n").await?;
        return Ok(());
    }
    let mut server = TcpStream::connect(&target).await?;
    client.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n").await?;
    copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}
