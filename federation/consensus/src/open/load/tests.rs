//! Tests of loading a server's storage when it is damaged, unfinished or out of disk space.

use super::*;
use crate::replica::tests::cluster::KvMachine;
use crate::store::log::RaftLogError;
use crate::store::log::segment::{self, WalSegment};
use crate::store::log::wal::WalConfig;
use crate::store::marker::StorageMarker;
use raft::eraftpb::HardState;
use sealane_core::identity::{FederationId, ServerId};
use std::fs;
use std::path::PathBuf;
use tempfile::TempDir;

/// The server directories written by released versions.
fn released() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released");
    let versions = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path().join("server-1/store"));
    versions.filter(|directory| directory.exists()).collect()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let to = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &to);
        } else {
            fs::copy(&path, &to).unwrap();
        }
    }
}

#[test]
fn image_that_cannot_be_opened_on_full_disk_is_deleted() {
    let at = TempDir::new().unwrap();
    let path = at.path().join("state");
    fs::create_dir(&path).unwrap();
    fs::write(path.join("db"), "an image").unwrap();
    let machine = KvMachine::restore(std::iter::empty()).unwrap();
    assert!(rebuild_image(None, &path, &machine, &SnapshotMetadata::default()).unwrap().is_none());
    assert_eq!(fs::read_dir(at.path()).unwrap().count(), 0);
}

/// A killed process can leave a write-ahead log segment that is still empty. If the other segments and the restart image are
/// gone, that segment must not be mistaken for the log of a new server, whose snapshots would be deleted.
#[test]
fn a_server_with_only_an_empty_segment_is_refused_and_keeps_its_snapshots() {
    for directory in released() {
        let at = TempDir::new().unwrap();
        copy(&directory, at.path());
        let layout = StorageLayout { dir: at.path().to_owned() };
        fs::remove_dir_all(layout.state()).unwrap();
        for path in segment::list(&layout.log()).unwrap() {
            fs::remove_file(path).unwrap();
        }
        let zeroed = segment::zeroed(&layout.log(), 4096).unwrap();
        drop(WalSegment::create(&layout.log(), 100, 7, zeroed, 4096).unwrap());
        let before = snapshot::list(&layout.snapshots()).unwrap();
        let marker = StorageMarker::load(at.path()).unwrap().unwrap();
        let config = ReplicaConfig::new(at.path().to_owned(), marker.server, marker.federation);
        let refused = load::<KvMachine>(&layout, &config).err().unwrap();
        assert!(matches!(refused, OpenReplicaError::Log(RaftLogError::Damaged { .. })), "{refused}");
        assert!(!before.is_empty());
        assert_eq!(snapshot::list(&layout.snapshots()).unwrap(), before);
    }
}

/// A rebuilt restart image survives a process kill. The test simulates the kill by copying the files while the sled database
/// is still open.
#[test]
fn rebuilt_image_survives_a_kill() {
    let at = TempDir::new().unwrap();
    let (path, left) = (at.path().join("state"), at.path().join("left"));
    let mut applied = SnapshotMetadata::default();
    (applied.index, applied.term) = (5, 2);
    applied.mut_conf_state().set_voters(vec![1]);
    let records = vec![(b"a".to_vec(), b"1".to_vec())];
    let mut image = SledRestartImage::open(&path).unwrap();
    image.replace(&mut records.iter().cloned(), &applied, 1).unwrap();
    copy(&path, &left);
    assert_eq!(SledRestartImage::open(&left).unwrap().load(1).unwrap(), Some((applied, records)));
}

#[test]
fn unfinished_image_is_rebuilt_in_place() {
    let at = TempDir::new().unwrap();
    let (path, log) = (at.path().join("state"), at.path().join("log"));
    let unfinished = sled::open(&path).unwrap();
    unfinished.insert(b"ra", b"1").unwrap();
    drop(unfinished);
    assert!(matches!(SledRestartImage::open(&path).unwrap().load(1), Err(RestartImageError::MissingHeader)));
    let (base, hard_state) = (LogPosition { index: 1, term: 1 }, HardState::default());
    let log = Wal::create(&log, WalConfig::default(), base, &hard_state, 7).unwrap();
    let (mut image, found) = open_image::<KvMachine>(&path, &log, 1).unwrap();
    assert!(found.is_none());
    assert!(!path.with_extension("damaged-1").exists());
    image.replace(&mut std::iter::empty(), &SnapshotMetadata::default(), 1).unwrap();
    assert!(image.load(1).unwrap().unwrap().1.is_empty());
}

#[test]
fn a_snapshot_with_a_wrong_digest_is_skipped_but_one_of_a_newer_version_is_not() {
    let at = TempDir::new().unwrap();
    let base = LogPosition { index: 1, term: 1 };
    let log =
        Wal::create(&at.path().join("log"), WalConfig::default(), base, &HardState::default(), 7).unwrap();
    let write = |index, min_version| {
        let metadata = SnapshotMetadata { index, ..crate::open::founding(&[ServerId(1)].into()).0 };
        let header =
            snapshot::SnapshotFileHeader { metadata, min_version, federation: FederationId([1; 16]) };
        let mut writer = snapshot::SnapshotWriter::create(at.path(), &header).unwrap();
        writer.push(&(b"key".to_vec(), b"value".to_vec())).unwrap();
        writer.finish().unwrap()
    };
    let restored_index = || {
        let files = snapshot::list(at.path()).unwrap();
        from_snapshots::<KvMachine>(at.path(), &files, &log, 1).map(|(_, metadata)| metadata.unwrap().index)
    };
    write(1, 1);
    let newest = write(2, 1);
    assert_eq!(restored_index().unwrap(), 2);
    let mut bytes = fs::read(&newest).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&newest, bytes).unwrap();
    assert_eq!(restored_index().unwrap(), 1);
    write(3, 2);
    assert!(matches!(restored_index(), Err(OpenReplicaError::Fatal(_))));
}
