//! The source and sink sockets of one direction. Each is registered with epoll only while it is waited for.
//!
//! Tokio's own streams register for reading and writing at once. Every packet that arrives while the sink is full would then
//! wake a worker for nothing, which would be more than half of a bulk transfer's cost at a gateway.
#![allow(unsafe_code)]

use crate::io::tcp_stream::PooledBuffer;
use rustix::io::Errno;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::{AsyncFd, AsyncFdReadyGuard};

/// How often a blocked write is retried when the process has no free file descriptor to register the socket with epoll.
const WRITE_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The readiness events to wait for on a source socket: data, and the TCP urgent data mark, at which every read stops.
const READ_INTEREST: Interest = Interest::READABLE.add(Interest::PRIORITY);

/// A socket to read from.
#[derive(Debug)]
pub(super) struct SpliceSource<'a> {
    pub(super) socket: &'a TcpStream,
    registration: Option<AsyncFd<BorrowedFd<'a>>>,
}

impl<'a> SpliceSource<'a> {
    /// Wraps a socket that is not registered with Tokio's reactor (epoll).
    pub(super) fn of(socket: &'a TcpStream) -> Self {
        SpliceSource { socket, registration: None }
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
    pub(super) async fn read(&mut self) -> io::Result<(PooledBuffer, usize)> {
        let mut socket = self.socket;
        loop {
            let mut ready = self.ready().await?;
            let mut buffer = PooledBuffer::take();
            match socket.read(&mut buffer) {
                Ok(n) => {
                    // A short read means that the socket is drained, unless the read stopped at a TCP urgent mark. Clear the
                    // readiness; later data raises a new epoll event.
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
        let registration = match &mut self.registration {
            Some(registration) => registration,
            none => {
                // SAFETY: the descriptor is borrowed for as long as the registration may last.
                let registration =
                    unsafe { AsyncFd::register_with_interest(self.socket.as_fd(), READ_INTEREST) };
                none.insert(registration?)
            }
        };
        registration.ready(READ_INTEREST).await
    }

    /// Removes the socket from epoll. The next wait registers it again, and then sees all queued data.
    pub(super) fn deregister(&mut self) {
        self.registration = None;
    }
}

/// A socket to write to.
#[derive(Debug)]
pub(super) struct SpliceSink<'a> {
    socket: &'a TcpStream,
    /// The epoll registration for writing, created when the send buffer is first full. It uses a duplicate descriptor, since
    /// the socket may also be registered as a source.
    registration: Option<AsyncFd<OwnedFd>>,
}

impl<'a> SpliceSink<'a> {
    /// Wraps a socket that is not registered with Tokio's reactor (epoll).
    pub(super) fn of(socket: &'a TcpStream) -> Self {
        SpliceSink { socket, registration: None }
    }

    /// Writes as soon as the socket is writable.
    ///
    /// # Errors
    /// Fails on a socket error.
    pub(super) async fn write<T>(
        &mut self,
        mut write: impl FnMut(&TcpStream) -> io::Result<T>,
    ) -> io::Result<T> {
        if self.registration.is_none() {
            match write(self.socket) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                done => return done,
            }
        }
        loop {
            let registration = match &mut self.registration {
                Some(registration) => registration,
                none => {
                    let other = match rustix::io::fcntl_dupfd_cloexec(self.socket, 0) {
                        Ok(other) => other,
                        // No file descriptor is free to register the socket with epoll. Retry the write on a timer instead,
                        // so that an open connection does not break.
                        Err(Errno::MFILE | Errno::NFILE) => {
                            tokio::time::sleep(WRITE_POLL_INTERVAL).await;
                            match write(self.socket) {
                                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                                done => return done,
                            }
                        }
                        Err(error) => return Err(error.into()),
                    };
                    // SAFETY: the registration owns the descriptor.
                    let registration = unsafe { AsyncFd::register_with_interest(other, Interest::WRITABLE) };
                    none.insert(registration?)
                }
            };
            if let Ok(done) = registration.writable().await?.try_io(|_| write(self.socket)) {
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
