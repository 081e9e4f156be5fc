//! The source and sink sockets of one direction. Each is registered with epoll only while it is waited for.
//!
//! Tokio's own streams register for reading and writing at once. Every packet that arrives while the sink is full then wakes
//! a worker for nothing, which would be more than half of a bulk transfer's cost at a gateway.
#![allow(unsafe_code)]

use crate::io::tcp_stream::Lent;
use rustix::io::Errno;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::{AsyncFd, AsyncFdReadyGuard};

/// How often a blocked write is retried when no file descriptor is left to register.
const UNTOLD: Duration = Duration::from_millis(5);
/// The events of a source: data, and the urgent data mark, at which every read ends.
const BYTES: Interest = Interest::READABLE.add(Interest::PRIORITY);

/// A socket to read from.
#[derive(Debug)]
pub(super) struct Source<'a> {
    pub(super) socket: &'a TcpStream,
    told: Option<AsyncFd<BorrowedFd<'a>>>,
}

impl<'a> Source<'a> {
    /// Wraps a socket that no reactor has registered.
    pub(super) fn of(socket: &'a TcpStream) -> Self {
        Source { socket, told: None }
    }

    /// Waits until the socket is readable, according to its low-water mark.
    ///
    /// # Errors
    /// Fails if the socket cannot be registered.
    pub(super) async fn readable(&mut self) -> io::Result<()> {
        self.ready().await.map(drop)
    }

    /// Waits for data, and reads it into a pooled buffer.
    ///
    /// # Errors
    /// Fails on a socket error.
    pub(super) async fn read(&mut self) -> io::Result<(Lent, usize)> {
        let mut socket = self.socket;
        loop {
            let mut ready = self.ready().await?;
            let mut buffer = Lent::take();
            match socket.read(&mut buffer) {
                Ok(n) => {
                    // A short read drained the socket, unless it stopped at an urgent mark. Later data raises a new event.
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

    /// Deregisters the socket. The next wait registers it again, and sees all queued data.
    pub(super) fn forget(&mut self) {
        self.told = None;
    }
}

/// A socket to write to.
#[derive(Debug)]
pub(super) struct Sink<'a> {
    socket: &'a TcpStream,
    /// Set once the socket was full. It uses a duplicate descriptor, since the socket may also be registered as a source.
    told: Option<AsyncFd<OwnedFd>>,
}

impl<'a> Sink<'a> {
    /// Wraps a socket that no reactor has registered.
    pub(super) fn of(socket: &'a TcpStream) -> Self {
        Sink { socket, told: None }
    }

    /// Writes as soon as the socket is writable.
    ///
    /// # Errors
    /// Fails on a socket error.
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
                        // Running out of descriptors must not break an open connection.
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

    /// Writes all bytes.
    ///
    /// # Errors
    /// Fails on a socket error.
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
