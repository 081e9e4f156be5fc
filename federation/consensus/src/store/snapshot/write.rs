//! Writes snapshots: from local records, or as received from a peer.

use super::{SNAPSHOT_MAGIC, SnapshotError, SnapshotFileHeader, io_error, path_of, verify};
use crate::state_machine::KeyValueRecord;
use crate::store::durable;
use crate::store::log::LogPosition;
use crate::store::record_stream::{CHUNK_BYTES, RecordStreamEncoder};
use prost::Message as _;
use sealane_core::identity::{FederationId, ServerId};
use sealane_runtime::incremental_sync::IncrementalSync;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

/// Writes a snapshot of the local state. An unfinished file is removed on drop.
#[derive(Debug)]
pub(crate) struct SnapshotWriter {
    dir: PathBuf,
    tmp: PathBuf,
    position: LogPosition,
    file: RecordStreamEncoder<BufWriter<IncrementalSync<File>>>,
    finished: bool,
}

impl SnapshotWriter {
    /// Creates a temporary snapshot file.
    pub(crate) fn create(dir: &Path, header: &SnapshotFileHeader) -> Result<Self, SnapshotError> {
        let position = header.position();
        let tmp = path_of(dir, position).with_extension("tmp");
        let file = File::create(&tmp).map_err(io_error("create", &tmp))?;
        let file = BufWriter::with_capacity(CHUNK_BYTES, IncrementalSync::new(file));
        let file = RecordStreamEncoder::begin(file, SNAPSHOT_MAGIC, &header.to_wire().encode_to_vec());
        let file = file.map_err(|error| {
            // Remove the temporary file here, because the `SnapshotWriter` that would remove it on drop does not exist yet.
            let _ = fs::remove_file(&tmp);
            io_error("write", &tmp)(error)
        })?;
        Ok(SnapshotWriter { dir: dir.to_owned(), tmp, position, file, finished: false })
    }

    /// Appends a record to the snapshot.
    pub(crate) fn push(&mut self, record: &KeyValueRecord) -> Result<(), SnapshotError> {
        self.file.push(record).map_err(io_error("write", &self.tmp))
    }

    /// Ends the file, syncs it, verifies it and gives it its final name.
    pub(crate) fn finish(mut self) -> Result<PathBuf, SnapshotError> {
        self.file.end_records().map_err(io_error("write", &self.tmp))?;
        self.file.finish().map_err(io_error("write", &self.tmp))?;
        self.file.out().get_ref().file.sync_all().map_err(io_error("sync", &self.tmp))?;
        // Verify before the rename, so that every named snapshot is readable.
        verify(&self.tmp)?;
        let path = path_of(&self.dir, self.position);
        durable::rename(&self.tmp, &path).map_err(io_error("rename", &path))?;
        self.finished = true;
        Ok(path)
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if !self.finished {
            let _ = fs::remove_file(&self.tmp);
        }
    }
}

/// Writes a peer's snapshot as it arrives. An unfinished file is removed on drop.
#[derive(Debug)]
pub(crate) struct IncomingSnapshot {
    dir: PathBuf,
    tmp: PathBuf,
    out: IncrementalSync<File>,
    left: u64,
    expected: LogPosition,
    finished: bool,
}

impl IncomingSnapshot {
    /// Starts receiving a snapshot of `size` bytes from a peer. Each peer can send one at a time.
    pub(crate) fn create(
        dir: &Path,
        from: ServerId,
        expected: LogPosition,
        size: u64,
    ) -> Result<Self, SnapshotError> {
        let tmp = dir.join(format!("from-{from}.tmp"));
        let out = IncrementalSync::new(File::create(&tmp).map_err(io_error("create", &tmp))?);
        Ok(IncomingSnapshot { dir: dir.to_owned(), tmp, out, left: size, expected, finished: false })
    }

    /// Appends the next received bytes to the snapshot file. Fails if they exceed the announced size.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let len = bytes.len() as u64;
        if len > self.left {
            let why = "it is longer than announced";
            return Err(SnapshotError::Damaged { path: self.tmp.clone(), why });
        }
        self.left -= len;
        self.out.write_all(bytes).map_err(io_error("write", &self.tmp))
    }

    /// Syncs and verifies the file, and gives it its final name.
    pub(crate) fn finish(
        mut self,
        federation: FederationId,
    ) -> Result<(SnapshotFileHeader, PathBuf), SnapshotError> {
        let damaged = |why| SnapshotError::Damaged { path: self.tmp.clone(), why };
        if self.left > 0 {
            return Err(damaged("it is shorter than announced"));
        }
        self.out.file.sync_all().map_err(io_error("sync", &self.tmp))?;
        let header = verify(&self.tmp)?;
        if header.federation != federation {
            return Err(damaged("it belongs to another federation"));
        }
        if header.position() != self.expected {
            return Err(damaged("it ends at another index than announced"));
        }
        let path = path_of(&self.dir, self.expected);
        durable::rename(&self.tmp, &path).map_err(io_error("rename", &path))?;
        self.finished = true;
        Ok((header, path))
    }
}

impl Drop for IncomingSnapshot {
    fn drop(&mut self) {
        if !self.finished {
            let _ = fs::remove_file(&self.tmp);
        }
    }
}
