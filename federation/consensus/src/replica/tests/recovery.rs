use super::cluster::{self, KvMachine, ReplicaGroup, deadline};
use crate::open::{BootstrapMode, OpenReplicaError, ReplicaConfig};
use crate::recover::force_new_cluster;
use crate::store::log::RaftLogError;
use crate::store::marker::MarkerError;
use sealane_core::identity::ServerId;
use sealane_runtime::file::FileError;
use std::fs;
use std::path::{Path, PathBuf};

const ONE: ServerId = ServerId(1);

async fn written(servers: u64, writes: usize) -> ReplicaGroup {
    let cluster = ReplicaGroup::found(servers).await;
    let leader = cluster.leader().await;
    for n in 0..writes {
        leader.propose(cluster::set(&format!("k{n}"), &n.to_string())).await.unwrap();
    }
    cluster.converged().await;
    cluster
}

/// The non-empty files of a directory, largest first.
fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { found.extend(files(&path)) } else { found.push(path) }
    }
    found.sort_by_key(|p| std::cmp::Reverse(fs::metadata(p).unwrap().len()));
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn all_servers_restart_with_everything() {
    let mut cluster = written(3, 150).await;
    let before = cluster.leader().await.state().1.clone();
    for id in [1, 2, 3].map(ServerId) {
        cluster.crash(id).await;
    }
    for id in [1, 2, 3].map(ServerId) {
        cluster.restart(id).await;
    }
    let leader = cluster.leader().await;
    leader.read_index(deadline(30)).await.unwrap();
    assert_eq!(leader.state().1, before);
    leader.propose(cluster::set("more", "1")).await.unwrap();
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_restart_image_is_rebuilt() {
    for writes in [5, 200] {
        let mut cluster = written(1, writes).await;
        let before = cluster.leader().await.state().1.clone();
        cluster.stop(ONE).await;
        cluster::remove(&cluster.dir(ONE).join("state"));
        cluster.restart(ONE).await;
        let again = cluster.leader().await;
        again.read_index(deadline(30)).await.unwrap();
        assert_eq!(again.state().1, before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_state_has_no_restart_image_and_few_snapshots() {
    let mut cluster = written(1, 5).await;
    let (leader, image) = (cluster.leader().await, cluster.dir(ONE).join("state"));
    let snapshot = leader.status().borrow().snapshot;
    leader.propose(cluster::set("records", "1000000")).await.unwrap();
    for n in 0..200 {
        leader.propose(cluster::set("later", &n.to_string())).await.unwrap();
    }
    assert_eq!(leader.status().borrow().snapshot, snapshot);
    let before = leader.state().1.clone();
    cluster.stop(ONE).await;
    assert!(!image.join("db").exists());
    cluster.restart(ONE).await;
    let again = &cluster.replicas[&ONE];
    again.replayed().await.unwrap();
    assert_eq!(again.state().1, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn server_that_restarts_alone_after_a_crash_has_the_revocation_that_it_applied() {
    for servers in [1, 3] {
        let mut cluster = written(servers, 2).await;
        cluster.leader().await.propose(cluster::set("revoked", "ann")).await.unwrap();
        cluster.converged().await;
        // A copy of the running server's log is what a crash would leave. A shutdown writes the commit index.
        let ids: Vec<ServerId> = cluster.replicas.keys().copied().collect();
        let crashed = |cluster: &ReplicaGroup, id| cluster.dir(id).join("crashed");
        for &id in &ids {
            fs::create_dir(crashed(&cluster, id)).unwrap();
            for segment in files(&cluster.dir(id).join("log")) {
                if segment.extension().is_some_and(|extension| extension == "wal") {
                    fs::copy(&segment, crashed(&cluster, id).join(segment.file_name().unwrap())).unwrap();
                }
            }
        }
        for &id in &ids {
            cluster.crash(id).await;
        }
        for id in ids {
            cluster::remove(&cluster.dir(id).join("state"));
            cluster::remove(&cluster.dir(id).join("log"));
            fs::rename(crashed(&cluster, id), cluster.dir(id).join("log")).unwrap();
            cluster.restart(id).await;
            let again = &cluster.replicas[&id];
            again.replayed().await.unwrap();
            assert_eq!(again.state().1.get("revoked").as_deref(), Some("ann"), "server {id} of {servers}");
            cluster.crash(id).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_that_ends_before_the_commit_index_is_an_error() {
    let mut cluster = written(1, 2).await;
    // The machine cannot apply this revocation, which lacks a value.
    cluster.leader().await.propose("set revoked".into()).await.unwrap_err();
    cluster.stop(ONE).await;
    cluster.restart(ONE).await;
    let error = cluster.replicas[&ONE].replayed().await.unwrap_err();
    assert!(error.to_string().contains("unknown command"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_restart_image_is_moved_aside_and_rebuilt() {
    let mut cluster = written(1, 200).await;
    let before = cluster.leader().await.state().1.clone();
    cluster.stop(ONE).await;
    let state = cluster.dir(ONE).join("state");
    for path in files(&state) {
        let len = fs::metadata(&path).unwrap().len() as usize;
        fs::write(&path, vec![0x5a; len]).unwrap();
    }
    cluster.restart(ONE).await;
    let again = cluster.leader().await;
    again.read_index(deadline(30)).await.unwrap();
    assert_eq!(again.state().1, before);
    assert!(cluster.dir(ONE).join("state.damaged-1").exists());
}

/// A power cut can leave an outdated restart image on disk.
#[tokio::test(flavor = "multi_thread")]
async fn outdated_image_is_brought_up_to_date() {
    for more in [10, 300] {
        let mut cluster = written(1, 20).await;
        cluster.stop(ONE).await;
        let (state, old) = (cluster.dir(ONE).join("state"), cluster.root.path().join("old"));
        copy(&state, &old);
        cluster.restart(ONE).await;
        let leader = cluster.leader().await;
        for n in 0..more {
            leader.propose(cluster::set(&format!("m{n}"), "v")).await.unwrap();
        }
        let before = leader.state().1.clone();
        cluster.stop(ONE).await;
        cluster::remove(&state);
        copy(&old, &state);
        cluster.restart(ONE).await;
        let leader = cluster.leader().await;
        leader.read_index(deadline(30)).await.unwrap();
        assert_eq!(leader.state().1, before);
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &target);
        } else {
            fs::copy(&path, &target).unwrap();
        }
    }
}

/// A server restored from an older copy of its directory lacks entries that it acknowledged, so it must stop.
#[tokio::test(flavor = "multi_thread")]
async fn server_restored_from_older_copy_stops_with_advice() {
    let mut cluster = written(3, 5).await;
    let server = cluster.follower().await.id();
    cluster.stop(server).await;
    let (dir, old) = (cluster.dir(server), cluster.root.path().join("old"));
    copy(&dir, &old);
    cluster.restart(server).await;
    let leader = cluster.leader().await;
    for n in 0..20 {
        leader.propose(cluster::set("more", &n.to_string())).await.unwrap();
    }
    cluster.converged().await;
    cluster.stop(server).await;
    fs::remove_dir_all(&dir).unwrap();
    copy(&old, &dir);
    cluster.restart(server).await;
    let reason = cluster.replicas[&server].stopped().await;
    assert!(reason.contains(&format!("sealane server remove {server}")), "{reason}");
}

/// Corrupts the write-ahead log by flipping a bit near the start of its last segment file.
fn damage_log(dir: &Path) {
    let mut segments = files(&dir.join("log"));
    segments.retain(|p| p.extension().is_some_and(|e| e == "wal"));
    segments.sort();
    let path = segments.last().unwrap();
    let mut bytes = fs::read(path).unwrap();
    bytes[100] ^= 4;
    fs::write(path, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_log_is_refused_until_explicit_recovery() {
    let mut cluster = written(3, 150).await;
    let applied = cluster.replicas[&ONE].state();
    for id in [1, 2, 3].map(ServerId) {
        cluster.crash(id).await;
    }
    damage_log(&cluster.dir(ONE));
    for _ in 0..2 {
        let refused = cluster.start(ONE, &BootstrapMode::Restart).await.unwrap_err();
        assert!(matches!(refused, OpenReplicaError::Log(RaftLogError::Damaged { .. })), "{refused}");
        assert!(refused.to_string().contains("recover --force-new-cluster"));
    }
    let recovered = force_new_cluster::<KvMachine>(&cluster.config(ONE)).unwrap();
    assert!(!recovered.damage.is_empty());
    assert!(recovered.kept_in.join("log").exists());
    cluster.restart(ONE).await;
    let leader = cluster.leader().await;
    leader.read_index(deadline(30)).await.unwrap();
    // The restart image contained every entry, so nothing was lost.
    assert_eq!(leader.state().1, applied.1);
    assert_eq!(leader.status().borrow().voters, [ONE]);
    leader.propose(cluster::set("more", "1")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_three_disks_makes_a_federation_under_a_new_id() {
    let mut cluster = written(3, 40).await;
    let before = cluster.leader().await.state().1.clone();
    for id in [1, 2, 3].map(ServerId) {
        cluster.crash(id).await;
    }
    // Delete the restart image and the marker file that names the directory's owner, so that recovery has only the initial
    // snapshot and the raft log.
    let dir = cluster.dir(ServerId(2));
    cluster::remove(&dir.join("state"));
    fs::remove_file(dir.join("marker")).unwrap();
    let refused = cluster.start(ServerId(2), &BootstrapMode::Restart).await.unwrap_err();
    assert!(matches!(refused, OpenReplicaError::Unmarked(_)), "{refused}");
    let config = ReplicaConfig { id: ServerId(12), ..cluster.config(ServerId(2)) };
    let recovered = force_new_cluster::<KvMachine>(&config).unwrap();
    assert_eq!(recovered.damage, Vec::<String>::new());
    fs::rename(&dir, cluster.dir(ServerId(12))).unwrap();
    cluster.restart(ServerId(12)).await;
    let leader = cluster.leader().await;
    leader.read_index(deadline(30)).await.unwrap();
    assert_eq!(leader.state().1, before);
    cluster.start(ServerId(13), &BootstrapMode::Join).await.unwrap();
    leader.add_server(ServerId(13), deadline(20)).await.unwrap();
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_is_opened_only_by_its_owner_and_only_once() {
    let mut cluster = written(1, 5).await;
    let refused = cluster.start(ONE, &BootstrapMode::Restart).await.unwrap_err();
    assert!(matches!(refused, OpenReplicaError::Lock(FileError::InUse(_))), "{refused}");
    cluster.stop(ONE).await;
    for bootstrap in [BootstrapMode::Join, BootstrapMode::Found { voters: [ONE].into() }] {
        let refused = cluster.start(ONE, &bootstrap).await.unwrap_err();
        assert!(matches!(refused, OpenReplicaError::Occupied { found: ONE, .. }), "{refused}");
    }
    let refused = cluster.start(ServerId(2), &BootstrapMode::Restart).await.unwrap_err();
    assert!(matches!(refused, OpenReplicaError::Empty(_)), "{refused}");
    cluster::remove(&cluster.dir(ServerId(2)));
    fs::rename(cluster.dir(ONE), cluster.dir(ServerId(2))).unwrap();
    let refused = cluster.start(ServerId(2), &BootstrapMode::Restart).await.unwrap_err();
    assert!(matches!(refused, OpenReplicaError::Foreign { found_server: ONE, .. }), "{refused}");
    let marker = cluster.dir(ServerId(2)).join("marker");
    let mut bytes = fs::read(&marker).unwrap();
    bytes[40] ^= 1;
    fs::write(&marker, bytes).unwrap();
    let refused = cluster.start(ServerId(2), &BootstrapMode::Restart).await.unwrap_err();
    assert!(matches!(refused, OpenReplicaError::Marker(MarkerError::Damaged { .. })), "{refused}");
}

/// A committed command that cannot be applied stops every server, on every restart, until recovery skips it.
#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_no_server_can_apply_is_left_out_by_recovery_alone() {
    let mut cluster = written(1, 5).await;
    let leader = cluster.leader().await;
    let before = leader.state().1.clone();
    leader.propose("dance".into()).await.unwrap_err();
    leader.stopped().await;
    cluster.restart(ONE).await;
    let why = "unknown command \"dance\"";
    assert_eq!(cluster.replicas[&ONE].stopped().await, why);
    let recovered = force_new_cluster::<KvMachine>(&cluster.config(ONE)).unwrap();
    let [skipped] = &recovered.skipped[..] else { panic!("{recovered:?}") };
    assert_eq!((&skipped.what[..], &skipped.why[..]), ("a command of 5 bytes", why));
    cluster.restart(ONE).await;
    let again = cluster.leader().await;
    again.read_index(deadline(30)).await.unwrap();
    assert_eq!(again.state().1, before);
    again.propose(cluster::set("more", "1")).await.unwrap();
}

/// Swaps in a longer log from an unrelated raft group, so that the log's entries differ from those that the restart image
/// has applied.
#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_holds_other_entries_than_were_applied_is_refused() {
    let (mut cluster, mut other) = (written(1, 20).await, written(1, 5).await);
    other.stop(ONE).await;
    // Each restart begins a new raft term.
    other.restart(ONE).await;
    let leader = other.leader().await;
    for n in 0..40 {
        leader.propose(cluster::set(&format!("o{n}"), "v")).await.unwrap();
    }
    other.stop(ONE).await;
    cluster.stop(ONE).await;
    let log = cluster.dir(ONE).join("log");
    fs::remove_dir_all(&log).unwrap();
    copy(&other.dir(ONE).join("log"), &log);
    let refused = cluster.start(ONE, &BootstrapMode::Restart).await.unwrap_err();
    assert!(matches!(refused, OpenReplicaError::LogReplaced { .. }), "{refused}");
    assert!(refused.to_string().contains("recover --force-new-cluster"));
    assert!(!cluster.dir(ONE).join("state.damaged-1").exists(), "what is not damaged is not moved");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_lost_what_was_applied_is_refused() {
    let mut cluster = written(1, 20).await;
    cluster.stop(ONE).await;
    let (log, old) = (cluster.dir(ONE).join("log"), cluster.root.path().join("old"));
    copy(&log, &old);
    cluster.restart(ONE).await;
    cluster.leader().await.propose(cluster::set("more", "1")).await.unwrap();
    cluster.stop(ONE).await;
    fs::remove_dir_all(&log).unwrap();
    copy(&old, &log);
    let refused = cluster.start(ONE, &BootstrapMode::Restart).await.unwrap_err();
    assert!(matches!(refused, OpenReplicaError::LogTooShort { .. }), "{refused}");
}
