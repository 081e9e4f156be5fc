//! Reading a snapshot in bounded memory.

use super::{SNAPSHOT_MAGIC, SnapshotError, SnapshotFileHeader, io_error};
use crate::state_machine::KeyValueRecord;
use crate::store::record_stream::{RecordStreamDecoder, RecordStreamError};
use crate::wire;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

/// Reads a snapshot record by record. The iteration ends without an error only if the whole file is intact.
#[derive(Debug)]
pub struct SnapshotReader {
    path: PathBuf,
    file: RecordStreamDecoder<BufReader<File>>,
    header: SnapshotFileHeader,
    done: bool,
}

impl SnapshotReader {
    /// Opens a file and reads its header.
    pub fn open(path: &Path) -> Result<Self, SnapshotError> {
        let file = File::open(path).map_err(io_error("open", path))?;
        let file = BufReader::with_capacity(64 << 10, file);
        let file = RecordStreamDecoder::begin(file, SNAPSHOT_MAGIC, "it is not a snapshot")
            .map_err(|flaw| to_snapshot_error(path, flaw))?;
        let header = SnapshotFileHeader::from_wire(wire::decode("snapshot header", file.head())?, path)?;
        Ok(SnapshotReader { path: path.to_owned(), file, header, done: false })
    }

    /// The snapshot's header.
    pub(crate) fn header(&self) -> &SnapshotFileHeader {
        &self.header
    }

    fn next_record(&mut self) -> Result<Option<KeyValueRecord>, RecordStreamError> {
        let record = self.file.record()?;
        if record.is_none() {
            self.file.finish()?;
        }
        Ok(record)
    }
}

fn to_snapshot_error(path: &Path, flaw: RecordStreamError) -> SnapshotError {
    match flaw {
        RecordStreamError::Io(error) => io_error("read", path)(error),
        RecordStreamError::Damaged(why) => SnapshotError::Damaged { path: path.to_owned(), why },
    }
}

impl Iterator for SnapshotReader {
    type Item = Result<KeyValueRecord, SnapshotError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.done {
            return None;
        }
        let next = self.next_record().map_err(|flaw| to_snapshot_error(&self.path, flaw)).transpose();
        self.done = !matches!(next, Some(Ok(_)));
        next
    }
}

/// Reads a whole file to verify it.
pub(crate) fn verify(path: &Path) -> Result<SnapshotFileHeader, SnapshotError> {
    let mut reader = SnapshotReader::open(path)?;
    for record in reader.by_ref() {
        record?;
    }
    Ok(reader.header)
}
