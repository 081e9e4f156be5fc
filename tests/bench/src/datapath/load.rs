//! The loads, each the same for every target. What is counted begins when the connections stand and are warm.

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

/// How long a load runs before it counts.
const WARM: Duration = Duration::from_millis(500);
/// How often each connection of the paced load asks before that counts.
const WARM_ROUNDS: usize = 100;
/// The connections of the paced load.
const PACED: u32 = 32;
/// Those who open connections at a time.
const OPENERS: usize = 16;
/// How long any single answer may take before the run is given up.
const PATIENCE: Duration = Duration::from_secs(10);

/// What one load did to one target.
#[derive(Debug, Default, Clone)]
pub(crate) struct Done {
    /// Requests, connections or bytes.
    pub(crate) count: u64,
    /// In that time.
    pub(crate) span: Duration,
    /// How long each request or connection took, where that is measured.
    pub(crate) latency: Samples,
    /// The processor time of each hop.
    pub(crate) used: Vec<Duration>,
}

impl Done {
    /// How many a second.
    pub(crate) fn rate(&self) -> f64 {
        self.count as f64 / self.span.as_secs_f64()
    }

    /// This turn and another one, as if they were one.
    pub(crate) fn and(mut self, other: Done) -> Done {
        self.latency.extend(other.latency);
        Done {
            count: self.count + other.count,
            span: self.span + other.span,
            latency: self.latency,
            used: self.used.iter().zip(&other.used).map(|(one, other)| *one + *other).collect(),
        }
    }

    /// Microseconds of each hop for one, or for as many as `unit` says.
    pub(crate) fn cost(&self, unit: f64) -> Vec<f64> {
        self.used.iter().map(|used| used.as_secs_f64() * 1e6 * unit / self.count.max(1) as f64).collect()
    }
}

/// Measures between two points in time.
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

/// Who is loaded.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    /// Where its client connects.
    pub(crate) entry: SocketAddr,
    /// Its processes.
    pub(crate) hops: Hops,
    /// What stands at its end.
    pub(crate) backend: Arc<Backend>,
    /// The pod's network that its client is in; none for that of the benchmark.
    pub(crate) client: Option<Network>,
}

/// One request on an open connection, and its answer.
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

/// How much of an answer was read.
fn some(read: std::io::Result<usize>) -> Result<usize> {
    let read = read.context("no answer")?;
    ensure!(read > 0, "the connection ended before the answer did");
    Ok(read)
}

/// A client's connection.
pub(crate) async fn open(entry: SocketAddr) -> Result<TcpStream> {
    let stream = tokio::time::timeout(PATIENCE, TcpStream::connect(entry)).await;
    let stream = stream.context("not accepted in time")?.context("can not connect")?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// One connection with one request; how it is known that a chain stands.
pub(crate) async fn once(entry: SocketAddr) -> Result<()> {
    ask(&mut open(entry).await?, &mut room()).await
}

/// Runs on this thread alone, so that the load is one thread for every target.
pub(crate) fn alone<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, work)
}

/// Ends tasks that should still run, or tells why one does not.
pub(crate) fn end(tasks: &mut JoinSet<Result<()>>) -> Result<()> {
    match tasks.try_join_next() {
        Some(Ok(Err(error))) => Err(error),
        Some(other) => Err(anyhow!("a client ended early: {other:?}")),
        None => Ok(()),
    }
}

impl Target {
    /// Does something from where its client is.
    pub(crate) fn there<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        match &self.client {
            Some(network) => network.within(work),
            None => work(),
        }
    }

    /// One connection with one request, from where its client is.
    pub(crate) fn answers(&self) -> Result<()> {
        self.there(|| alone(once(self.entry)))
    }

    /// Closed loop: each client asks again when it is answered, on its own connection.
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

    /// Open loop: requests are due at fixed times, and each is counted from when it was due, sent or not.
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

    /// One stream from the client to the backend, as fast as it goes; counted where it arrives.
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

    /// One stream from the backend to the client.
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
                // The backend never ends by itself.
                stream.shutdown(Shutdown::Both).context("can not close")
            });
            let done = self.stretch(span, &|| read.load(Ordering::Relaxed));
            stop.store(true, Ordering::Relaxed);
            reader.join().map_err(|_| anyhow!("the reader panicked"))??;
            done
        })
    }

    /// Counts what arrives in a stretch of time.
    fn stretch(&self, span: Duration, arrived: &dyn Fn() -> u64) -> Result<Done> {
        std::thread::sleep(WARM);
        let (watch, before) = (Watch::start(&self.hops)?, arrived());
        std::thread::sleep(span);
        watch.stop(arrived() - before, Samples::default())
    }

    /// New connections, each with one request, from a few who each wait for theirs.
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

    /// Opens connections that each asked once, lets them rest, and gives what each hop holds then.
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

/// Asks on all connections at once, again and again. A proxy that reads HTTP opens as many connections as it has requests at a time,
/// and would else make its handshakes while answers are counted.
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

/// One connection's share of the schedule: every `PACED`th request.
fn keep_pace(
    stream: &mut std::net::TcpStream,
    first: u32,
    rate: u32,
    start: Instant,
    span: Duration,
) -> Result<Samples> {
    // The kernel may wake a sleeper 50 us late unless it is told not to.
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
