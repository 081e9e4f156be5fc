//! A channel between two processes of one machine, whose messages can carry file descriptors (`SCM_RIGHTS`).

use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, Shutdown, recvmsg, sendmsg,
};
use rustix::net::{SocketAddrUnix, SocketFlags, SocketType};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};

const MAX_MESSAGE_BYTES: usize = 256;
const MAX_DESCRIPTORS: usize = 4;
const ANCILLARY_BYTES: usize = rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS));
const LISTEN_BACKLOG: i32 = 1024;
const SOCKET_FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);

fn new_socket() -> io::Result<OwnedFd> {
    Ok(rustix::net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SOCKET_FLAGS, None)?)
}

/// One end of a Unix socket that keeps message boundaries. Tokio's type only polls it.
#[derive(Debug)]
pub struct DescriptorChannel(UnixStream);

impl DescriptorChannel {
    /// Creates a channel, and the other end for a child process.
    ///
    /// # Errors
    /// Fails if the process has no descriptors left.
    pub fn pair() -> io::Result<(Self, OwnedFd)> {
        let (ours, theirs) =
            rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SOCKET_FLAGS, None)?;
        Ok((Self::new(ours)?, theirs))
    }

    /// Opens the other end of [`DescriptorChannel::pair`].
    ///
    /// # Errors
    /// Fails if the descriptor cannot be polled.
    pub fn new(socket: OwnedFd) -> io::Result<Self> {
        UnixStream::from_std(socket.into()).map(DescriptorChannel)
    }

    /// Connects to a [`DescriptorListener`].
    ///
    /// # Errors
    /// Fails at once if nothing listens at the path, or its backlog is full.
    pub fn connect(path: &Path) -> io::Result<Self> {
        let socket = new_socket()?;
        rustix::net::connect(&socket, &SocketAddrUnix::new(path)?)?;
        Self::new(socket)
    }

    /// Sends one message.
    ///
    /// # Errors
    /// Fails if the other end is closed, or there are too many descriptors.
    pub async fn send(&self, message: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let send = || {
            let mut space = [MaybeUninit::uninit(); ANCILLARY_BYTES];
            let mut ancillary = SendAncillaryBuffer::new(&mut space);
            if !descriptors.is_empty() && !ancillary.push(SendAncillaryMessage::ScmRights(descriptors)) {
                return Err(io::Error::other("too many descriptors"));
            }
            // The first byte distinguishes an empty message from the end of the channel.
            let parts = [IoSlice::new(&[0]), IoSlice::new(message)];
            Ok(sendmsg(&self.0, &parts, &mut ancillary, SendFlags::NOSIGNAL)?)
        };
        self.0.async_io(Interest::WRITABLE, send).await.map(drop)
    }

    /// Receives one message with its descriptors. Cancelling it loses nothing.
    ///
    /// # Errors
    /// Fails at the end of the channel, and for a message that exceeds the limits.
    pub async fn receive(&self) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
        let receive = || {
            let (mut bytes, mut space) =
                ([0; 1 + MAX_MESSAGE_BYTES], [MaybeUninit::uninit(); ANCILLARY_BYTES]);
            let mut ancillary = RecvAncillaryBuffer::new(&mut space);
            let received = recvmsg(
                &self.0,
                &mut [IoSliceMut::new(&mut bytes)],
                &mut ancillary,
                RecvFlags::CMSG_CLOEXEC,
            )?;
            let mut descriptors = Vec::new();
            for message in ancillary.drain() {
                if let RecvAncillaryMessage::ScmRights(rights) = message {
                    descriptors.extend(rights);
                }
            }
            if received.flags.intersects(ReturnFlags::TRUNC | ReturnFlags::CTRUNC) {
                return Err(io::Error::other("the message is too large"));
            }
            let message = bytes.get(1..received.bytes).ok_or(io::ErrorKind::UnexpectedEof)?;
            Ok((message.to_vec(), descriptors))
        };
        self.0.async_io(Interest::READABLE, receive).await
    }

    /// Ends the channel for both sides, although other descriptors of this end stay open.
    pub fn shutdown(&self) {
        // It fails only if the channel has ended already.
        let _ = rustix::net::shutdown(self.0.as_fd(), Shutdown::Both);
    }
}

/// Accepts [`DescriptorChannel`]s at a path.
#[derive(Debug)]
pub struct DescriptorListener(UnixListener);

impl DescriptorListener {
    /// Listens at a new path.
    ///
    /// # Errors
    /// Fails if the path exists, or its directory is not writable.
    pub fn bind(path: &Path) -> io::Result<Self> {
        let socket = new_socket()?;
        rustix::net::bind(&socket, &SocketAddrUnix::new(path)?)?;
        rustix::net::listen(&socket, LISTEN_BACKLOG)?;
        UnixListener::from_std(socket.into()).map(DescriptorListener)
    }

    /// Waits for the next connection.
    ///
    /// # Errors
    /// Fails if the process has no descriptors left.
    pub async fn accept(&self) -> io::Result<DescriptorChannel> {
        Ok(DescriptorChannel(self.0.accept().await?.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[tokio::test]
    async fn descriptors_pass_and_an_empty_message_is_not_the_end() {
        let (ours, theirs) = DescriptorChannel::pair().unwrap();
        let (theirs, listener) =
            (DescriptorChannel::new(theirs).unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        ours.send(b"", &[listener.as_fd()]).await.unwrap();
        ours.send(&[7; MAX_MESSAGE_BYTES + 1], &[]).await.unwrap();
        ours.shutdown();
        let (message, mut descriptors) = theirs.receive().await.unwrap();
        assert!(message.is_empty());
        assert_eq!(
            TcpListener::from(descriptors.remove(0)).local_addr().unwrap(),
            listener.local_addr().unwrap()
        );
        assert_eq!(theirs.receive().await.unwrap_err().to_string(), "the message is too large");
        assert_eq!(theirs.receive().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
