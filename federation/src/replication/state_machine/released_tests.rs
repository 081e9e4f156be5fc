//! Tests that storage written by released versions loads completely from the restart image, and from either snapshot plus
//! the log. `tests/released` has a directory per version.

use super::FederationMachine;
use raft::eraftpb::EntryType;
use sealane_federation_consensus::open::{LoadedStorage, ReplicaConfig, StorageLayout, load};
use sealane_federation_consensus::state_machine::StateMachine;
use sealane_federation_consensus::store::image::{RestartImageStore, SledRestartImage};
use sealane_federation_consensus::store::log::RaftLog;
use sealane_federation_consensus::store::marker::StorageMarker;
use sealane_federation_consensus::store::snapshot::{self, SnapshotReader};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// Records by their keys, as they are stored.
type StoredRecordMap = BTreeMap<Vec<u8>, Vec<u8>>;

/// The storage directories that released server versions wrote.
fn released() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/released");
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

/// Opens a copy of a storage directory without the files in `without`, and applies the log up to index `until`, or to its
/// end.
fn read(directory: &Path, without: &[PathBuf], until: Option<u64>) -> StoredRecordMap {
    let at = TempDir::new().unwrap();
    copy(directory, at.path());
    for part in without {
        let part = at.path().join(part.strip_prefix(directory).unwrap());
        if part.is_dir() { fs::remove_dir_all(part).unwrap() } else { fs::remove_file(part).unwrap() }
    }
    let marker = StorageMarker::load(at.path()).unwrap().unwrap();
    let config = ReplicaConfig::new(at.path().to_owned(), marker.server, marker.federation);
    let LoadedStorage { log, mut machine, applied, .. } =
        load::<FederationMachine>(&StorageLayout { dir: at.path().to_owned() }, &config).unwrap();
    let until = until.unwrap_or(log.last().index);
    for index in applied.index + 1..=until {
        let entry = log.entries(index, index + 1, u64::MAX).unwrap().remove(0);
        if entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty() {
            machine.apply(index, entry.term, &entry.data).unwrap();
        }
    }
    machine.records().collect()
}

#[test]
fn released_storage_loads_identically_from_image_and_snapshots() {
    let directories = released();
    assert!(!directories.is_empty());
    for directory in directories {
        let name = directory.display();
        let files = snapshot::list(&directory.join("snapshots")).unwrap();
        let [older, newer] = &files[..] else { panic!("{name} has not two snapshots: {files:?}") };
        let image = directory.join("state");
        let by_log = |until| read(&directory, &[image.clone(), newer.path.clone()], until);
        // This build must derive the same records from the log as the released version did.
        let written: StoredRecordMap =
            SnapshotReader::open(&newer.path).unwrap().map(Result::unwrap).collect();
        assert!(written.len() > 10 && older.position < newer.position, "{name}");
        assert!(by_log(Some(newer.position.index)) == written, "{name}: the newer snapshot");
        let opened = TempDir::new().unwrap();
        copy(&image, opened.path());
        let found = SledRestartImage::open(opened.path())
            .unwrap()
            .load(sealane_core::command::COMMAND_VERSION)
            .unwrap();
        let (applied, records) = found.unwrap();
        assert!(applied.index > newer.position.index, "{name}: the log goes on after the newer snapshot");
        assert!(by_log(Some(applied.index)) == records.into_iter().collect(), "{name}: the image");
        let end = by_log(None);
        assert!(read(&directory, &[], None) == end, "{name}: by the image");
        assert!(read(&directory, std::slice::from_ref(&image), None) == end, "{name}: by the newer snapshot");
    }
}
