//! Simulated snapshots, of which two are kept, and the background jobs that write them.

use super::SimDisk;
use crate::network::Outbox;
use raft::eraftpb::SnapshotMetadata;
use sealane_core::identity::ServerId;
use sealane_federation_consensus::sim::{
    LogPosition, RaftLog, SnapshotError, SnapshotFileHeader, SnapshotRecords, SnapshotStore, retention,
};
use sealane_federation_consensus::state_machine::KeyValueRecord;
use sealane_federation_consensus::transport::RaftTransport;
use sealane_proto::peer::v1::RaftMessage;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// A snapshot job that runs outside the replica's driver loop.
pub(crate) struct BackgroundJob(pub(crate) Box<dyn FnOnce() + Send>);

impl fmt::Debug for BackgroundJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Job")
    }
}

/// A simulated snapshot file.
#[derive(Debug, Clone)]
pub(crate) struct SimSnapshot {
    pub(crate) header: SnapshotFileHeader,
    pub(crate) records: Arc<Vec<KeyValueRecord>>,
}

/// A server's snapshots and pending jobs.
#[derive(Debug)]
pub(super) struct SnapshotFiles {
    found: BTreeMap<LogPosition, SimSnapshot>,
    jobs: VecDeque<BackgroundJob>,
}

impl SnapshotFiles {
    pub(super) fn new(metadata: &SnapshotMetadata, records: Vec<KeyValueRecord>) -> Self {
        let header = SnapshotFileHeader {
            metadata: metadata.clone(),
            min_version: 1,
            federation: crate::genesis::FEDERATION,
        };
        let first = SimSnapshot { header, records: Arc::new(records) };
        SnapshotFiles { found: BTreeMap::from([(first.header.position(), first)]), jobs: VecDeque::new() }
    }

    pub(super) fn crash(&mut self) {
        self.jobs.clear();
    }
}

/// The simulated disk's snapshots, which implement `SnapshotStore` for the replica.
#[derive(Debug)]
pub(crate) struct SimSnapshots {
    disk: SimDisk,
    outbox: Outbox,
}

fn error(doing: &'static str, kind: io::ErrorKind) -> SnapshotError {
    SnapshotError::Io { doing, path: PathBuf::from("simulated"), source: kind.into() }
}

impl SimSnapshots {
    pub(crate) fn new(disk: SimDisk, outbox: Outbox) -> Self {
        SimSnapshots { disk, outbox }
    }

    fn find(&self, at: LogPosition) -> Result<SimSnapshot, SnapshotError> {
        let found = self.disk.lock().snapshots.found.get(&at).cloned();
        found.ok_or_else(|| error("open", io::ErrorKind::NotFound))
    }
}

impl SimDisk {
    /// Takes the background jobs that the replica has spawned since the last call.
    pub(crate) fn take_jobs(&self) -> VecDeque<BackgroundJob> {
        std::mem::take(&mut self.lock().snapshots.jobs)
    }

    /// Stores a verified snapshot from a peer.
    pub(crate) fn store_snapshot(&self, snapshot: SimSnapshot) {
        self.lock().snapshots.found.insert(snapshot.header.position(), snapshot);
    }

    /// Returns the latest snapshot from which the raft log continues. Removes snapshots past the end of the log, which were
    /// never installed.
    pub(crate) fn latest_usable(&self, log: &impl RaftLog) -> Option<SimSnapshot> {
        let (first, last) = (log.truncated().index, log.last().index);
        let mut inner = self.lock();
        inner.snapshots.found.retain(|at, _| at.index <= last);
        let found: Vec<SimSnapshot> = inner.snapshots.found.values().rev().cloned().collect();
        drop(inner);
        found.into_iter().find(|s| {
            let at = s.header.position();
            at.index >= first && log.term(at.index) == Some(at.term)
        })
    }
}

impl SnapshotStore for SimSnapshots {
    fn write(
        &self,
        header: &SnapshotFileHeader,
        records: &mut dyn Iterator<Item = KeyValueRecord>,
        truncated: LogPosition,
    ) -> Result<LogPosition, SnapshotError> {
        let gone = |_| error("write", io::ErrorKind::BrokenPipe);
        let snapshot = SimSnapshot { header: header.clone(), records: Arc::new(records.collect()) };
        let mut inner = self.disk.lock();
        if inner.full.is_some() {
            return Err(error("write", io::ErrorKind::StorageFull));
        }
        inner.count_operation().map_err(gone)?;
        inner.snapshots.found.insert(header.position(), snapshot);
        inner.count_operation().map_err(gone)?;
        let positions: Vec<LogPosition> = inner.snapshots.found.keys().copied().collect();
        let (drop, covered) = retention(&positions, truncated);
        for position in &positions[..drop] {
            inner.snapshots.found.remove(position);
        }
        Ok(covered)
    }

    fn read(&self, at: LogPosition) -> Result<(SnapshotFileHeader, SnapshotRecords), SnapshotError> {
        let SimSnapshot { header, records } = self.find(at)?;
        Ok((header, Box::new((0..records.len()).map(move |n| Ok(records[n].clone())))))
    }

    fn send(
        &self,
        at: LogPosition,
        to: ServerId,
        message: RaftMessage,
        _: &dyn RaftTransport,
    ) -> Result<(), SnapshotError> {
        self.outbox.push(to, message, Some(self.find(at)?));
        Ok(())
    }

    fn spawn_background(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), SnapshotError> {
        self.disk.lock().snapshots.jobs.push_back(BackgroundJob(job));
        Ok(())
    }
}
