//! A TCP relay that records every byte in both directions, to verify encryption.

use anyhow::{Context, Result};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The maximum number of bytes that one relay records. A truncated recording cannot prove that a text was never sent.
const MAX_RECORDED_BYTES: usize = 64 * 1024 * 1024;

/// A running TCP relay. Dropping it stops the relay and closes its connections.
#[derive(Debug)]
pub struct RecordingRelay {
    address: SocketAddr,
    target: SocketAddr,
    record: Arc<Mutex<TrafficRecording>>,
    blocked: watch::Sender<bool>,
    task: JoinHandle<()>,
}

/// The recorded bytes, separately for each direction of each connection.
#[derive(Debug, Default)]
struct TrafficRecording {
    streams: Vec<Vec<u8>>,
    total: usize,
    is_truncated: bool,
}

/// The result of searching a relay's recording.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RelayObservation {
    /// The number of relayed connections.
    pub connections: usize,
    /// The relayed bytes, in both directions.
    pub bytes: usize,
    /// Whether the searched text occurs in the relay's recorded traffic.
    pub found: bool,
}

impl RecordingRelay {
    /// Listens on `address` (port 0 for any), and forwards every connection to `target`.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub async fn start(address: SocketAddr, target: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("the relay cannot listen on {address}"))?;
        let address = listener.local_addr().context("the relay has no address")?;
        let record = Arc::<Mutex<TrafficRecording>>::default();
        let blocked = watch::Sender::new(false);
        let task = tokio::spawn(accept(listener, target, Arc::clone(&record), blocked.subscribe()));
        Ok(RecordingRelay { address, target, record, blocked, task })
    }

    /// The listen address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address that the relay forwards to.
    #[must_use]
    pub fn target(&self) -> SocketAddr {
        self.target
    }

    /// Pauses or resumes forwarding. No connection is closed, as with dropped packets.
    pub fn block(&self, blocked: bool) {
        self.blocked.send_replace(blocked);
    }

    /// Searches the recording for a text.
    ///
    /// # Errors
    /// Fails if the recording was truncated, since a miss would then prove nothing.
    pub fn search(&self, text: &[u8]) -> Result<RelayObservation> {
        let record = self.record.lock().unwrap_or_else(PoisonError::into_inner);
        anyhow::ensure!(
            !record.is_truncated,
            "more than {MAX_RECORDED_BYTES} bytes passed the relay: its recording is truncated"
        );
        let found = record.streams.iter().any(|s| s.windows(text.len()).any(|w| w == text));
        Ok(RelayObservation { connections: record.streams.len() / 2, bytes: record.total, found })
    }
}

impl Drop for RecordingRelay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(
    listener: TcpListener,
    target: SocketAddr,
    record: Arc<Mutex<TrafficRecording>>,
    blocked: watch::Receiver<bool>,
) {
    // The `JoinSet` of connection tasks is dropped with this task, so that a dropped relay closes its connections.
    let mut connections = tokio::task::JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((client, _)) = accepted else { continue };
                connections.spawn(relay_connection(client, target, Arc::clone(&record), blocked.clone()));
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn relay_connection(
    client: TcpStream,
    target: SocketAddr,
    record: Arc<Mutex<TrafficRecording>>,
    mut blocked: watch::Receiver<bool>,
) {
    wait_unblocked(&mut blocked).await;
    let Ok(server) = TcpStream::connect(target).await else { return };
    // Disable Nagle's algorithm, so that the relay adds no delay.
    if client.set_nodelay(true).and_then(|()| server.set_nodelay(true)).is_err() {
        return;
    }
    let (up, down) = {
        let mut record = record.lock().unwrap_or_else(PoisonError::into_inner);
        record.streams.extend([Vec::new(), Vec::new()]);
        (record.streams.len() - 2, record.streams.len() - 1)
    };
    let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
    tokio::join!(
        copy(from_client, to_server, &record, up, blocked.clone()),
        copy(from_server, to_client, &record, down, blocked),
    );
}

/// Waits while the relay is blocked. Ignores a closed channel: a dropped relay also drops its connections.
async fn wait_unblocked(blocked: &mut watch::Receiver<bool>) {
    let _ = blocked.wait_for(|blocked| !blocked).await;
}

async fn copy(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    record: &Mutex<TrafficRecording>,
    stream: usize,
    mut blocked: watch::Receiver<bool>,
) {
    let mut buffer = vec![0u8; 16 * 1024];
    while let Ok(read @ 1..) = from.read(&mut buffer).await {
        wait_unblocked(&mut blocked).await;
        record.lock().unwrap_or_else(PoisonError::into_inner).add(stream, &buffer[..read]);
        if to.write_all(&buffer[..read]).await.is_err() {
            return;
        }
    }
    wait_unblocked(&mut blocked).await;
    let _ = to.shutdown().await;
}

impl TrafficRecording {
    fn add(&mut self, stream: usize, bytes: &[u8]) {
        self.total += bytes.len();
        if self.total > MAX_RECORDED_BYTES {
            self.is_truncated = true;
        } else if let Some(stream) = self.streams.get_mut(stream) {
            stream.extend_from_slice(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[tokio::test]
    async fn plain_text_is_found_also_across_writes() {
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let server = TcpListener::bind(any).await.unwrap();
        let relay = RecordingRelay::start(any, server.local_addr().unwrap()).await.unwrap();
        let mut client = TcpStream::connect(relay.address()).await.unwrap();
        let (mut served, _) = server.accept().await.unwrap();
        client.write_all(b"the mar").await.unwrap();
        let mut got = [0u8; 7];
        served.read_exact(&mut got).await.unwrap();
        client.write_all(b"ker").await.unwrap();
        client.shutdown().await.unwrap();
        let mut rest = Vec::new();
        served.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, b"ker");
        assert_eq!(
            relay.search(b"marker").unwrap(),
            RelayObservation { connections: 1, bytes: 10, found: true }
        );
        assert!(!relay.search(b"another").unwrap().found);
    }

    #[tokio::test]
    async fn a_blocked_relay_closes_nothing_and_loses_nothing() {
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let server = TcpListener::bind(any).await.unwrap();
        let relay = RecordingRelay::start(any, server.local_addr().unwrap()).await.unwrap();
        let mut client = TcpStream::connect(relay.address()).await.unwrap();
        let (mut served, _) = server.accept().await.unwrap();
        relay.block(true);
        client.write_all(b"late").await.unwrap();
        client.shutdown().await.unwrap();
        let mut got = Vec::new();
        let silence = std::time::Duration::from_millis(100);
        let early = tokio::time::timeout(silence, served.read_to_end(&mut got)).await;
        assert!(early.is_err() && got.is_empty(), "{early:?} {got:?}");
        relay.block(false);
        served.read_to_end(&mut got).await.unwrap();
        assert_eq!(got, b"late");
    }
}
