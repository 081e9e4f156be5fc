//! One turn: small requests on a fixed schedule, on persistent and on new connections, next to a background load.
//!
//! Invariant: latency counts from when a request was due, not when it was sent. The open connections always fit in one
//! session.

use super::Beside;
use crate::datapath::backend::{Backend, CHUNK, PIECE, PIECE_BYTES, SINK, SOURCE, room};
use crate::datapath::load::{alone, ask, end, open};
use crate::quantile::Samples;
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
const WARM: Duration = Duration::from_millis(2_500);
/// The number of persistent connections, and the request interval of each.
const KEPT: u32 = 8;
const KEPT_EACH: Duration = Duration::from_millis(100);
/// The interval between new connections.
const NEW_EACH: Duration = Duration::from_millis(20);

/// The pause after each 1 MiB download.
const PAUSE: Duration = Duration::from_millis(500);

/// The measurements of one or more turns.
#[derive(Debug, Default, Clone)]
pub(crate) struct Heard {
    /// Request latency on persistent connections.
    pub(crate) kept: Samples,
    /// Request latency on new connections, including the connect.
    pub(crate) new: Samples,
    /// The bytes that the background load transferred.
    pub(crate) bytes: u64,
    /// The measured duration.
    pub(crate) span: Duration,
    /// The number of sessions opened.
    pub(crate) sessions: u64,
}

impl Heard {
    /// Merges another turn of the same case.
    pub(crate) fn add(&mut self, other: Heard) {
        self.kept.extend(other.kept);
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
    pub(crate) fn in_short(&self) -> String {
        let (kept, new) = (self.kept.millis(0.99), self.new.millis(0.99));
        format!("p99 {kept} ms, on new connections {new} ms; {:.1} MB/s", self.megabytes())
    }
}

/// Runs one turn on this thread.
pub(super) fn turn(entry: SocketAddr, backend: &Backend, beside: Beside, span: Duration) -> Result<Heard> {
    alone(async {
        let received = Rc::new(Cell::new(0u64));
        let moved = || received.get() + backend.swallowed.load(Ordering::Relaxed);
        let mut large = JoinSet::new();
        // Open this connection first, so that all others reuse its session.
        let first = answered(entry).await?;
        large.spawn_local(transfer(entry, first, beside, Rc::clone(&received)));
        let streams = try_join_all((0..KEPT).map(|_| answered(entry))).await?;
        sleep(WARM).await;
        let (before, start) = (moved(), Instant::now());
        let mut asking = JoinSet::new();
        for (number, stream) in (0..KEPT).zip(streams) {
            asking.spawn_local(on_one(stream, start + KEPT_EACH / KEPT * number, start + span));
        }
        let new = on_new(entry, start, start + span).await?;
        let mut kept = Samples::default();
        while let Some(samples) = asking.join_next().await {
            kept.extend(samples??);
        }
        end(&mut large)?;
        Ok(Heard { kept, new, bytes: moved() - before, span: start.elapsed(), sessions: 0 })
    })
}

/// Opens a connection and completes one request on it.
async fn answered(entry: SocketAddr) -> Result<TcpStream> {
    let mut stream = open(entry).await?;
    ask(&mut stream, &mut room()).await?;
    Ok(stream)
}

/// Runs the background load until it is cancelled.
async fn transfer(
    entry: SocketAddr,
    mut stream: TcpStream,
    beside: Beside,
    received: Rc<Cell<u64>>,
) -> Result<()> {
    match beside {
        Beside::Nothing => {}
        Beside::Unread => stream.write_all(SOURCE).await?,
        Beside::Download => {
            stream.write_all(SOURCE).await?;
            let mut chunk = vec![0u8; CHUNK];
            loop {
                let length = stream.read(&mut chunk).await?;
                ensure!(length > 0, "the download ended");
                received.set(received.get() + length as u64);
            }
        }
        Beside::Pieces => {
            let mut piece = vec![0u8; PIECE_BYTES];
            loop {
                // A connection that carried several downloads would migrate out of the session.
                let mut stream = open(entry).await?;
                stream.write_all(PIECE).await?;
                stream.read_exact(&mut piece).await?;
                drop(stream);
                received.set(received.get() + PIECE_BYTES as u64);
                sleep(PAUSE).await;
            }
        }
        Beside::Upload => {
            stream.write_all(SINK).await?;
            let chunk = vec![b'x'; CHUNK];
            loop {
                stream.write_all(&chunk).await?;
            }
        }
    }
    pending().await
}

/// Sends requests on one connection, each when it is due and the previous one is answered.
async fn on_one(mut stream: TcpStream, first: Instant, until: Instant) -> Result<Samples> {
    let mut answer = room();
    let mut samples = Samples::default();
    let mut due = first;
    while due < until {
        sleep_until(due).await;
        ask(&mut stream, &mut answer).await?;
        samples.push(due.elapsed());
        due += KEPT_EACH;
    }
    Ok(samples)
}

/// Sends each request on a new connection, concurrently.
async fn on_new(entry: SocketAddr, first: Instant, until: Instant) -> Result<Samples> {
    let mut asking = JoinSet::new();
    let mut due = first;
    while due < until {
        sleep_until(due).await;
        asking.spawn_local(async move {
            ask(&mut open(entry).await?, &mut room()).await?;
            anyhow::Ok(due.elapsed())
        });
        due += NEW_EACH;
    }
    let mut samples = Samples::default();
    while let Some(took) = asking.join_next().await {
        samples.push(took??);
    }
    Ok(samples)
}
