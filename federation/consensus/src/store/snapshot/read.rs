//! Reading a snapshot in bounded memory.

use super::{Header, MAGIC, SnapshotError, io_error};
use crate::state_machine::Record;
use crate::store::record_stream::{Decoder, Flaw};
use crate::wire;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

/// Reads a snapshot record by record. The iteration ends without an error only if the whole file is intact.
#[derive(Debug)]
pub struct Reader {
    path: PathBuf,
    file: Decoder<BufReader<File>>,
    header: Header,
    done: bool,
}

impl Reader {
    /// Opens a file and reads its header.
    pub fn open(path: &Path) -> Result<Self, SnapshotError> {
        let file = File::open(path).map_err(io_error("open", path))?;
        let file = BufReader::with_capacity(64 << 10, file);
        let file = Decoder::begin(file, MAGIC, "it is not a snapshot").map_err(|flaw| flawed(path, flaw))?;
        let header = Header::from_wire(wire::decode("snapshot header", file.head())?, path)?;
        Ok(Reader { path: path.to_owned(), file, header, done: false })
    }

    /// The snapshot's header.
    pub(crate) fn header(&self) -> &Header {
        &self.header
    }

    fn next_record(&mut self) -> Result<Option<Record>, Flaw> {
        let record = self.file.record()?;
        if record.is_none() {
            self.file.finish()?;
        }
        Ok(record)
    }
}

fn flawed(path: &Path, flaw: Flaw) -> SnapshotError {
    match flaw {
        Flaw::Io(error) => io_error("read", path)(error),
        Flaw::Damaged(why) => SnapshotError::Damaged { path: path.to_owned(), why },
    }
}

impl Iterator for Reader {
    type Item = Result<Record, SnapshotError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.done {
            return None;
        }
        let next = self.next_record().map_err(|flaw| flawed(&self.path, flaw)).transpose();
        self.done = !matches!(next, Some(Ok(_)));
        next
    }
}

/// Reads a whole file to verify it.
pub(crate) fn verify(path: &Path) -> Result<Header, SnapshotError> {
    let mut reader = Reader::open(path)?;
    for record in reader.by_ref() {
        record?;
    }
    Ok(reader.header)
}
