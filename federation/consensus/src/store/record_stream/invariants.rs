//! What holds of every stream of records that another server, or who restores a backup, may send. A property test and the fuzz
//! target `record_stream` ask it.

use super::{Decoder, Encoder, split_record};
use crate::state_machine::Record;

const MAGIC: &[u8; 8] = b"sealane?";

/// Panics where records are not read back as they were written, or where a part of their stream passes for a whole one. These
/// bytes are taken for a stream, and then for the records of one.
pub(crate) fn check(bytes: &[u8]) {
    if let Some(found) = read(bytes) {
        assert_eq!(read(&write(&found)), Some(found));
    }
    let (mut records, mut rest) = (Vec::new(), bytes);
    while let Some((key, value)) = split_record(rest) {
        records.push((key.to_vec(), value.to_vec()));
        rest = &rest[8 + key.len() + value.len()..];
    }
    let written = write(&records);
    assert_eq!(read(&written), Some(records));
    for length in (0..written.len()).step_by(written.len() / 16 + 1) {
        assert_eq!(read(&written[..length]), None, "{length} of {} bytes", written.len());
    }
}

/// The records of a whole stream.
pub(super) fn read(bytes: &[u8]) -> Option<Vec<Record>> {
    let mut stream = Decoder::begin(bytes, MAGIC, "it begins otherwise").ok()?;
    let mut found = Vec::new();
    while let Some(record) = stream.record().ok()? {
        found.push(record);
    }
    stream.finish().ok()?;
    Some(found)
}

/// A stream of these records.
pub(super) fn write(records: &[Record]) -> Vec<u8> {
    let written = Encoder::begin(Vec::new(), MAGIC, b"head").and_then(|mut stream| {
        records.iter().try_for_each(|record| stream.push(record))?;
        stream.end_records()?;
        stream.finish()?;
        Ok(stream.out().clone())
    });
    written.expect("a Vec takes everything")
}
