//! Socket-to-socket forwarding without inspection: a gateway's passthrough, and captured connections that are not to an
//! import.
//!
//! A direction starts with plain copies, so a short exchange never pays for a pipe. After 64 KiB, and while its data comes
//! in large chunks, it uses `splice(2)` through a pipe. Small messages are always cheaper to copy. Pipes are pooled and
//! bounded; without one, or if the kernel refuses, the direction keeps copying. An idle direction holds neither buffer nor
//! pipe.
//!
//! The kernel limits pipe memory per user (`pipe-user-pages-soft`, 64 MiB), and on a Kubernetes node all pods of that user
//! id share it. Beyond the limit a new pipe has almost no capacity, and is not used.
//!
//! A sustained bulk transfer is read in still larger chunks: the socket becomes readable only after 1 MiB has arrived, or
//! after two or three milliseconds.
//!
//! TCP urgent data (RFC 6093) is forwarded inline, without the urgent flag: splicing stops at the urgent mark, and a plain
//! copy gets past it.

mod half_close;
mod sockets;

use crate::io::byte_count::ByteCounters;
use crate::io::linger::reset_on_drop;
use crate::io::poll_on_wake::poll_on_wake;
use crate::io::recv_lowat::LowWaterMark;
use crate::io::tcp_stream::MAX_PLAINTEXT_CHUNK;
use half_close::{CopyError, SpliceHalf};
use rustix::io::{Errno, ioctl_fionread};
use rustix::net::sockopt::set_socket_oobinline;
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_getpipe_size, fcntl_setpipe_size, pipe_with, splice};
use sealane_runtime::monotonic_clock::now_ms;
use sockets::{SpliceSink, SpliceSource};
use std::io;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The minimum size of the messages with which a client continues an mTLS handshake, not counting a bare change_cipher_spec.
const MIN_HANDSHAKE_BYTES: usize = 64;
/// The bytes that a direction copies before it takes a pipe.
const COPY_BEFORE_SPLICE_BYTES: u64 = 64 * 1024;
/// Chunks of at least this size are worth splicing: the payload of a full TLS record.
const MIN_SPLICE_CHUNK_BYTES: usize = 16 * 1024;
/// The requested capacity of a pipe. The kernel may grant less to unprivileged processes.
const PIPE_SIZE: usize = 1024 * 1024;
const FALLBACK_PIPE_SIZE: usize = 256 * 1024;
/// The smallest usable pipe. Splicing through a pipe smaller than the copy buffer is no faster than copying.
const MIN_PIPE_SIZE: usize = MAX_PLAINTEXT_CHUNK;
/// How long to wait before creating a pipe again after a failure.
const PIPE_RETRY_DELAY_MS: u64 = 1_000;
/// The maximum number of idle pipes in the pool.
const MAX_IDLE_PIPES: usize = 16;

/// After this many bytes in large chunks, a direction counts as a bulk transfer, and raises its socket's low-water mark to
/// read larger chunks.
const BULK_THRESHOLD_BYTES: usize = 1024 * 1024;
/// The socket's low-water mark (`SO_RCVLOWAT`) during a bulk transfer, equal to the capacity of a pipe. Larger chunks cost
/// less per byte.
const BULK_LOW_WATER_BYTES: i32 = 1024 * 1024;
/// If fewer bytes than this remain in the socket's receive queue, a bulk transfer waits for more before it splices again.
const BULK_REMAINDER_BYTES: u64 = 256 * 1024;
/// How long a smaller chunk of a bulk transfer, including its last, may wait for more data. The timer has millisecond
/// resolution.
const MAX_BATCH_DELAY: Duration = Duration::from_millis(3);
/// The bytes that must arrive within `MAX_BATCH_DELAY` for a bulk transfer to keep batching reads: 43 MB/s. At a lower rate
/// the wait is not worth it.
const MIN_BULK_PROGRESS_BYTES: usize = 128 * 1024;

/// Which byte counter a direction updates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CountDirection {
    Sent,
    Received,
}

/// The pipe pool of a process.
#[derive(Debug)]
pub(crate) struct PipePool {
    limit: usize,
    borrowed: AtomicUsize,
    opened: AtomicUsize,
    streams: AtomicUsize,
    idle: Mutex<Vec<Pipe>>,
    /// The capacity to request for a new pipe.
    size: usize,
    /// No new pipe is created before this time.
    retry_after_ms: AtomicU64,
}

#[derive(Debug)]
struct Pipe {
    read: OwnedFd,
    write: OwnedFd,
    size: usize,
}

impl Pipe {
    fn open(requested: usize) -> io::Result<Self> {
        let (read, write) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        let size = fcntl_setpipe_size(&write, requested)
            .or_else(|_| fcntl_setpipe_size(&write, FALLBACK_PIPE_SIZE.min(requested)))
            .or_else(|_| fcntl_getpipe_size(&write))?;
        if size < MIN_PIPE_SIZE {
            let why = format!(
                "the kernel grants a pipe of only {size} bytes: this user id has reached its pipe buffer limit"
            );
            return Err(io::Error::other(why));
        }
        Ok(Pipe { read, write, size })
    }
}

/// An empty pipe borrowed from the pool. Return it with [`PipeLoan::give_back`]. A dropped one is closed, because it may
/// hold bytes.
struct PipeLoan<'a> {
    pipe: Option<Pipe>,
    pipes: &'a PipePool,
}

impl PipePool {
    /// Creates a pool with at most `limit` pipes in use; 0 disables splicing.
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Self::of_size(limit, PIPE_SIZE)
    }

    fn of_size(limit: usize, size: usize) -> Arc<Self> {
        Arc::new(PipePool {
            limit,
            borrowed: AtomicUsize::new(0),
            opened: AtomicUsize::new(0),
            streams: AtomicUsize::new(0),
            idle: Mutex::default(),
            size,
            retry_after_ms: AtomicU64::new(0),
        })
    }

    /// The number of pipes in use.
    pub(crate) fn in_use(&self) -> usize {
        self.borrowed.load(Ordering::Relaxed)
    }

    /// The number of pipes ever opened.
    pub(crate) fn opened(&self) -> usize {
        self.opened.load(Ordering::Relaxed)
    }

    /// How many times a direction of a forwarded connection switched to bulk transfer, which reads in larger chunks.
    pub(crate) fn streams(&self) -> usize {
        self.streams.load(Ordering::Relaxed)
    }

    fn borrow(&self) -> Option<PipeLoan<'_>> {
        if self.borrowed.fetch_add(1, Ordering::Relaxed) >= self.limit {
            self.borrowed.fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        let mut loan = PipeLoan { pipe: None, pipes: self };
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        loan.pipe = idle.or_else(|| self.open());
        loan.pipe.is_some().then_some(loan)
    }

    /// Creates a pipe, unless that failed recently: the attempt costs as much as copying the data.
    fn open(&self) -> Option<Pipe> {
        let now = now_ms();
        if now < self.retry_after_ms.load(Ordering::Relaxed) {
            return None;
        }
        self.opened.fetch_add(1, Ordering::Relaxed);
        Pipe::open(self.size)
            .inspect_err(|error| {
                self.retry_after_ms.store(now + PIPE_RETRY_DELAY_MS, Ordering::Relaxed);
                tracing::debug!(%error, "cannot create a pipe for splicing: copying instead");
            })
            .ok()
    }
}

impl PipeLoan<'_> {
    fn give_back(mut self) {
        let mut idle = self.pipes.idle.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() < MAX_IDLE_PIPES {
            idle.extend(self.pipe.take());
        }
    }
}

impl Drop for PipeLoan<'_> {
    fn drop(&mut self) {
        self.pipes.borrowed.fetch_sub(1, Ordering::Relaxed);
    }
}

/// An observer for [`splice_bidirectional`] that calls `notify` once `near` has sent more than a few bytes.
pub(crate) fn progress_observer(notify: impl FnOnce()) -> impl FnMut(&[u8]) {
    let (mut notify, mut missing) = (Some(notify), MIN_HANDSHAKE_BYTES);
    move |bytes: &[u8]| {
        missing = missing.saturating_sub(bytes.len());
        if let Some(notify) = notify.take_if(|_| missing == 0) {
            notify();
        }
    }
}

/// Forwards bytes both ways until both directions have ended. `traffic.sent` counts from `near` to `far`. `observer` sees
/// at least the first 64 KiB from `near`, after they were forwarded. Both sockets must be non-blocking and not registered with a reactor
/// ([`TcpStream::into_std`]).
///
/// If one socket died after a graceful close, the other is reset on drop, so that the proxy behind it frees its side too.
///
/// # Errors
/// Fails when one side breaks, after its data has been forwarded. The caller drops both sockets.
///
/// [`TcpStream::into_std`]: tokio::net::TcpStream::into_std
pub(crate) fn splice_bidirectional(
    near: &TcpStream,
    far: &TcpStream,
    traffic: &ByteCounters,
    pipes: &PipePool,
    observer: impl FnMut(&[u8]) + Send,
) -> impl Future<Output = io::Result<()>> {
    splice_observed(near, far, traffic, pipes, observer, |_| ())
}

/// Like [`splice_bidirectional`], with an observer of the bytes from `far` too.
pub(crate) async fn splice_observed(
    near: &TcpStream,
    far: &TcpStream,
    traffic: &ByteCounters,
    pipes: &PipePool,
    observer: impl FnMut(&[u8]) + Send,
    far_observer: impl FnMut(&[u8]) + Send,
) -> io::Result<()> {
    for socket in [near, far] {
        // Receive TCP urgent data inline, or the urgent byte would be lost.
        set_socket_oobinline(socket, true)?;
        // Make a close send a reset until forwarding ends cleanly. This also covers a killed process.
        reset_on_drop(socket);
    }
    let sent = pin!(poll_on_wake(splice_direction(
        SpliceSource::of(near),
        SpliceSink::of(far),
        traffic,
        CountDirection::Sent,
        pipes,
        observer
    )));
    let received = pin!(poll_on_wake(splice_direction(
        SpliceSource::of(far),
        SpliceSink::of(near),
        traffic,
        CountDirection::Received,
        pipes,
        far_observer
    )));
    half_close::run([SpliceHalf::new(near, sent), SpliceHalf::new(far, received)], traffic).await
}

/// Writes to a socket before [`splice_bidirectional`] starts.
///
/// # Errors
/// Fails on a socket error.
pub(crate) async fn write_initial(socket: &TcpStream, bytes: &[u8]) -> io::Result<()> {
    SpliceSink::of(socket).write_all(bytes).await
}

async fn splice_direction(
    mut from: SpliceSource<'_>,
    mut to: SpliceSink<'_>,
    traffic: &ByteCounters,
    direction: CountDirection,
    pipes: &PipePool,
    mut observer: impl FnMut(&[u8]),
) -> Result<(), CopyError> {
    let count = |n: usize| match direction {
        CountDirection::Sent => traffic.sent(n),
        CountDirection::Received => traffic.received(n),
    };
    let mut moved = 0u64;
    let (mut may_splice, mut large, mut streak) = (pipes.limit > 0, false, 0);
    // Whether the last splice found no data.
    let mut was_empty = false;
    loop {
        if may_splice && large && moved >= COPY_BEFORE_SPLICE_BYTES {
            from.readable().await.map_err(CopyError::Read)?;
            if let Some(loan) = pipes.borrow() {
                match splice_run(&mut from, &mut to, loan, &mut streak, &count).await? {
                    SpliceOutcome::Stopped => large = false,
                    // Nothing was spliced. The first time, the previous copy may just have drained the socket. If the socket
                    // is readable again and still nothing can be spliced, fall back to copying.
                    SpliceOutcome::Idle(0) => large = !std::mem::replace(&mut was_empty, true),
                    SpliceOutcome::Idle(run) => (large, was_empty) = (run >= MIN_SPLICE_CHUNK_BYTES, false),
                    SpliceOutcome::Unsupported => may_splice = false,
                }
                continue;
            }
        }
        let (buffer, n) = from.read().await.map_err(CopyError::Read)?;
        if n == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..n]).await.map_err(CopyError::Write)?;
        moved += n as u64;
        observer(&buffer[..n]);
        (large, was_empty) = (n >= MIN_SPLICE_CHUNK_BYTES, false);
        streak = 0;
        count(n);
        // A saturated pair of sockets is always ready, so yield to the other tasks of this worker.
        tokio::task::coop::consume_budget().await;
    }
}

enum SpliceOutcome {
    /// The sender closed, or `splice` stopped at a TCP urgent data mark, which only an ordinary read can get past.
    Stopped,
    /// The socket has no more data, and the pipe was returned to the pool. The value is the number of bytes spliced since
    /// the pipe was taken.
    Idle(usize),
    /// The kernel does not splice these sockets.
    Unsupported,
}

async fn splice_run(
    from: &mut SpliceSource<'_>,
    to: &mut SpliceSink<'_>,
    loan: PipeLoan<'_>,
    streak: &mut usize,
    count: &impl Fn(usize),
) -> Result<SpliceOutcome, CopyError> {
    let Some(pipe) = &loan.pipe else { return Ok(SpliceOutcome::Unsupported) };
    let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
    let socket = from.socket;
    let mut low_water = LowWaterMark::of(socket);
    // `run` counts the bytes spliced in this call, and `since` those spliced since the last wait for data.
    let (mut run, mut since) = (0, 0);
    // Whether the last wait ended because the socket became readable, not by timeout. The socket does not become readable
    // for less data than its raised low-water mark.
    let mut was_ready = true;
    loop {
        // The pipe is empty here, so `WouldBlock` from `splice` means that the socket has no data, not that the pipe is
        // full.
        let filled = match splice(socket, None, &pipe.write, None, pipe.size, flags).map_err(io::Error::from)
        {
            Ok(0) => {
                loan.give_back();
                return Ok(SpliceOutcome::Stopped);
            }
            Ok(n) => n,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(error) if run == 0 && is_unsupported(&error) => return Ok(SpliceOutcome::Unsupported),
            Err(error) => return Err(CopyError::Read(error)),
        };
        (run, since, *streak) = (run + filled, since + filled, *streak + filled);
        drain_pipe(&pipe.read, to, filled, flags, count).await.map_err(CopyError::Write)?;
        // Wait for more data if only a small remainder is left in the socket. The size of the spliced chunk does not show
        // that, because small packets fill a pipe early.
        let raised = low_water.raised();
        if filled == 0 || (raised && ioctl_fionread(socket).is_ok_and(|left| left < BULK_REMAINDER_BYTES)) {
            if raised && since < MIN_BULK_PROGRESS_BYTES && (!was_ready || filled == 0) {
                // The bulk transfer has paused, or has data that cannot be spliced. Lower the socket's low-water mark, and
                // check once more for data that arrived before that.
                low_water.lower();
                *streak = 0;
                (since, was_ready) = (0, true);
                continue;
            }
            if !raised {
                if *streak < BULK_THRESHOLD_BYTES || low_water.raise(BULK_LOW_WATER_BYTES).is_err() {
                    // The socket reported readiness but is empty. Clear the readiness to avoid a busy loop.
                    from.deregister();
                    loan.give_back();
                    return Ok(SpliceOutcome::Idle(run));
                }
                loan.pipes.streams.fetch_add(1, Ordering::Relaxed);
            }
            since = 0;
            from.deregister();
            was_ready = match tokio::time::timeout(MAX_BATCH_DELAY, from.readable()).await {
                Ok(readable) => readable.map(|()| true).map_err(CopyError::Read)?,
                Err(_) => false,
            };
            from.deregister();
        }
        // A saturated pair of sockets is always ready, so yield to the other tasks of this worker.
        tokio::task::coop::consume_budget().await;
    }
}

/// Moves the contents of a pipe to its socket.
async fn drain_pipe(
    pipe: &OwnedFd,
    to: &mut SpliceSink<'_>,
    mut left: usize,
    flags: SpliceFlags,
    count: &impl Fn(usize),
) -> io::Result<()> {
    let mut was_short = false;
    while left > 0 {
        let write = |socket: &TcpStream| {
            let spliced = splice(pipe, None, socket, None, left, flags);
            match (std::mem::replace(&mut was_short, spliced.is_ok()), spliced) {
                // A partial splice may have consumed the socket's first error. So this `EPIPE` does not prove that the peer
                // sent a FIN: report a reset.
                (true, Err(Errno::PIPE)) => Err(Errno::CONNRESET.into()),
                (_, spliced) => Ok(spliced?),
            }
        };
        let n = to.write(write).await?;
        if n == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        left -= n;
        count(n);
    }
    Ok(())
}

fn is_unsupported(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported | io::ErrorKind::PermissionDenied
    )
}

#[cfg(test)]
mod tests;
