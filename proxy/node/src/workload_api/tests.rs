use super::*;
use std::fs::File;
use std::future::ready;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;

/// The `/proc` directory of a process that sees the volumes of the pods `a` and `b`.
struct Host {
    process: tempfile::TempDir,
    /// The volume `spiffe` of pod `a`.
    volume: File,
}

impl Host {
    fn new() -> Self {
        let process = tempfile::tempdir().unwrap();
        let mounts =
            "1 0 8:1 / / rw\n2 1 0:9 / /data/kubelet/pods/c/volumes/kubernetes.io~projected/token rw\n";
        fs::write(process.path().join("mountinfo"), mounts).unwrap();
        let [volume, ..] = [("a", "empty-dir/spiffe"), ("a", "nfs/shared"), ("b", "empty-dir/other")].map(
            |(pod, volume)| {
                let path = process
                    .path()
                    .join(format!("root/data/kubelet/pods/{pod}/volumes/kubernetes.io~{volume}"));
                fs::create_dir_all(&path).unwrap();
                File::open(path).unwrap()
            },
        );
        Host { process, volume }
    }

    fn socket(&self) -> PathBuf {
        descriptor_path(&self.volume).join("socket")
    }

    fn worker(&self) -> (WorkloadApiSocket, DescriptorChannel) {
        let (api, theirs) = WorkloadApiSocket::new().unwrap();
        let host_processes = vec![self.process.path().to_owned()];
        (WorkloadApiSocket { host_processes, ..api }, DescriptorChannel::new(theirs).unwrap())
    }

    fn is_served_by(&self, listener: &UnixListener) -> bool {
        UnixStream::connect(self.socket()).is_ok() && listener.accept().is_ok()
    }
}

async fn next_listener(worker: &DescriptorChannel) -> Option<UnixListener> {
    timeout(Duration::from_secs(20), worker.receive()).await.unwrap().unwrap().1.pop().map(UnixListener::from)
}

#[tokio::test]
async fn a_new_worker_takes_the_socket_over_and_the_old_one_takes_it_back_once_alone() {
    let host = Host::new();
    let [(mut old, old_worker), (mut new, new_worker)] = [host.worker(), host.worker()];
    for _ in 0..2 {
        old.reconcile("a", "spiffe", ready(false)).await.unwrap();
    }
    let first = next_listener(&old_worker).await.unwrap();
    assert!(host.is_served_by(&first));
    new.reconcile("a", "spiffe", ready(true)).await.unwrap();
    old.reconcile("a", "spiffe", ready(true)).await.unwrap();
    assert!(host.is_served_by(&next_listener(&new_worker).await.unwrap()));
    old.reconcile("a", "spiffe", ready(false)).await.unwrap();
    assert!(host.is_served_by(&next_listener(&old_worker).await.unwrap()));
    old.reconcile("a", "", ready(false)).await.unwrap();
    assert!(next_listener(&old_worker).await.is_none());
}

#[tokio::test]
async fn only_an_empty_dir_of_the_pod_gets_the_socket() {
    let host = Host::new();
    let (mut api, _worker) = host.worker();
    for volume in ["shared", "other", "../kubernetes.io~nfs/shared", "."] {
        assert!(api.reconcile("a", volume, ready(false)).await.is_err(), "{volume}");
    }
}

#[tokio::test]
async fn links_in_the_volume_are_not_followed_and_a_failure_leaves_no_file() {
    let host = Host::new();
    let (outside, (mut api, _worker)) = (host.process.path().join("outside"), host.worker());
    let _listener = UnixListener::bind(&outside).unwrap();
    fs::set_permissions(&outside, Permissions::from_mode(0o600)).unwrap();
    symlink(&outside, host.socket()).unwrap();
    assert!(allow_all_users(&host.socket()).is_err());
    api.reconcile("a", "spiffe", ready(false)).await.unwrap();
    assert_eq!([outside, host.socket()].map(|path| path.metadata().unwrap().mode() & 0o777), [0o600, 0o666]);

    fs::remove_file(host.socket()).unwrap();
    fs::create_dir(host.socket()).unwrap();
    assert!(api.reconcile("a", "spiffe", ready(false)).await.is_err());
    assert_eq!(fs::read_dir(descriptor_path(&host.volume)).unwrap().count(), 1);
}
