//! Invariants for arbitrary record streams from a peer or a backup. Used by a property test and the fuzz target
//! `record_stream`.

use super::{RecordStreamDecoder, RecordStreamEncoder, split_record};
use crate::state_machine::KeyValueRecord;

const MAGIC: &[u8; 8] = b"sealane?";

/// Panics if records do not survive a round trip, or if a truncated stream is accepted. The bytes are tried as a stream, and
/// then as its records.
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

/// Decodes all records of a complete stream.
pub(super) fn read(bytes: &[u8]) -> Option<Vec<KeyValueRecord>> {
    let mut stream = RecordStreamDecoder::begin(bytes, MAGIC, "wrong magic bytes").ok()?;
    let mut found = Vec::new();
    while let Some(record) = stream.record().ok()? {
        found.push(record);
    }
    stream.finish().ok()?;
    Some(found)
}

/// Encodes the records as a stream.
pub(super) fn write(records: &[KeyValueRecord]) -> Vec<u8> {
    let written = RecordStreamEncoder::begin(Vec::new(), MAGIC, b"head").and_then(|mut stream| {
        records.iter().try_for_each(|record| stream.push(record))?;
        stream.end_records()?;
        stream.finish()?;
        Ok(stream.out().clone())
    });
    written.expect("writing to a Vec cannot fail")
}
