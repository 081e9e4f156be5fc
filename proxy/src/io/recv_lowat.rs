//! How many bytes make a socket worth waking up for: `SO_RCVLOWAT` of socket(7), which no library of ours sets.
#![allow(unsafe_code)]

use std::io;
use std::net::TcpStream;
use std::os::fd::AsRawFd;

/// A socket whose readiness may be held back until more has come. Dropping it takes that back.
#[derive(Debug)]
pub(crate) struct LowWater<'a> {
    socket: &'a TcpStream,
    raised: bool,
}

impl<'a> LowWater<'a> {
    /// As every socket is: ready for a single byte.
    pub(crate) fn of(socket: &'a TcpStream) -> Self {
        LowWater { socket, raised: false }
    }

    /// Whether readiness is held back.
    pub(crate) fn raised(&self) -> bool {
        self.raised
    }

    /// Holds readiness back until so many bytes wait, or the peer closed, or its window is used up.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub(crate) fn raise(&mut self, bytes: i32) -> io::Result<()> {
        set(self.socket, bytes)?;
        self.raised = true;
        Ok(())
    }

    /// Any byte makes ready again. Of bytes that wait already the kernel does not tell: they must be looked for.
    pub(crate) fn lower(&mut self) {
        if std::mem::take(&mut self.raised)
            && let Err(error) = set(self.socket, 1)
        {
            tracing::error!(%error, "cannot reset the low-water mark of a socket");
        }
    }
}

impl Drop for LowWater<'_> {
    fn drop(&mut self) {
        self.lower();
    }
}

/// Lets a connected socket hold at least so many unread bytes. The kernel enlarges its buffer for a low-water mark, and leaves it so.
/// `SO_RCVBUF` would also keep the buffer from growing further on a fast link, and has a much lower limit.
///
/// # Errors
/// When the kernel refuses.
pub(crate) fn make_room(socket: &impl AsRawFd, bytes: i32) -> io::Result<()> {
    set(socket, bytes)?;
    set(socket, 1)
}

fn set(socket: &impl AsRawFd, bytes: i32) -> io::Result<()> {
    let size = libc::socklen_t::try_from(size_of::<i32>()).map_err(io::Error::other)?;
    // SAFETY: the descriptor is open for as long as `socket` is borrowed; the kernel reads `size` bytes from the
    // pointer, which is the whole of `bytes`, and keeps nothing of it.
    let done = unsafe {
        let value = std::ptr::from_ref(&bytes).cast();
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_RCVLOWAT, value, size)
    };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
