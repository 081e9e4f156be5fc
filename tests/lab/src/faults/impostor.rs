//! A test TLS server that takes over another server's address, presents any given chain, and records what clients send.

use anyhow::{Context, Result};
use sealane_trust::rustls::ServerConfig;
use sealane_trust::tls::{self, ClientAuth, TlsIdentity};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

/// The maximum number of recorded bytes.
const MAX_CAPTURED_BYTES: usize = 4 * 1024 * 1024;
/// The maximum time for which one client connection is recorded.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The data that clients sent to an impostor server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CapturedTraffic {
    /// The number of TLS handshakes that clients completed, accepting the impostor's certificate.
    pub accepted: u64,
    /// The handshakes that clients aborted.
    pub refused: u64,
    /// All bytes received after handshakes.
    pub bytes: Vec<u8>,
}

impl CapturedTraffic {
    /// Whether the received bytes contain this text.
    #[must_use]
    pub fn contains(&self, text: &[u8]) -> bool {
        self.bytes.windows(text.len()).any(|w| w == text)
    }
}

/// A running impostor server. Dropping it stops the server.
#[derive(Debug)]
pub struct ImpostorServer {
    address: SocketAddr,
    protocols: Vec<Vec<u8>>,
    presented: Arc<Mutex<Arc<ServerConfig>>>,
    captured: Arc<Mutex<CapturedTraffic>>,
    task: JoinHandle<()>,
}

impl ImpostorServer {
    /// Listens at an address as soon as it is free.
    ///
    /// # Errors
    /// Fails if the address stays in use.
    pub async fn bind(address: SocketAddr, identity: &TlsIdentity, protocols: &[&[u8]]) -> Result<Self> {
        let bind = async || TcpListener::bind(address).await.map(Some).context("can not take the place");
        let (listener, _) =
            sealane_demo::harness::wait::until("the place is free", crate::WAIT_TIMEOUT, bind).await?;
        let address = listener.local_addr()?;
        let captured = Arc::<Mutex<CapturedTraffic>>::default();
        let protocols: Vec<Vec<u8>> = protocols.iter().map(|name| name.to_vec()).collect();
        let presented = Arc::new(Mutex::new(presenting(identity, &protocols)));
        let task = tokio::spawn(accept(listener, Arc::clone(&presented), Arc::clone(&captured)));
        Ok(ImpostorServer { address, protocols, presented, captured, task })
    }

    /// Makes the impostor server present another certificate to new connections.
    pub fn present(&self, identity: &TlsIdentity) {
        *self.presented.lock().unwrap_or_else(PoisonError::into_inner) =
            presenting(identity, &self.protocols);
    }

    /// The listen address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The handshake counts and client data that the impostor server has recorded so far.
    #[must_use]
    pub fn captured(&self) -> CapturedTraffic {
        self.captured.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for ImpostorServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn presenting(identity: &TlsIdentity, protocols: &[Vec<u8>]) -> Arc<ServerConfig> {
    let protocols: Vec<&[u8]> = protocols.iter().map(Vec::as_slice).collect();
    tls::server_config(identity, ClientAuth::None, &protocols)
}

async fn accept(
    listener: TcpListener,
    presented: Arc<Mutex<Arc<ServerConfig>>>,
    captured: Arc<Mutex<CapturedTraffic>>,
) {
    let mut connections = tokio::task::JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((stream, _)) = accepted else { continue };
                let acceptor = TlsAcceptor::from(Arc::clone(&presented.lock().unwrap_or_else(PoisonError::into_inner)));
                let listened = listen(stream, acceptor, Arc::clone(&captured));
                connections.spawn(tokio::time::timeout(CONNECTION_TIMEOUT, listened));
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn listen(stream: TcpStream, acceptor: TlsAcceptor, captured: Arc<Mutex<CapturedTraffic>>) {
    let note = |change: &dyn Fn(&mut CapturedTraffic)| {
        change(&mut captured.lock().unwrap_or_else(PoisonError::into_inner))
    };
    let Ok(mut stream) = acceptor.accept(stream).await else { return note(&|h| h.refused += 1) };
    // The HTTP/2 client waits for the server's first bytes, so send an empty SETTINGS frame.
    if stream.get_ref().1.alpn_protocol() == Some(tls::ALPN_H2) {
        let _ = stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await;
    }
    note(&|h| h.accepted += 1);
    let mut part = [0; 4096];
    while let Ok(length @ 1..) = stream.read(&mut part).await {
        note(&|h| {
            let room = MAX_CAPTURED_BYTES.saturating_sub(h.bytes.len());
            h.bytes.extend_from_slice(&part[..length.min(room)]);
        });
    }
}
