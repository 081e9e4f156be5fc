//! Shares each pod's listeners between the supervisors of one node, so that an upgrade refuses no connection.
//!
//! A new supervisor copies the listeners, and both workers accept from them. The old one drains its worker only after SIGTERM,
//! and only once a peer serves the pod. So a new version that never becomes ready takes nothing away.

use anyhow::{Context, Result};
use prost::Message;
use sealane_proto::agent::v1::{HandoverReply, HandoverRequest};
use sealane_runtime::descriptor_channel::{DescriptorChannel, DescriptorListener};
use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The listeners of one pod, in the order of `WORKER_PORTS`.
pub(crate) type PodListeners = Arc<Vec<OwnedFd>>;

/// What a supervisor has in one network namespace.
#[derive(Debug, Clone)]
pub(crate) struct SharedListeners {
    pub(crate) listeners: PodListeners,
    /// Whether its worker is ready, and it is not shutting down.
    pub(crate) is_serving: bool,
}

#[derive(Debug)]
pub(crate) struct Handover {
    socket: PathBuf,
    listener: DescriptorListener,
    /// By the inode of the network namespace.
    shared: Mutex<BTreeMap<u64, SharedListeners>>,
}

impl Handover {
    /// Listens in the directory, which only root may then enter.
    pub(crate) fn open(directory: &Path) -> Result<Self> {
        let socket = directory.join(format!("{:016x}.sock", u64::from_ne_bytes(sealane_trust::random()?)));
        let listener = std::fs::set_permissions(directory, Permissions::from_mode(0o700))
            .and_then(|()| DescriptorListener::bind(&socket))
            .with_context(|| format!("--handover-dir: cannot listen in {}", directory.display()))?;
        Ok(Handover { socket, listener, shared: Mutex::default() })
    }

    fn shared(&self) -> MutexGuard<'_, BTreeMap<u64, SharedListeners>> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Offers or withdraws the listeners of a network namespace.
    pub(crate) fn share(&self, inode: u64, listeners: Option<SharedListeners>) {
        match listeners {
            Some(listeners) => self.shared().insert(inode, listeners),
            None => self.shared().remove(&inode),
        };
    }

    /// Answers the other supervisors, forever.
    pub(crate) async fn serve(&self) {
        loop {
            match self.listener.accept().await {
                // The peer asks again if it gets no answer.
                Ok(channel) => drop(timeout(EXCHANGE_TIMEOUT, self.answer(&channel)).await),
                Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
            }
        }
    }

    async fn answer(&self, channel: &DescriptorChannel) -> io::Result<()> {
        let request = HandoverRequest::decode(&channel.receive().await?.0[..])?;
        let shared = self.shared().get(&request.network_namespace).cloned();
        let reply = HandoverReply { is_serving: shared.as_ref().is_some_and(|shared| shared.is_serving) };
        let listeners: Vec<_> =
            shared.iter().flat_map(|shared| shared.listeners.iter()).map(AsFd::as_fd).collect();
        channel.send(&reply.encode_to_vec(), &listeners).await
    }

    /// Whether another supervisor serves the pod of a network namespace.
    pub(crate) async fn is_peer_serving(&self, inode: u64) -> bool {
        self.ask_peers(inode).await.is_some_and(|peer| peer.is_serving)
    }

    /// What another supervisor has in a network namespace. One that serves the pod is preferred.
    pub(crate) async fn ask_peers(&self, inode: u64) -> Option<SharedListeners> {
        let sockets = std::fs::read_dir(self.socket.parent()?).ok()?.flatten().map(|entry| entry.path());
        let mut answers = Vec::new();
        for socket in sockets.filter(|socket| *socket != self.socket).collect::<Vec<_>>() {
            match timeout(EXCHANGE_TIMEOUT, ask(&socket, inode)).await {
                Ok(Ok(shared)) if !shared.listeners.is_empty() => answers.push(shared),
                // That supervisor has ended.
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    drop(std::fs::remove_file(socket))
                }
                _ => {}
            }
        }
        answers.into_iter().max_by_key(|shared| shared.is_serving)
    }

    pub(crate) fn remove_socket(&self) {
        // The next supervisor removes it otherwise.
        let _ = std::fs::remove_file(&self.socket);
    }
}

async fn ask(socket: &Path, network_namespace: u64) -> io::Result<SharedListeners> {
    let channel = DescriptorChannel::connect(socket)?;
    channel.send(&HandoverRequest { network_namespace }.encode_to_vec(), &[]).await?;
    let (reply, listeners) = channel.receive().await?;
    Ok(SharedListeners {
        listeners: Arc::new(listeners),
        is_serving: HandoverReply::decode(&reply[..])?.is_serving,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn a_connection_that_waits_in_the_backlog_reaches_the_new_supervisor() {
        let directory = tempfile::tempdir().unwrap();
        let [crashed, old, new] = [(); 3].map(|()| Handover::open(directory.path()).unwrap());
        drop(crashed);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        old.share(7, Some(SharedListeners { listeners: Arc::new(vec![listener.into()]), is_serving: true }));
        let (unknown, shared) = tokio::select! {
            () = old.serve() => unreachable!(),
            answers = async { (new.ask_peers(8).await, new.ask_peers(7).await.unwrap()) } => answers,
        };
        drop(old);
        assert!(unknown.is_none() && shared.is_serving);
        let listener = TcpListener::from(shared.listeners[0].try_clone().unwrap());
        assert_eq!(listener.accept().unwrap().1, client.local_addr().unwrap());
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 2);
    }
}
