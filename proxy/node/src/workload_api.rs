//! Puts the socket of the SPIFFE Workload API into a pod's `emptyDir` volume, and sends the listener to the pod's worker.
//!
//! Invariant: the pod controls the volume's content, so the supervisor never follows a link in it. The path to the volume
//! belongs to the kubelet, and has the pod's UID and the volume's kind, so no other pod can reach the socket.

use crate::host_mounts::host_processes;
use crate::pod_files::{descriptor_path, open_without_following};
use anyhow::{Context, Result, ensure};
use sealane_runtime::descriptor_channel::DescriptorChannel;
use std::collections::BTreeSet;
use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::timeout;

const SOCKET_NAME: &str = "socket";
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The Workload API of one worker.
#[derive(Debug)]
pub(crate) struct WorkloadApiSocket {
    /// Each message replaces the worker's listener. One without a listener turns the API off.
    channel: DescriptorChannel,
    host_processes: Vec<PathBuf>,
    published: Option<PublishedSocket>,
}

#[derive(Debug)]
struct PublishedSocket {
    volume: String,
    directory: PathBuf,
    inode: u64,
}

impl PublishedSocket {
    fn is_in_place(&self) -> bool {
        fs::symlink_metadata(self.directory.join(SOCKET_NAME)).is_ok_and(|file| file.ino() == self.inode)
    }
}

impl WorkloadApiSocket {
    /// Also returns the worker's end of the channel.
    pub(crate) fn new() -> io::Result<(Self, OwnedFd)> {
        let (channel, theirs) = DescriptorChannel::pair()?;
        Ok((WorkloadApiSocket { channel, host_processes: host_processes().into(), published: None }, theirs))
    }

    /// Makes the worker, which must be ready, serve in `volume`, or nowhere if that is empty. A new worker always takes the
    /// socket over. One that lost it takes it back, unless another supervisor serves the pod.
    pub(crate) async fn reconcile(
        &mut self,
        pod_uid: &str,
        volume: &str,
        is_peer_serving: impl Future<Output = bool>,
    ) -> Result<()> {
        match &self.published {
            Some(published) if published.volume != volume => {
                self.send(&[]).await?;
                self.published = None;
            }
            Some(published) if published.is_in_place() => return Ok(()),
            _ => {}
        }
        if volume.is_empty() || self.published.is_some() && is_peer_serving.await {
            return Ok(());
        }
        let (processes, pod_uid, volume) =
            (self.host_processes.clone(), pod_uid.to_owned(), volume.to_owned());
        let publish = move || {
            let directory = find_volume(&processes, &pod_uid, &volume)?;
            let (listener, file) =
                bind(&directory).context("cannot create the file `socket` in the volume")?;
            anyhow::Ok((listener, PublishedSocket { volume, directory, inode: file.ino() }))
        };
        let (listener, published) = tokio::task::spawn_blocking(publish).await??;
        self.send(&[listener.as_fd()]).await?;
        self.published = Some(published);
        Ok(())
    }

    async fn send(&self, listener: &[BorrowedFd<'_>]) -> Result<()> {
        Ok(timeout(SEND_TIMEOUT, self.channel.send(&[], listener))
            .await
            .context("the worker does not read its channel")??)
    }
}

/// The directory of a pod's `emptyDir` volume, in the file system of one of these processes.
fn find_volume(processes: &[PathBuf], pod_uid: &str, volume: &str) -> Result<PathBuf> {
    let is_name = volume.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    ensure!(is_name, "{volume:?} is not the name of a volume");
    let find = |process: &PathBuf| {
        let mounts = fs::read(process.join("mountinfo")).ok()?;
        let path =
            |pods| process.join(format!("root{pods}/{pod_uid}/volumes/kubernetes.io~empty-dir/{volume}"));
        let mounts = String::from_utf8_lossy(&mounts);
        pods_directories(&mounts).into_iter().map(path).find(|path| path.is_dir())
    };
    let found = processes.iter().find_map(find);
    found.with_context(|| format!("the kubelet's directory has no emptyDir volume {volume:?} of this pod"))
}

/// The kubelet's directories for pods, usually `/var/lib/kubelet/pods`, from the mount points of any pods' volumes. There is
/// always one: that of the supervisor's token.
fn pods_directories(mountinfo: &str) -> BTreeSet<&str> {
    let mount_points = mountinfo.lines().filter_map(|line| line.split(' ').nth(4));
    mount_points
        .filter_map(|path| Some(path.split_once("/volumes/kubernetes.io~")?.0.rsplit_once('/')?.0))
        .collect()
}

/// Listens in the directory, and replaces an earlier socket atomically, so that no connect is refused.
fn bind(directory: &Path) -> Result<(UnixListener, Metadata)> {
    // The directory's own path is too long for a socket address.
    let directory = open_without_following(directory)?;
    let name = format!(".{SOCKET_NAME}-{:016x}", u64::from_ne_bytes(sealane_trust::random()?));
    let temporary = descriptor_path(&directory).join(name);
    let listener = UnixListener::bind(&temporary)?;
    let publish = || {
        listener.set_nonblocking(true)?;
        let file = allow_all_users(&temporary)?;
        fs::rename(&temporary, temporary.with_file_name(SOCKET_NAME))?;
        Ok((listener, file))
    };
    publish().inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// Lets every user connect to a socket, which the pod may have replaced by a link.
fn allow_all_users(socket: &Path) -> Result<Metadata> {
    let file = open_without_following(socket)?;
    let metadata = file.metadata()?;
    ensure!(metadata.file_type().is_socket(), "the pod replaced the socket");
    fs::set_permissions(descriptor_path(&file), Permissions::from_mode(0o666))?;
    Ok(metadata)
}

#[cfg(test)]
mod tests;
