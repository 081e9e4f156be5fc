//! Bytes from socket to socket, unread: a gateway's passthrough and captured connections that are no import.
//!
//! A direction begins with plain copies (a short exchange never pays for a pipe). Once it moved 64 KiB, and for as long
//! as its bytes come in large pieces, it goes through a pipe by `splice(2)`, in the kernel; small messages are cheaper
//! copied, however many they are. Pipes are pooled and bounded; a direction without one, or a kernel that refuses, goes
//! on copying. A direction at rest holds neither buffer nor pipe.
//!
//! The kernel grants each user a share of memory for pipes (`pipe-user-pages-soft`, 64 MiB), which on a Kubernetes node all pods
//! of that user id have together. Beyond it a pipe is made, and holds next to nothing. Such a one is not used.
//!
//! A stream that goes on and on is taken in larger pieces yet: the socket is then not ready before a MiB has come, for
//! at most two or three milliseconds.
//!
//! Urgent data (RFC 6093) is passed on among the rest, and not as urgent: splicing stops at its mark, and a copy passes it.

mod half_close;
mod sockets;

use crate::io::byte_count::Traffic;
use crate::io::linger::reset_on_drop;
use crate::io::poll_on_wake::on_call;
use crate::io::recv_lowat::LowWater;
use crate::io::tcp_stream::PLAIN;
use half_close::{CopyError, Half};
use rustix::io::{Errno, ioctl_fionread};
use rustix::net::sockopt::set_socket_oobinline;
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_getpipe_size, fcntl_setpipe_size, pipe_with, splice};
use sealane_runtime::monotonic_clock::now_ms;
use sockets::{Sink, Source};
use std::io;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// No client's part of a mutual handshake is so short, beside a mere change_cipher_spec.
const FEW: u64 = 64;
/// What a direction moves by copies before it takes a pipe.
const COPY_FIRST: u64 = 64 * 1024;
/// Pieces from here on are worth a pipe: what a full TLS record carries.
const LARGE: usize = 16 * 1024;
/// The wished capacity of a pipe; the kernel may give less to unprivileged processes.
const PIPE_SIZE: usize = 1024 * 1024;
const FALLBACK_PIPE_SIZE: usize = 256 * 1024;
/// A pipe that holds less than a copy takes at once is no gain.
const LEAST_PIPE_SIZE: usize = PLAIN;
/// How long no other pipe is asked for after one that is of no use, in milliseconds.
const PIPE_PAUSE_MS: u64 = 1_000;
/// The most idle pipes that are kept.
const KEPT: usize = 16;

/// What a direction moves in large pieces before it is a stream, of which larger pieces yet are waited for.
const STREAM: usize = 1024 * 1024;
/// A stream's pieces, in bytes: the larger, the less each costs. As much as a pipe holds.
const AT_LEAST: i32 = 1024 * 1024;
/// What is left of a stream below this is worth waiting for more.
const CRUMBS: u64 = 256 * 1024;
/// How long a smaller piece of a stream may wait for more, its last one too. (The clock ticks in milliseconds.)
const LONGEST_WAIT: Duration = Duration::from_millis(3);
/// What comes in so long at the least while a stream goes on: 43 MB/s. Less is not worth the wait.
const GOES_ON: usize = 128 * 1024;

/// Which way bytes count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Sent,
    Received,
}

/// The pipes of a process.
#[derive(Debug)]
pub(crate) struct Pipes {
    limit: usize,
    out: AtomicUsize,
    opened: AtomicUsize,
    streams: AtomicUsize,
    idle: Mutex<Vec<Pipe>>,
    /// What a new one should hold.
    size: usize,
    /// Until when no new one is asked for.
    scarce_until: AtomicU64,
}

#[derive(Debug)]
struct Pipe {
    read: OwnedFd,
    write: OwnedFd,
    size: usize,
}

impl Pipe {
    fn open(wished: usize) -> io::Result<Self> {
        let (read, write) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        let size = fcntl_setpipe_size(&write, wished)
            .or_else(|_| fcntl_setpipe_size(&write, FALLBACK_PIPE_SIZE.min(wished)))
            .or_else(|_| fcntl_getpipe_size(&write))?;
        if size < LEAST_PIPE_SIZE {
            let why =
                format!("the kernel grants a pipe of {size} bytes only: this user id has used up its share");
            return Err(io::Error::other(why));
        }
        Ok(Pipe { read, write, size })
    }
}

/// An empty pipe on loan. Given back by [`Loan::give_back`]; one that is dropped is closed, because it may hold bytes.
struct Loan<'a> {
    pipe: Option<Pipe>,
    pipes: &'a Pipes,
}

impl Pipes {
    /// At most `limit` pipes in use at a time; 0 turns splicing off.
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Self::of_size(limit, PIPE_SIZE)
    }

    fn of_size(limit: usize, size: usize) -> Arc<Self> {
        Arc::new(Pipes {
            limit,
            out: AtomicUsize::new(0),
            opened: AtomicUsize::new(0),
            streams: AtomicUsize::new(0),
            idle: Mutex::default(),
            size,
            scarce_until: AtomicU64::new(0),
        })
    }

    /// How many are in use.
    pub(crate) fn in_use(&self) -> usize {
        self.out.load(Ordering::Relaxed)
    }

    /// How many were ever opened.
    pub(crate) fn opened(&self) -> usize {
        self.opened.load(Ordering::Relaxed)
    }

    /// How many times a direction was a stream, taken in larger pieces.
    pub(crate) fn streams(&self) -> usize {
        self.streams.load(Ordering::Relaxed)
    }

    fn borrow(&self) -> Option<Loan<'_>> {
        if self.out.fetch_add(1, Ordering::Relaxed) >= self.limit {
            self.out.fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        let mut loan = Loan { pipe: None, pipes: self };
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        loan.pipe = idle.or_else(|| self.open());
        loan.pipe.is_some().then_some(loan)
    }

    /// A new one, unless there was none a moment ago: to ask costs as much as to copy what would go through it.
    fn open(&self) -> Option<Pipe> {
        let now = now_ms();
        if now < self.scarce_until.load(Ordering::Relaxed) {
            return None;
        }
        self.opened.fetch_add(1, Ordering::Relaxed);
        Pipe::open(self.size)
            .inspect_err(|error| {
                self.scarce_until.store(now + PIPE_PAUSE_MS, Ordering::Relaxed);
                tracing::debug!(%error, "cannot create a pipe for splicing: copying instead");
            })
            .ok()
    }
}

impl Loan<'_> {
    fn give_back(mut self) {
        let mut idle = self.pipes.idle.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() < KEPT {
            idle.extend(self.pipe.take());
        }
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.pipes.out.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Passes bytes both ways until both directions ended. `traffic.sent` counts from `near` to `far`; `begun` is called
/// when `near` has said more than a few bytes. Both are non-blocking, and known to no reactor ([`TcpStream::into_std`]).
///
/// If one socket died after it had closed in order, the drop of the other is a reset: the proxy behind it must free its side too.
///
/// # Errors
/// When one side breaks, after what it had sent was passed on; the caller drops both.
///
/// [`TcpStream::into_std`]: tokio::net::TcpStream::into_std
pub(crate) async fn pass(
    near: &TcpStream,
    far: &TcpStream,
    traffic: &Traffic,
    pipes: &Pipes,
    begun: impl FnOnce() + Send,
) -> io::Result<()> {
    for socket in [near, far] {
        // Else the urgent byte would be missing.
        set_socket_oobinline(socket, true)?;
        // Also where nobody is left to say so, as when the process is killed.
        reset_on_drop(socket);
    }
    let sent = pin!(on_call(one_way(Source::of(near), Sink::of(far), traffic, Way::Sent, pipes, begun)));
    let received =
        pin!(on_call(one_way(Source::of(far), Sink::of(near), traffic, Way::Received, pipes, || ())));
    half_close::run([Half::new(near, sent), Half::new(far, received)], traffic).await
}

/// Says something to a socket of [`pass`] before that begins.
///
/// # Errors
/// When it breaks.
pub(crate) async fn say(socket: &TcpStream, bytes: &[u8]) -> io::Result<()> {
    Sink::of(socket).write_all(bytes).await
}

async fn one_way(
    mut from: Source<'_>,
    mut to: Sink<'_>,
    traffic: &Traffic,
    way: Way,
    pipes: &Pipes,
    begun: impl FnOnce(),
) -> Result<(), CopyError> {
    let mut begun = Some(begun);
    let count = |n: usize| match way {
        Way::Sent => traffic.sent(n),
        Way::Received => traffic.received(n),
    };
    let mut moved = 0u64;
    let (mut may_splice, mut large, mut streak) = (pipes.limit > 0, false, 0);
    // Whether the last splice found nothing.
    let mut nothing = false;
    loop {
        if may_splice && large && moved >= COPY_FIRST {
            from.readable().await.map_err(CopyError::Read)?;
            if let Some(loan) = pipes.borrow() {
                match spliced(&mut from, &mut to, loan, &mut streak, &count).await? {
                    Spliced::Stopped => large = false,
                    // The copy before had taken what there was. Where there is something again, and again nothing that can
                    // be spliced, it must be copied.
                    Spliced::Idle(0) => large = !std::mem::replace(&mut nothing, true),
                    Spliced::Idle(run) => (large, nothing) = (run >= LARGE, false),
                    Spliced::Refused => may_splice = false,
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
        if moved >= FEW
            && let Some(begun) = begun.take()
        {
            begun();
        }
        (large, nothing) = (n >= LARGE, false);
        streak = 0;
        count(n);
        // A saturated pair of sockets is ready for ever: others of this worker must get their turn.
        tokio::task::coop::consume_budget().await;
    }
}

enum Spliced {
    /// The sender closed, maybe behind a mark of urgent data that only a copy passes.
    Stopped,
    /// Nothing to read just now: the pipe went back. So much was moved since there was.
    Idle(usize),
    /// The kernel does not splice these sockets.
    Refused,
}

async fn spliced(
    from: &mut Source<'_>,
    to: &mut Sink<'_>,
    loan: Loan<'_>,
    streak: &mut usize,
    count: &impl Fn(usize),
) -> Result<Spliced, CopyError> {
    let Some(pipe) = &loan.pipe else { return Ok(Spliced::Refused) };
    let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
    let socket = from.socket;
    let mut low_water = LowWater::of(socket);
    // What was moved, and what since the last wait.
    let (mut run, mut since) = (0, 0);
    // Whether the socket said that it is ready. What waits below a raised mark it does not tell of.
    let mut told = true;
    loop {
        // The pipe is empty here, so "would block" speaks of the socket alone.
        let filled = match splice(socket, None, &pipe.write, None, pipe.size, flags).map_err(io::Error::from)
        {
            Ok(0) => {
                loan.give_back();
                return Ok(Spliced::Stopped);
            }
            Ok(n) => n,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(error) if run == 0 && refused(&error) => return Ok(Spliced::Refused),
            Err(error) => return Err(CopyError::Read(error)),
        };
        (run, since, *streak) = (run + filled, since + filled, *streak + filled);
        drain(&pipe.read, to, filled, flags, count).await.map_err(CopyError::Write)?;
        // Crumbs of a stream are worth waiting for more. How large the piece was says nothing: small packets fill a pipe early.
        let raised = low_water.raised();
        if filled == 0 || (raised && ioctl_fionread(socket).is_ok_and(|left| left < CRUMBS)) {
            if raised && since < GOES_ON && (!told || filled == 0) {
                // The stream pauses, or has something that can not be spliced. What came before the mark was taken back is
                // looked for once more.
                low_water.lower();
                *streak = 0;
                (since, told) = (0, true);
                continue;
            }
            if !raised {
                if *streak < STREAM || low_water.raise(AT_LEAST).is_err() {
                    // It said that it is ready, and has nothing: it must be waited for, and not asked again and again.
                    from.forget();
                    loan.give_back();
                    return Ok(Spliced::Idle(run));
                }
                loan.pipes.streams.fetch_add(1, Ordering::Relaxed);
            }
            since = 0;
            from.forget();
            told = match tokio::time::timeout(LONGEST_WAIT, from.readable()).await {
                Ok(readable) => readable.map(|()| true).map_err(CopyError::Read)?,
                Err(_) => false,
            };
            from.forget();
        }
        // A saturated pair of sockets is ready for ever: others of this worker must get their turn.
        tokio::task::coop::consume_budget().await;
    }
}

/// Moves what is in a pipe to its socket.
async fn drain(
    pipe: &OwnedFd,
    to: &mut Sink<'_>,
    mut left: usize,
    flags: SpliceFlags,
    count: &impl Fn(usize),
) -> io::Result<()> {
    let mut was_short = false;
    while left > 0 {
        let write = |socket: &TcpStream| {
            let spliced = splice(pipe, None, socket, None, left, flags);
            match (std::mem::replace(&mut was_short, spliced.is_ok()), spliced) {
                // A short splice may have swallowed the socket's first error, so this one does not prove a FIN.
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

fn refused(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported | io::ErrorKind::PermissionDenied
    )
}

#[cfg(test)]
mod tests;
