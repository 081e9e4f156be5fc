//! The load generators, the same for every target. Counting starts after the connections are established and warm.

use super::backend::{
    BenchBackend, CHUNK, DOWNLOAD_REQUEST, REQUEST, UPLOAD_REQUEST, is_complete_response, response_buffer,
};
use super::hop::{HopProcesses, KernelUsage};
use crate::quantile::LatencySamples;
use anyhow::{Context, Result, anyhow, ensure};
use sealane_tests::clusters::PodNetwork;
use std::cell::{Cell, RefCell};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::{JoinSet, LocalSet};

/// The warm-up time of a load before measurement starts.
pub(super) const WARM_UP_PERIOD: Duration = Duration::from_millis(500);
/// The number of warm-up requests on each connection of the open loop.
const WARM_ROUNDS: usize = 100;
/// The number of connections of the paced (open-loop) load.
const PACED_CONNECTIONS: u32 = 32;
/// The number of clients that open connections concurrently.
pub(super) const CONNECT_CONCURRENCY: usize = 16;
/// The timeout for one response. Exceeding it aborts the run.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of running one benchmark load against one proxy chain.
#[derive(Debug, Default, Clone)]
pub(crate) struct LoadResult {
    /// How many requests, connections or bytes the load completed, depending on its kind.
    pub(crate) count: u64,
    /// The measured duration.
    pub(crate) span: Duration,
    /// The latency of each request or connection, if measured.
    pub(crate) latency: LatencySamples,
    /// The CPU time of each hop.
    pub(crate) cpu_time: Vec<Duration>,
    /// The user time, system time and context switches of all hops.
    pub(crate) kernel_usage: KernelUsage,
}

impl LoadResult {
    /// The load's throughput: requests, connections or bytes per second.
    pub(crate) fn rate(&self) -> f64 {
        self.count as f64 / self.span.as_secs_f64()
    }

    /// Merges the results of two runs of a load.
    pub(crate) fn merge(mut self, other: LoadResult) -> LoadResult {
        self.latency.extend(other.latency);
        LoadResult {
            count: self.count + other.count,
            span: self.span + other.span,
            latency: self.latency,
            cpu_time: self.cpu_time.iter().zip(&other.cpu_time).map(|(one, other)| *one + *other).collect(),
            kernel_usage: self.kernel_usage.plus(other.kernel_usage),
        }
    }

    /// Each hop's CPU time in microseconds per `unit` requests, connections or bytes.
    pub(crate) fn cost(&self, unit: f64) -> Vec<f64> {
        self.cpu_time.iter().map(|used| used.as_secs_f64() * 1e6 * unit / self.count.max(1) as f64).collect()
    }
}

/// Measures elapsed time and the hops' CPU time.
pub(super) struct CpuStopwatch<'a> {
    hops: &'a HopProcesses,
    used: Vec<Duration>,
    kernel_usage: KernelUsage,
    start: Instant,
}

impl<'a> CpuStopwatch<'a> {
    pub(super) fn start(hops: &'a HopProcesses) -> Result<Self> {
        Ok(CpuStopwatch {
            hops,
            used: hops.cpu_time()?,
            kernel_usage: hops.kernel_usage()?,
            start: Instant::now(),
        })
    }

    pub(super) fn stop(self, count: u64, latency: LatencySamples) -> Result<LoadResult> {
        let span = self.start.elapsed();
        let after = self.hops.cpu_time()?;
        let cpu_time =
            after.iter().zip(&self.used).map(|(after, before)| after.saturating_sub(*before)).collect();
        let kernel_usage = self.hops.kernel_usage()?.since(self.kernel_usage);
        ensure!(count > 0, "nothing came through");
        Ok(LoadResult { count, span, latency, cpu_time, kernel_usage })
    }
}

/// A proxy chain under load.
#[derive(Debug, Clone)]
pub(crate) struct LoadTarget {
    /// The address that clients connect to.
    pub(crate) entry: SocketAddr,
    /// The chain's processes.
    pub(crate) hops: HopProcesses,
    /// The backend behind the chain.
    pub(crate) backend: Arc<BenchBackend>,
    /// The client pod's network namespace. `None` means the benchmark's own.
    pub(crate) client: Option<PodNetwork>,
}

/// Sends one GET request on an open connection, and reads the response.
pub(crate) async fn round_trip(stream: &mut TcpStream, answer: &mut [u8]) -> Result<()> {
    send_request(stream, REQUEST, answer).await
}

/// Sends an HTTP/1.1 request, and reads the backend's response into `answer`.
pub(super) async fn send_request(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: &[u8],
    answer: &mut [u8],
) -> Result<()> {
    let exchange = async {
        stream.write_all(request).await?;
        stream.flush().await?;
        let mut have = 0;
        while !is_complete_response(&answer[..have])? {
            have += nonzero_read(stream.read(&mut answer[have..]).await)?;
        }
        Ok(())
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await.context("no answer in time")?
}

/// Checks a read result, treating end of stream as an error.
fn nonzero_read(read: std::io::Result<usize>) -> Result<usize> {
    let read = read.context("no answer")?;
    ensure!(read > 0, "the connection ended before the answer did");
    Ok(read)
}

/// Opens a client connection.
pub(crate) async fn open(entry: SocketAddr) -> Result<TcpStream> {
    let stream = tokio::time::timeout(RESPONSE_TIMEOUT, TcpStream::connect(entry)).await;
    let stream = stream.context("not accepted in time")?.context("can not connect")?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Sends one request on a new connection, to check that a chain works.
pub(crate) async fn request_once(entry: SocketAddr) -> Result<()> {
    send_once(entry, REQUEST).await
}

/// The same with any request.
pub(crate) async fn send_once(entry: SocketAddr, request: &[u8]) -> Result<()> {
    send_request(&mut open(entry).await?, request, &mut response_buffer()).await
}

/// Runs a future on this thread only, so that every target gets a single-threaded load.
pub(crate) fn block_on_local<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, work)
}

/// Fails if a client task has ended early.
pub(crate) fn check_still_running(tasks: &mut JoinSet<Result<()>>) -> Result<()> {
    match tasks.try_join_next() {
        Some(Ok(Err(error))) => Err(error),
        Some(other) => Err(anyhow!("a client ended early: {other:?}")),
        None => Ok(()),
    }
}

/// Clients that each repeat an operation without a pause. They run inside [`block_on_local`].
#[derive(Default)]
pub(super) struct ClosedLoop {
    completed: Rc<Cell<u64>>,
    clients: JoinSet<Result<()>>,
}

impl ClosedLoop {
    pub(super) fn add_client(&mut self, mut operation: impl AsyncFnMut() -> Result<()> + 'static) {
        let completed = Rc::clone(&self.completed);
        self.clients.spawn_local(async move {
            loop {
                operation().await?;
                completed.set(completed.get() + 1);
            }
        });
    }

    /// Counts the operations during `span`, after a warm-up. Fails if any operation has failed.
    pub(super) async fn measure(mut self, hops: &HopProcesses, span: Duration) -> Result<LoadResult> {
        tokio::time::sleep(WARM_UP_PERIOD).await;
        let (watch, before) = (CpuStopwatch::start(hops)?, self.completed.get());
        tokio::time::sleep(span).await;
        check_still_running(&mut self.clients)?;
        watch.stop(self.completed.get() - before, LatencySamples::default())
    }
}

impl LoadTarget {
    /// Runs a closure in the client's network namespace.
    pub(crate) fn in_client_network<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        match &self.client {
            Some(network) => network.within(work),
            None => work(),
        }
    }

    /// Sends one request from the client's network namespace.
    pub(crate) fn check_reachable(&self) -> Result<()> {
        self.in_client_network(|| block_on_local(request_once(self.entry)))
    }

    /// Runs a closed loop: each client has its own connection, and sends the next request after each response.
    pub(crate) fn requests(&self, clients: usize, span: Duration) -> Result<LoadResult> {
        self.closed_loop(REQUEST, clients, span)
    }

    /// The same with any request.
    pub(crate) fn closed_loop(&self, request: &[u8], clients: usize, span: Duration) -> Result<LoadResult> {
        block_on_local(async {
            let mut load = ClosedLoop::default();
            for _ in 0..clients {
                let mut stream = open(self.entry).await?;
                let (request, mut answer) = (request.to_vec(), response_buffer());
                load.add_client(async move || send_request(&mut stream, &request, &mut answer).await);
            }
            load.measure(&self.hops, span).await
        })
    }

    /// Runs an open loop: requests are scheduled at fixed times. Latency counts from the scheduled time, even if a request
    /// is sent late.
    pub(crate) fn paced(&self, rate: u32, span: Duration) -> Result<LoadResult> {
        let mut streams = Vec::new();
        for _ in 0..PACED_CONNECTIONS {
            let stream = std::net::TcpStream::connect(self.entry).context("can not connect")?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
            streams.push(stream);
        }
        warm(&mut streams)?;
        let watch = CpuStopwatch::start(&self.hops)?;
        let start = Instant::now() + Duration::from_millis(20);
        let latency = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..PACED_CONNECTIONS)
                .zip(&mut streams)
                .map(|(first, stream)| scope.spawn(move || keep_pace(stream, first, rate, start, span)))
                .collect();
            let mut all = LatencySamples::default();
            for thread in threads {
                all.extend(thread.join().map_err(|_| anyhow!("a client panicked"))??);
            }
            anyhow::Ok(all)
        })?;
        watch.stop(latency.len() as u64, latency)
    }

    /// Uploads one stream to the backend at full speed. The bytes are counted at the backend.
    pub(crate) fn upload(&self, span: Duration) -> Result<LoadResult> {
        let mut stream = std::net::TcpStream::connect(self.entry).context("can not connect")?;
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.write_all(UPLOAD_REQUEST)?;
        let stop = AtomicBool::new(false);
        let arrived = || self.backend.bytes_received.load(Ordering::Relaxed);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| -> Result<()> {
                let chunk = vec![b'x'; CHUNK];
                while !stop.load(Ordering::Relaxed) {
                    stream.write_all(&chunk).context("the stream broke")?;
                }
                Ok(())
            });
            let done = self.measure_throughput(span, &arrived);
            stop.store(true, Ordering::Relaxed);
            writer.join().map_err(|_| anyhow!("the writer panicked"))??;
            done
        })
    }

    /// Downloads one stream from the backend.
    pub(crate) fn download(&self, span: Duration) -> Result<LoadResult> {
        let mut stream = std::net::TcpStream::connect(self.entry).context("can not connect")?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.write_all(DOWNLOAD_REQUEST)?;
        let (stop, read) = (AtomicBool::new(false), AtomicU64::new(0));
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| -> Result<()> {
                let mut chunk = vec![0u8; CHUNK];
                while !stop.load(Ordering::Relaxed) {
                    let n = stream.read(&mut chunk).context("the stream broke")?;
                    ensure!(n > 0, "the stream ended");
                    read.fetch_add(n as u64, Ordering::Relaxed);
                }
                // Shut down the socket to stop the download: the backend never ends it.
                stream.shutdown(Shutdown::Both).context("can not close")
            });
            let done = self.measure_throughput(span, &|| read.load(Ordering::Relaxed));
            stop.store(true, Ordering::Relaxed);
            reader.join().map_err(|_| anyhow!("the reader panicked"))??;
            done
        })
    }

    /// Counts the bytes that arrive during `span`, after a warm-up.
    fn measure_throughput(&self, span: Duration, arrived: &dyn Fn() -> u64) -> Result<LoadResult> {
        std::thread::sleep(WARM_UP_PERIOD);
        let (watch, before) = (CpuStopwatch::start(&self.hops)?, arrived());
        std::thread::sleep(span);
        watch.stop(arrived() - before, LatencySamples::default())
    }

    /// Opens new connections with one request each, from a few closed-loop clients.
    pub(crate) fn connects(&self, request: &[u8], span: Duration) -> Result<LoadResult> {
        block_on_local(async {
            let latency = Rc::new(RefCell::new(LatencySamples::default()));
            let mut tasks = JoinSet::new();
            for _ in 0..CONNECT_CONCURRENCY {
                let (entry, request, latency) = (self.entry, request.to_vec(), Rc::clone(&latency));
                tasks.spawn_local(async move {
                    let mut answer = response_buffer();
                    loop {
                        let start = Instant::now();
                        send_request(&mut open(entry).await?, &request, &mut answer).await?;
                        latency.borrow_mut().push(start.elapsed());
                    }
                });
            }
            tokio::time::sleep(WARM_UP_PERIOD).await;
            let watch = CpuStopwatch::start(&self.hops)?;
            latency.take();
            tokio::time::sleep(span).await;
            let latency = latency.take();
            let done = watch.stop(latency.len() as u64, latency)?;
            check_still_running(&mut tasks)?;
            Ok(done)
        })
    }

    /// Opens connections with one request each, lets them idle, and returns each hop's resident memory.
    pub(crate) fn idle(&self, connections: usize, rest: Duration) -> Result<Vec<u64>> {
        block_on_local(async {
            let mut open_now = Vec::with_capacity(connections);
            let mut answer = response_buffer();
            for _ in 0..connections {
                let mut stream = open(self.entry).await?;
                round_trip(&mut stream, &mut answer).await?;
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
        streams.iter_mut().try_for_each(|stream| receive(stream, &mut response_buffer()))?;
    }
    Ok(())
}

fn send(stream: &mut std::net::TcpStream) -> Result<()> {
    stream.write_all(REQUEST).context("the connection broke")
}

fn receive(stream: &mut std::net::TcpStream, answer: &mut [u8]) -> Result<()> {
    let mut have = 0;
    while !is_complete_response(&answer[..have])? {
        have += nonzero_read(stream.read(&mut answer[have..]))?;
    }
    Ok(())
}

/// Sends one connection's share of the schedule: every `PACED_CONNECTIONS`th request.
fn keep_pace(
    stream: &mut std::net::TcpStream,
    first: u32,
    rate: u32,
    start: Instant,
    span: Duration,
) -> Result<LatencySamples> {
    // Reduce the timer slack, or the kernel may wake the thread 50 us late.
    rustix::thread::set_current_timer_slack(std::num::NonZeroU64::new(1))?;
    let mut latency = LatencySamples::default();
    let mut answer = response_buffer();
    for number in (first..).step_by(PACED_CONNECTIONS as usize) {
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
