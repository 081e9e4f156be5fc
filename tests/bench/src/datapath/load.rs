//! The load generators, the same for every target. Counting starts after the connections are established and warm.

use super::backend::{Backend, CHUNK, REQUEST, SINK, SOURCE, is_whole, room};
use super::hop::Hops;
use crate::quantile::Samples;
use anyhow::{Context, Result, anyhow, ensure};
use sealane_tests::clusters::Network;
use std::cell::{Cell, RefCell};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::{JoinSet, LocalSet};

/// The warm-up time of a load before measurement starts.
const WARM: Duration = Duration::from_millis(500);
/// The number of warm-up requests on each connection of the open loop.
const WARM_ROUNDS: usize = 100;
/// The number of connections of the paced (open-loop) load.
const PACED: u32 = 32;
/// The number of clients that open connections concurrently.
const OPENERS: usize = 16;
/// The timeout for one response. Exceeding it aborts the run.
const PATIENCE: Duration = Duration::from_secs(10);

/// The result of one load on one target.
#[derive(Debug, Default, Clone)]
pub(crate) struct Done {
    /// The number of requests, connections or bytes.
    pub(crate) count: u64,
    /// The measured duration.
    pub(crate) span: Duration,
    /// The latency of each request or connection, if measured.
    pub(crate) latency: Samples,
    /// The CPU time of each hop.
    pub(crate) used: Vec<Duration>,
}

impl Done {
    /// The count per second.
    pub(crate) fn rate(&self) -> f64 {
        self.count as f64 / self.span.as_secs_f64()
    }

    /// Merges the results of two turns.
    pub(crate) fn and(mut self, other: Done) -> Done {
        self.latency.extend(other.latency);
        Done {
            count: self.count + other.count,
            span: self.span + other.span,
            latency: self.latency,
            used: self.used.iter().zip(&other.used).map(|(one, other)| *one + *other).collect(),
        }
    }

    /// Each hop's CPU time in microseconds per `unit` requests, connections or bytes.
    pub(crate) fn cost(&self, unit: f64) -> Vec<f64> {
        self.used.iter().map(|used| used.as_secs_f64() * 1e6 * unit / self.count.max(1) as f64).collect()
    }
}

/// Measures elapsed time and the hops' CPU time.
struct Watch<'a> {
    hops: &'a Hops,
    used: Vec<Duration>,
    start: Instant,
}

impl<'a> Watch<'a> {
    fn start(hops: &'a Hops) -> Result<Self> {
        Ok(Watch { hops, used: hops.used()?, start: Instant::now() })
    }

    fn stop(self, count: u64, latency: Samples) -> Result<Done> {
        let span = self.start.elapsed();
        let after = self.hops.used()?;
        let used =
            after.iter().zip(&self.used).map(|(after, before)| after.saturating_sub(*before)).collect();
        ensure!(count > 0, "nothing came through");
        Ok(Done { count, span, latency, used })
    }
}

/// A proxy chain under load.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    /// The address that clients connect to.
    pub(crate) entry: SocketAddr,
    /// The chain's processes.
    pub(crate) hops: Hops,
    /// The backend behind the chain.
    pub(crate) backend: Arc<Backend>,
    /// The client pod's network namespace. `None` means the benchmark's own.
    pub(crate) client: Option<Network>,
}

/// Sends one request on an open connection, and reads the response.
pub(crate) async fn ask(stream: &mut TcpStream, answer: &mut [u8]) -> Result<()> {
    let exchange = async {
        stream.write_all(REQUEST).await?;
        let mut have = 0;
        while !is_whole(&answer[..have])? {
            have += some(stream.read(&mut answer[have..]).await)?;
        }
        Ok(())
    };
    tokio::time::timeout(PATIENCE, exchange).await.context("no answer in time")?
}

/// Checks a read result, treating end of stream as an error.
fn some(read: std::io::Result<usize>) -> Result<usize> {
    let read = read.context("no answer")?;
    ensure!(read > 0, "the connection ended before the answer did");
    Ok(read)
}

/// Opens a client connection.
pub(crate) async fn open(entry: SocketAddr) -> Result<TcpStream> {
    let stream = tokio::time::timeout(PATIENCE, TcpStream::connect(entry)).await;
    let stream = stream.context("not accepted in time")?.context("can not connect")?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Sends one request on a new connection, to check that a chain works.
pub(crate) async fn once(entry: SocketAddr) -> Result<()> {
    ask(&mut open(entry).await?, &mut room()).await
}

/// Runs a future on this thread only, so that every target gets a single-threaded load.
pub(crate) fn alone<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, work)
}

/// Fails if a client task has ended early.
pub(crate) fn end(tasks: &mut JoinSet<Result<()>>) -> Result<()> {
    match tasks.try_join_next() {
        Some(Ok(Err(error))) => Err(error),
        Some(other) => Err(anyhow!("a client ended early: {other:?}")),
        None => Ok(()),
    }
}

impl Target {
    /// Runs a closure in the client's network namespace.
    pub(crate) fn there<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        match &self.client {
            Some(network) => network.within(work),
            None => work(),
        }
    }

    /// Sends one request from the client's network namespace.
    pub(crate) fn answers(&self) -> Result<()> {
        self.there(|| alone(once(self.entry)))
    }

    /// Runs a closed loop: each client has its own connection, and sends the next request after each response.
    pub(crate) fn requests(&self, clients: usize, span: Duration) -> Result<Done> {
        alone(async {
            let count = Rc::new(Cell::new(0u64));
            let mut tasks = JoinSet::new();
            for _ in 0..clients {
                let mut stream = open(self.entry).await?;
                let count = Rc::clone(&count);
                tasks.spawn_local(async move {
                    let mut answer = room();
                    loop {
                        ask(&mut stream, &mut answer).await?;
                        count.set(count.get() + 1);
                    }
                });
            }
            tokio::time::sleep(WARM).await;
            let (watch, before) = (Watch::start(&self.hops)?, count.get());
            tokio::time::sleep(span).await;
            let done = watch.stop(count.get() - before, Samples::default())?;
            end(&mut tasks)?;
            Ok(done)
        })
    }

    /// Runs an open loop: requests are scheduled at fixed times. Latency counts from the scheduled time, even if a request
    /// is sent late.
    pub(crate) fn paced(&self, rate: u32, span: Duration) -> Result<Done> {
        let mut streams = Vec::new();
        for _ in 0..PACED {
            let stream = std::net::TcpStream::connect(self.entry).context("can not connect")?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(PATIENCE))?;
            streams.push(stream);
        }
        warm(&mut streams)?;
        let watch = Watch::start(&self.hops)?;
        let start = Instant::now() + Duration::from_millis(20);
        let latency = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..PACED)
                .zip(&mut streams)
                .map(|(first, stream)| scope.spawn(move || keep_pace(stream, first, rate, start, span)))
                .collect();
            let mut all = Samples::default();
            for thread in threads {
                all.extend(thread.join().map_err(|_| anyhow!("a client panicked"))??);
            }
            anyhow::Ok(all)
        })?;
        watch.stop(latency.len() as u64, latency)
    }

    /// Uploads one stream to the backend at full speed. The bytes are counted at the backend.
    pub(crate) fn upload(&self, span: Duration) -> Result<Done> {
        let mut stream = std::net::TcpStream::connect(self.entry).context("can not connect")?;
        stream.set_write_timeout(Some(PATIENCE))?;
        stream.write_all(SINK)?;
        let stop = AtomicBool::new(false);
        let arrived = || self.backend.swallowed.load(Ordering::Relaxed);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| -> Result<()> {
                let chunk = vec![b'x'; CHUNK];
                while !stop.load(Ordering::Relaxed) {
                    stream.write_all(&chunk).context("the stream broke")?;
                }
                Ok(())
            });
            let done = self.stretch(span, &arrived);
            stop.store(true, Ordering::Relaxed);
            writer.join().map_err(|_| anyhow!("the writer panicked"))??;
            done
        })
    }

    /// Downloads one stream from the backend.
    pub(crate) fn download(&self, span: Duration) -> Result<Done> {
        let mut stream = std::net::TcpStream::connect(self.entry).context("can not connect")?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(SOURCE)?;
        let (stop, read) = (AtomicBool::new(false), AtomicU64::new(0));
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| -> Result<()> {
                let mut chunk = vec![0u8; CHUNK];
                while !stop.load(Ordering::Relaxed) {
                    let n = stream.read(&mut chunk).context("the stream broke")?;
                    ensure!(n > 0, "the stream ended");
                    read.fetch_add(n as u64, Ordering::Relaxed);
                }
                // The backend never ends the download itself.
                stream.shutdown(Shutdown::Both).context("can not close")
            });
            let done = self.stretch(span, &|| read.load(Ordering::Relaxed));
            stop.store(true, Ordering::Relaxed);
            reader.join().map_err(|_| anyhow!("the reader panicked"))??;
            done
        })
    }

    /// Counts the bytes that arrive during `span`, after a warm-up.
    fn stretch(&self, span: Duration, arrived: &dyn Fn() -> u64) -> Result<Done> {
        std::thread::sleep(WARM);
        let (watch, before) = (Watch::start(&self.hops)?, arrived());
        std::thread::sleep(span);
        watch.stop(arrived() - before, Samples::default())
    }

    /// Opens new connections with one request each, from a few closed-loop clients.
    pub(crate) fn connects(&self, span: Duration) -> Result<Done> {
        alone(async {
            let latency = Rc::new(RefCell::new(Samples::default()));
            let mut tasks = JoinSet::new();
            for _ in 0..OPENERS {
                let (entry, latency) = (self.entry, Rc::clone(&latency));
                tasks.spawn_local(async move {
                    let mut answer = room();
                    loop {
                        let start = Instant::now();
                        ask(&mut open(entry).await?, &mut answer).await?;
                        latency.borrow_mut().push(start.elapsed());
                    }
                });
            }
            tokio::time::sleep(WARM).await;
            let watch = Watch::start(&self.hops)?;
            latency.take();
            tokio::time::sleep(span).await;
            let latency = latency.take();
            let done = watch.stop(latency.len() as u64, latency)?;
            end(&mut tasks)?;
            Ok(done)
        })
    }

    /// Opens connections with one request each, lets them idle, and returns each hop's resident memory.
    pub(crate) fn idle(&self, connections: usize, rest: Duration) -> Result<Vec<u64>> {
        alone(async {
            let mut open_now = Vec::with_capacity(connections);
            let mut answer = room();
            for _ in 0..connections {
                let mut stream = open(self.entry).await?;
                ask(&mut stream, &mut answer).await?;
                open_now.push(stream);
            }
            tokio::time::sleep(rest).await;
            self.hops.resident()
        })
    }
}

/// Sends concurrent requests on all connections repeatedly. An HTTP proxy opens one upstream connection per concurrent
/// request, and would otherwise do its handshakes during the measurement.
fn warm(streams: &mut [std::net::TcpStream]) -> Result<()> {
    for _ in 0..WARM_ROUNDS {
        streams.iter_mut().try_for_each(send)?;
        streams.iter_mut().try_for_each(|stream| receive(stream, &mut room()))?;
    }
    Ok(())
}

fn send(stream: &mut std::net::TcpStream) -> Result<()> {
    stream.write_all(REQUEST).context("the connection broke")
}

fn receive(stream: &mut std::net::TcpStream, answer: &mut [u8]) -> Result<()> {
    let mut have = 0;
    while !is_whole(&answer[..have])? {
        have += some(stream.read(&mut answer[have..]))?;
    }
    Ok(())
}

/// Sends one connection's share of the schedule: every `PACED`th request.
fn keep_pace(
    stream: &mut std::net::TcpStream,
    first: u32,
    rate: u32,
    start: Instant,
    span: Duration,
) -> Result<Samples> {
    // Reduce the timer slack, or the kernel may wake the thread 50 us late.
    rustix::thread::set_current_timer_slack(std::num::NonZeroU64::new(1))?;
    let mut latency = Samples::default();
    let mut answer = room();
    for number in (first..).step_by(PACED as usize) {
        let due = Duration::from_secs_f64(f64::from(number) / f64::from(rate));
        if due >= span {
            break;
        }
        std::thread::sleep((start + due).saturating_duration_since(Instant::now()));
        send(stream)?;
        receive(stream, &mut answer)?;
        latency.push((start + due).elapsed());
    }
    Ok(latency)
}
