//! One measurement (a turn) of the link benchmark: small requests on a fixed schedule, on persistent and on new connections,
//! next to a background load.
//!
//! Invariant: latency counts from when a request was due, not when it was sent. The open connections always fit in one
//! session.

use super::BackgroundLoad;
use crate::datapath::backend::{
    BenchBackend, CHUNK, DOWNLOAD_REQUEST, PIECE_BYTES, PIECE_REQUEST, UPLOAD_REQUEST, response_buffer,
};
use crate::datapath::load::{block_on_local, check_still_running, open, round_trip};
use crate::quantile::LatencySamples;
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use std::cell::Cell;
use std::future::pending;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// How long the background load runs before counting starts. Its slow start overflows the link's queue, with or without
/// sessions.
const WARM_UP_PERIOD: Duration = Duration::from_millis(2_500);
/// The number of persistent connections.
const PERSISTENT_CONNECTIONS: u32 = 8;
/// The interval between requests on each persistent connection.
const PERSISTENT_REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which the link benchmark opens new connections.
const NEW_CONNECTION_INTERVAL: Duration = Duration::from_millis(20);

/// The pause after each 1 MiB download.
const DOWNLOAD_DELAY: Duration = Duration::from_millis(500);

/// The results of one or more measurements (turns) of a link benchmark case.
#[derive(Debug, Default, Clone)]
pub(crate) struct TurnStats {
    /// Request latency on persistent connections.
    pub(crate) persistent: LatencySamples,
    /// Request latency on new connections, including the connect.
    pub(crate) new: LatencySamples,
    /// The bytes that the background load transferred.
    pub(crate) bytes: u64,
    /// The measured duration.
    pub(crate) span: Duration,
    /// The number of sessions opened.
    pub(crate) sessions: u64,
}

impl TurnStats {
    /// Adds the results of another measurement of the same benchmark case.
    pub(crate) fn add(&mut self, other: TurnStats) {
        self.persistent.extend(other.persistent);
        self.new.extend(other.new);
        self.bytes += other.bytes;
        self.span += other.span;
        self.sessions += other.sessions;
    }

    /// The background load's throughput in MB/s.
    pub(crate) fn megabytes(&self) -> f64 {
        self.bytes as f64 / 1e6 / self.span.as_secs_f64()
    }

    /// A one-line summary for progress output.
    pub(crate) fn summary(&self) -> String {
        let (persistent, new) = (self.persistent.millis(0.99), self.new.millis(0.99));
        format!("p99 {persistent} ms, on new connections {new} ms; {:.1} MB/s", self.megabytes())
    }
}

/// Runs one measurement (a turn) of the link benchmark on this thread.
pub(super) fn turn(
    entry: SocketAddr,
    backend: &BenchBackend,
    beside: BackgroundLoad,
    span: Duration,
) -> Result<TurnStats> {
    block_on_local(async {
        let received = Rc::new(Cell::new(0u64));
        let moved = || received.get() + backend.bytes_received.load(Ordering::Relaxed);
        let mut large = JoinSet::new();
        // Open the background load's connection first, so that all other connections reuse its multiplexed session.
        let first = open_verified(entry).await?;
        large.spawn_local(transfer(entry, first, beside, Rc::clone(&received)));
        let streams = try_join_all((0..PERSISTENT_CONNECTIONS).map(|_| open_verified(entry))).await?;
        sleep(WARM_UP_PERIOD).await;
        let (before, start) = (moved(), Instant::now());
        let mut clients = JoinSet::new();
        for (number, stream) in (0..PERSISTENT_CONNECTIONS).zip(streams) {
            clients.spawn_local(run_on_persistent(
                stream,
                start + PERSISTENT_REQUEST_INTERVAL / PERSISTENT_CONNECTIONS * number,
                start + span,
            ));
        }
        let new = run_on_new_connections(entry, start, start + span).await?;
        let mut persistent = LatencySamples::default();
        while let Some(samples) = clients.join_next().await {
            persistent.extend(samples??);
        }
        check_still_running(&mut large)?;
        Ok(TurnStats { persistent, new, bytes: moved() - before, span: start.elapsed(), sessions: 0 })
    })
}

/// Opens a connection and completes one request on it.
async fn open_verified(entry: SocketAddr) -> Result<TcpStream> {
    let mut stream = open(entry).await?;
    round_trip(&mut stream, &mut response_buffer()).await?;
    Ok(stream)
}

/// Runs the background load until it is cancelled.
async fn transfer(
    entry: SocketAddr,
    mut stream: TcpStream,
    beside: BackgroundLoad,
    received: Rc<Cell<u64>>,
) -> Result<()> {
    match beside {
        BackgroundLoad::Nothing => {}
        BackgroundLoad::Unread => stream.write_all(DOWNLOAD_REQUEST).await?,
        BackgroundLoad::Download => {
            stream.write_all(DOWNLOAD_REQUEST).await?;
            let mut chunk = vec![0u8; CHUNK];
            loop {
                let length = stream.read(&mut chunk).await?;
                ensure!(length > 0, "the download ended");
                received.set(received.get() + length as u64);
            }
        }
        BackgroundLoad::Pieces => {
            let mut piece = vec![0u8; PIECE_BYTES];
            loop {
                // Use a new connection for each download: one that carried several would migrate out of the session as a
                // bulk transfer.
                let mut stream = open(entry).await?;
                stream.write_all(PIECE_REQUEST).await?;
                stream.read_exact(&mut piece).await?;
                drop(stream);
                received.set(received.get() + PIECE_BYTES as u64);
                sleep(DOWNLOAD_DELAY).await;
            }
        }
        BackgroundLoad::Upload => {
            stream.write_all(UPLOAD_REQUEST).await?;
            let chunk = vec![b'x'; CHUNK];
            loop {
                stream.write_all(&chunk).await?;
            }
        }
    }
    pending().await
}

/// Sends requests on one connection, each when it is due and the previous one is answered.
async fn run_on_persistent(mut stream: TcpStream, first: Instant, until: Instant) -> Result<LatencySamples> {
    let mut answer = response_buffer();
    let mut samples = LatencySamples::default();
    let mut due = first;
    while due < until {
        sleep_until(due).await;
        round_trip(&mut stream, &mut answer).await?;
        samples.push(due.elapsed());
        due += PERSISTENT_REQUEST_INTERVAL;
    }
    Ok(samples)
}

/// Sends each request on a new connection, concurrently.
async fn run_on_new_connections(entry: SocketAddr, first: Instant, until: Instant) -> Result<LatencySamples> {
    let mut clients = JoinSet::new();
    let mut due = first;
    while due < until {
        sleep_until(due).await;
        clients.spawn_local(async move {
            round_trip(&mut open(entry).await?, &mut response_buffer()).await?;
            anyhow::Ok(due.elapsed())
        });
        due += NEW_CONNECTION_INTERVAL;
    }
    let mut samples = LatencySamples::default();
    while let Some(took) = clients.join_next().await {
        samples.push(took??);
    }
    Ok(samples)
}
