//! Packet capture between the clusters or on a node, to check what is readable in plaintext.

use super::Environment;
use anyhow::{Context, Result, anyhow};
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, eth, recv, socket_with, sockopt};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::collections::BTreeSet;
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The maximum size of a captured frame. It is large because the kernel does not segment an application's write between
/// nodes of one machine.
const MAX_FRAME_BYTES: usize = 128 * 1024;
/// The socket's receive buffer, large enough to lose nothing while the machine is busy.
const RECEIVE_BUFFER_BYTES: usize = 64 * 1024 * 1024;
/// The receive timeout, after which the stop flag is checked.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Environment {
    /// Runs an action while capturing all traffic between the clusters. Returns those of `texts` that appeared in plaintext.
    /// Each text must be sent in one write, because frames are searched one by one.
    ///
    /// # Errors
    /// Fails if the capture or the action fails.
    pub async fn capture_plaintext(
        &self,
        texts: &[&str],
        action: impl AsyncFnOnce() -> Result<()>,
    ) -> Result<BTreeSet<String>> {
        capture(|| self.enter(), texts, action).await
    }

    /// The released name of [`Environment::capture_plaintext`].
    ///
    /// # Errors
    /// Fails if the capture or the action fails.
    pub async fn overheard(
        &self,
        texts: &[&str],
        action: impl AsyncFnOnce() -> Result<()>,
    ) -> Result<BTreeSet<String>> {
        self.capture_plaintext(texts, action).await
    }

    /// Like [`Environment::capture_plaintext`], but captures on every interface of a cluster's first node. That includes the
    /// traffic between its pods.
    ///
    /// # Errors
    /// Fails if the capture or the action fails.
    pub async fn capture_plaintext_on_node(
        &self,
        cluster: &str,
        texts: &[&str],
        action: impl AsyncFnOnce() -> Result<()>,
    ) -> Result<BTreeSet<String>> {
        let init = self.cluster(cluster)?.inits.first().context("the cluster has no node")?;
        let network =
            File::open(format!("/proc/{}/ns/net", init.pid)).context("the node's network is gone")?;
        let enter = || {
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))
                .context("cannot enter the node's network")
        };
        capture(enter, texts, action).await
    }
}

/// Runs an action while capturing in the network namespace that `enter` moves its thread into.
async fn capture(
    enter: impl FnOnce() -> Result<()> + Send,
    texts: &[&str],
    action: impl AsyncFnOnce() -> Result<()>,
) -> Result<BTreeSet<String>> {
    // Create the socket on a separate thread. The socket stays in that thread's namespace.
    let socket =
        std::thread::scope(|scope| scope.spawn(|| enter().and_then(|()| open_packet_socket())).join());
    let socket = socket.map_err(|_| anyhow!("opening the packet socket panicked"))??;
    let texts: Vec<String> = texts.iter().map(|text| (*text).to_owned()).collect();
    let over = StopOnDrop::default();
    let stop_flag = Arc::clone(&over.0);
    let listening = tokio::task::spawn_blocking(move || listen(&socket, &texts, &stop_flag));
    let done = action().await;
    drop(over);
    let found = listening.await.context("the packet capture panicked")??;
    done.map(|()| found)
}

/// Opens a packet socket that receives a copy of every frame in this thread's network namespace.
fn open_packet_socket() -> Result<OwnedFd> {
    let open = || {
        let socket =
            socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, Some(eth::ALL))?;
        sockopt::set_socket_recv_buffer_size_force(&socket, RECEIVE_BUFFER_BYTES)?;
        sockopt::set_socket_timeout(&socket, sockopt::Timeout::Recv, Some(STOP_POLL_INTERVAL))?;
        Ok::<_, Errno>(socket)
    };
    open().context("cannot open a packet socket")
}

/// Stops the packet capture on drop, however the captured action ends.
#[derive(Debug, Default)]
struct StopOnDrop(Arc<AtomicBool>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Captures packets until the stop flag is set and the socket's buffer is empty. Returns those of `texts` that appeared.
fn listen(socket: &OwnedFd, texts: &[String], over: &AtomicBool) -> Result<BTreeSet<String>> {
    let mut frame = vec![0_u8; MAX_FRAME_BYTES];
    let mut found = BTreeSet::new();
    loop {
        let is_over = over.load(Ordering::Relaxed);
        let flags = if is_over { RecvFlags::DONTWAIT } else { RecvFlags::empty() };
        match recv(socket, &mut frame[..], flags) {
            Ok((length, _)) => {
                found.extend(texts.iter().filter(|text| contains_text(&frame[..length], text)).cloned());
            }
            Err(Errno::AGAIN) if is_over => return Ok(found),
            Err(Errno::AGAIN | Errno::INTR) => {}
            Err(error) => return Err(error).context("can not listen any more"),
        }
    }
}

fn contains_text(frame: &[u8], text: &str) -> bool {
    frame.windows(text.len().max(1)).any(|part| part == text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_found_wherever_it_is_in_a_frame() {
        let found = |text| contains_text(b"\x00\xffhere is west\n", text);
        assert_eq!(
            ["here", "west\n", "east", "here is west\n and more"].map(found),
            [true, true, false, false]
        );
    }
}
