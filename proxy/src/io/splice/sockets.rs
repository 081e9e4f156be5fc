//! The two ends of a direction: a socket that is read and one that is written, each told of when, and only when, it is waited
//! for.
//!
//! What tokio's own streams are told of is both at once, and every packet that comes in while the way out is full wakes a
//! worker for nothing: of a stream's cost at a gateway that was the larger half.
#![allow(unsafe_code)]

use crate::io::tcp_stream::Lent;
use rustix::io::Errno;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::{AsyncFd, AsyncFdReadyGuard};

/// How long a write waits for room where no descriptor is left to be told of it by.
const UNTOLD: Duration = Duration::from_millis(5);
/// What a source is told of: bytes, and a mark of urgent data among them, at which every read ends.
const BYTES: Interest = Interest::READABLE.add(Interest::PRIORITY);

/// A socket to read from.
#[derive(Debug)]
pub(super) struct Source<'a> {
    pub(super) socket: &'a TcpStream,
    told: Option<AsyncFd<BorrowedFd<'a>>>,
}

impl<'a> Source<'a> {
    /// One that nobody else waits for.
    pub(super) fn of(socket: &'a TcpStream) -> Self {
        Source { socket, told: None }
    }

    /// Waits until there is something to read, as far as the socket's low-water mark says.
    ///
    /// # Errors
    /// When it can not be waited for.
    pub(super) async fn readable(&mut self) -> io::Result<()> {
        self.ready().await.map(drop)
    }

    /// Reads as soon as there is something, into a buffer that is lent then.
    ///
    /// # Errors
    /// When reading fails.
    pub(super) async fn read(&mut self) -> io::Result<(Lent, usize)> {
        let mut socket = self.socket;
        loop {
            let mut ready = self.ready().await?;
            let mut buffer = Lent::take();
            match socket.read(&mut buffer) {
                Ok(n) => {
                    // A short read took all that there was, or all before a mark: what comes later is told of, and need
                    // not be looked for.
                    if n > 0 && n < buffer.len() && !ready.ready().is_priority() {
                        ready.clear_ready();
                    }
                    return Ok((buffer, n));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready.clear_ready(),
                Err(error) => return Err(error),
            }
        }
    }

    async fn ready(&mut self) -> io::Result<AsyncFdReadyGuard<'_, BorrowedFd<'a>>> {
        let told = match &mut self.told {
            Some(told) => told,
            none => {
                // SAFETY: the descriptor is borrowed for as long as the registration may last.
                let told = unsafe { AsyncFd::register_with_interest(self.socket.as_fd(), BYTES) };
                none.insert(told?)
            }
        };
        told.ready(BYTES).await
    }

    /// Wants to be told of nothing until it is waited for again, and then of all that there is.
    pub(super) fn forget(&mut self) {
        self.told = None;
    }
}

/// A socket to write to.
#[derive(Debug)]
pub(super) struct Sink<'a> {
    socket: &'a TcpStream,
    /// From when on it was full once. By another descriptor: the socket may be waited for as a source, too.
    told: Option<AsyncFd<OwnedFd>>,
}

impl<'a> Sink<'a> {
    /// One that nobody else waits for.
    pub(super) fn of(socket: &'a TcpStream) -> Self {
        Sink { socket, told: None }
    }

    /// Writes as soon as there is room.
    ///
    /// # Errors
    /// When writing fails.
    pub(super) async fn write<T>(
        &mut self,
        mut write: impl FnMut(&TcpStream) -> io::Result<T>,
    ) -> io::Result<T> {
        if self.told.is_none() {
            match write(self.socket) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                done => return done,
            }
        }
        loop {
            let told = match &mut self.told {
                Some(told) => told,
                none => {
                    let other = match rustix::io::fcntl_dupfd_cloexec(self.socket, 0) {
                        Ok(other) => other,
                        // Whoever has a connection keeps it.
                        Err(Errno::MFILE | Errno::NFILE) => {
                            tokio::time::sleep(UNTOLD).await;
                            match write(self.socket) {
                                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                                done => return done,
                            }
                        }
                        Err(error) => return Err(error.into()),
                    };
                    // SAFETY: the registration owns the descriptor.
                    let told = unsafe { AsyncFd::register_with_interest(other, Interest::WRITABLE) };
                    none.insert(told?)
                }
            };
            if let Ok(done) = told.writable().await?.try_io(|_| write(self.socket)) {
                return done;
            }
        }
    }

    /// Writes all of it.
    ///
    /// # Errors
    /// When writing fails.
    pub(super) async fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.write(|mut socket| socket.write(bytes)).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                n => bytes = &bytes[n..],
            }
        }
        Ok(())
    }
}
