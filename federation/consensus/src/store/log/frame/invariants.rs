//! Invariants for arbitrary segment and payload bytes. Used by property tests and the fuzz target `log_frame`.

use super::{Builder, HEAD, Record, find_after, parse, read_entry, records};
use crate::store::log::Batch;

const SEQUENCE: u64 = 3;
const SALT: u32 = 7;

/// Panics if a reported offset is out of bounds, if decoded records do not survive a round trip, or if a truncated frame
/// parses.
pub(crate) fn check(bytes: &[u8]) {
    if let Some(at) = find_after(bytes, 0, SALT) {
        assert!(parse(bytes, at, SALT).is_some_and(|frame| at + HEAD + frame.payload.len() <= bytes.len()));
    }
    let found: Vec<Record> = records(bytes).map_while(Result::ok).collect();
    for record in &found {
        if let Record::Entry(entry, at, length) = record {
            let place = *at as usize..(*at + *length) as usize;
            assert_eq!(read_entry(&bytes[place]).as_ref(), Ok(entry));
        }
    }
    let batch = gathered(found);
    let written = Builder::new(&batch, None).finish(SEQUENCE, SALT);
    let frame = parse(&written, 0, SALT).expect("a frame that was just written is whole");
    assert_eq!((frame.sequence, frame.end), (SEQUENCE, written.len()));
    assert_eq!(gathered(records(frame.payload).map_while(Result::ok)), batch);
    let whole = HEAD + frame.payload.len();
    for length in (0..whole).step_by(whole / 64 + 1) {
        assert!(parse(&written[..length], 0, SALT).is_none(), "{length} of {whole} bytes parse as a frame");
    }
}

/// Rebuilds a batch from its records.
pub(super) fn gathered(records: impl IntoIterator<Item = Record>) -> Batch {
    let mut batch = Batch::default();
    for record in records {
        match record {
            Record::Entry(entry, ..) => batch.entries.push(entry),
            Record::HardState(hard_state) => batch.hard_state = Some(hard_state),
            Record::Reset(to) => batch.reset = Some(to),
            Record::Truncated(_) => {}
        }
    }
    batch
}
