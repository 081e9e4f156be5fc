//! Invariants for arbitrary segment and payload bytes. Used by property tests and the fuzz target `log_frame`.

use super::{FRAME_HEADER_BYTES, FrameBuilder, FrameRecord, find_after, parse, read_entry, records};
use crate::store::log::LogBatch;

const SEQUENCE: u64 = 3;
const SALT: u32 = 7;

/// Panics if a reported offset is out of bounds, if decoded records do not survive a round trip, or if a truncated frame
/// parses.
pub(crate) fn check(bytes: &[u8]) {
    if let Some(at) = find_after(bytes, 0, SALT) {
        assert!(
            parse(bytes, at, SALT)
                .is_some_and(|frame| at + FRAME_HEADER_BYTES + frame.payload.len() <= bytes.len())
        );
    }
    let found: Vec<FrameRecord> = records(bytes).map_while(Result::ok).collect();
    for record in &found {
        if let FrameRecord::Entry(entry, at, length) = record {
            let range = *at as usize..(*at + *length) as usize;
            assert_eq!(read_entry(&bytes[range]).as_ref(), Ok(entry));
        }
    }
    let batch = to_batch(found);
    let written = FrameBuilder::new(&batch, None).finish(SEQUENCE, SALT);
    let frame = parse(&written, 0, SALT).expect("a frame that was just written is whole");
    assert_eq!((frame.sequence, frame.end), (SEQUENCE, written.len()));
    assert_eq!(to_batch(records(frame.payload).map_while(Result::ok)), batch);
    let whole = FRAME_HEADER_BYTES + frame.payload.len();
    for length in (0..whole).step_by(whole / 64 + 1) {
        assert!(parse(&written[..length], 0, SALT).is_none(), "{length} of {whole} bytes parse as a frame");
    }
}

/// Rebuilds a batch from its records.
pub(super) fn to_batch(records: impl IntoIterator<Item = FrameRecord>) -> LogBatch {
    let mut batch = LogBatch::default();
    for record in records {
        match record {
            FrameRecord::Entry(entry, ..) => batch.entries.push(entry),
            FrameRecord::HardState(hard_state) => batch.hard_state = Some(hard_state),
            FrameRecord::Reset(to) => batch.reset = Some(to),
            FrameRecord::Truncated(_) => {}
        }
    }
    batch
}
