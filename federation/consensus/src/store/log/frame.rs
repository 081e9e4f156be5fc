//! Write-ahead log frames. Each holds one batch atomically.
//!
//! ```text
//! magic u32 | length u32 | sequence u64 | crc32c u32 | 0 u32 | payload | padding to 8
//! payload = (kind u8 | length u32 | bytes)*
//! ```
//!
//! The checksum covers length, sequence and payload, and is seeded with the segment's salt, so that bytes inside a command
//! cannot be mistaken for a frame.

use crate::store::log::{LogBatch, LogPosition};
use crate::wire::{self, RaftWireError};
use raft::eraftpb::{Entry, HardState};
use sealane_proto::peer::v1 as pb;

/// The size of a frame without its payload.
pub(crate) const FRAME_HEADER_BYTES: usize = 24;
/// The alignment of frames in a segment, in bytes.
pub(crate) const FRAME_ALIGNMENT: usize = 8;
const RECORD_HEADER_BYTES: usize = 5;
const FRAME_MAGIC: u32 = 0x5ea1_f4a3;

const KIND_ENTRY: u8 = 1;
const KIND_HARD_STATE: u8 = 2;
const KIND_TRUNCATED: u8 = 3;
const KIND_RESET: u8 = 4;

/// One record of a frame.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum FrameRecord {
    /// A log entry, with its offset in the payload and its length.
    Entry(Entry, u32, u32),
    /// Raft's hard state: term, vote and commit index.
    HardState(HardState),
    /// Entries up to this position are dropped.
    Truncated(LogPosition),
    /// A log reset: all entries are dropped, and the raft log continues after this position.
    Reset(LogPosition),
}

/// A frame under construction.
#[derive(Debug, Default)]
pub(crate) struct FrameBuilder {
    bytes: Vec<u8>,
    /// The offset and length of each log entry within the frame's payload, in order.
    pub(crate) entries: Vec<(u32, u32)>,
}

impl FrameBuilder {
    /// Builds the write-ahead log frame for one batch. `checkpoint` repeats the raft hard state and the last compacted
    /// position, which would otherwise be lost when earlier segments are deleted.
    pub(crate) fn new(batch: &LogBatch, checkpoint: Option<(&HardState, LogPosition)>) -> Self {
        let mut frame = FrameBuilder {
            bytes: vec![0; FRAME_HEADER_BYTES],
            entries: Vec::with_capacity(batch.entries.len()),
        };
        if let Some((hard_state, truncated)) = checkpoint {
            frame.record(KIND_HARD_STATE, &wire::hard_state_to_wire(hard_state));
            frame.record(KIND_TRUNCATED, &position_to_wire(truncated));
        }
        if let Some(position) = batch.reset {
            frame.record(KIND_RESET, &position_to_wire(position));
        }
        for entry in &batch.entries {
            let (at, len) = frame.record(KIND_ENTRY, &wire::entry_to_wire(entry.clone()));
            frame.entries.push((at, len));
        }
        if let Some(hard_state) = &batch.hard_state {
            frame.record(KIND_HARD_STATE, &wire::hard_state_to_wire(hard_state));
        }
        frame
    }

    /// Builds a write-ahead log frame that records that the log is compacted up to `to`.
    pub(crate) fn truncation(to: LogPosition, checkpoint: Option<(&HardState, LogPosition)>) -> Self {
        let mut frame = FrameBuilder::new(&LogBatch::default(), checkpoint);
        frame.record(KIND_TRUNCATED, &position_to_wire(to));
        frame
    }

    fn record(&mut self, kind: u8, message: &impl prost::Message) -> (u32, u32) {
        let len = message.encoded_len();
        self.bytes.push(kind);
        self.bytes.extend_from_slice(&(len as u32).to_le_bytes());
        let at = self.bytes.len() - FRAME_HEADER_BYTES;
        message.encode(&mut self.bytes).expect("a Vec grows");
        (at as u32, len as u32)
    }

    /// Finishes the frame and returns its bytes.
    pub(crate) fn finish(mut self, sequence: u64, salt: u32) -> Vec<u8> {
        let payload = self.bytes.len() - FRAME_HEADER_BYTES;
        let padded = self.bytes.len().next_multiple_of(FRAME_ALIGNMENT);
        let sum = checksum(sequence, &self.bytes[FRAME_HEADER_BYTES..], salt);
        self.bytes[0..4].copy_from_slice(&FRAME_MAGIC.to_le_bytes());
        self.bytes[4..8].copy_from_slice(&(payload as u32).to_le_bytes());
        self.bytes[8..16].copy_from_slice(&sequence.to_le_bytes());
        self.bytes[16..20].copy_from_slice(&sum.to_le_bytes());
        self.bytes.resize(padded, 0);
        self.bytes
    }

    /// The size of the frame that `finish` will return.
    pub(crate) fn size(&self) -> usize {
        self.bytes.len().next_multiple_of(FRAME_ALIGNMENT)
    }
}

fn checksum(sequence: u64, payload: &[u8], salt: u32) -> u32 {
    let sum = crc32c::crc32c_append(salt, &sequence.to_le_bytes());
    let sum = crc32c::crc32c_append(sum, &(payload.len() as u32).to_le_bytes());
    crc32c::crc32c_append(sum, payload)
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}

/// An intact frame in a segment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WalFrame<'a> {
    /// The frame's sequence number.
    pub(crate) sequence: u64,
    /// The frame's encoded records.
    pub(crate) payload: &'a [u8],
    /// The offset at which the next frame starts.
    pub(crate) end: usize,
}

/// Parses the frame at `at`, if it is intact.
pub(crate) fn parse(bytes: &[u8], at: usize, salt: u32) -> Option<WalFrame<'_>> {
    if u32_at(bytes, at)? != FRAME_MAGIC {
        return None;
    }
    let length = u32_at(bytes, at + 4)? as usize;
    let sequence = u64_at(bytes, at + 8)?;
    let sum = u32_at(bytes, at + 16)?;
    if u32_at(bytes, at + 20)? != 0 {
        return None;
    }
    let payload = bytes.get(at + FRAME_HEADER_BYTES..(at + FRAME_HEADER_BYTES).checked_add(length)?)?;
    if checksum(sequence, payload, salt) != sum {
        return None;
    }
    Some(WalFrame {
        sequence,
        payload,
        end: (at + FRAME_HEADER_BYTES + length).next_multiple_of(FRAME_ALIGNMENT),
    })
}

/// Finds an intact write-ahead log frame after offset `from`. If there is one, the damage before it is corruption, not a
/// final write torn by a crash.
pub(crate) fn find_after(bytes: &[u8], from: usize, salt: u32) -> Option<usize> {
    let start = from.next_multiple_of(FRAME_ALIGNMENT).max(from + 1).next_multiple_of(FRAME_ALIGNMENT);
    (start..used_len(bytes)).step_by(FRAME_ALIGNMENT).find(|at| parse(bytes, *at, salt).is_some())
}

/// An offset after which the segment has only its zero fill. Zeros are compared in blocks, because a segment has millions of
/// possible frame offsets, mostly unwritten.
pub(crate) fn used_len(bytes: &[u8]) -> usize {
    static ZEROS: [u8; 4096] = [0; 4096];
    let mut end = bytes.len();
    while end >= ZEROS.len() && bytes[end - ZEROS.len()..end] == ZEROS[..] {
        end -= ZEROS.len();
    }
    end
}

/// Decodes the records of a frame's payload.
pub(crate) fn records(payload: &[u8]) -> impl Iterator<Item = Result<FrameRecord, RaftWireError>> + '_ {
    let mut at = 0;
    std::iter::from_fn(move || {
        if at >= payload.len() {
            return None;
        }
        let Some((kind, bytes)) = record_at(payload, at) else {
            at = payload.len();
            return Some(Err(RaftWireError::Unknown("record length")));
        };
        let start = at + RECORD_HEADER_BYTES;
        at = start + bytes.len();
        Some(read_record(kind, bytes, start as u32))
    })
}

fn record_at(payload: &[u8], at: usize) -> Option<(u8, &[u8])> {
    let kind = *payload.get(at)?;
    let length = u32_at(payload, at + 1)? as usize;
    let start = at + RECORD_HEADER_BYTES;
    Some((kind, payload.get(start..start.checked_add(length)?)?))
}

fn read_record(kind: u8, bytes: &[u8], at: u32) -> Result<FrameRecord, RaftWireError> {
    Ok(match kind {
        KIND_ENTRY => FrameRecord::Entry(read_entry(bytes)?, at, bytes.len() as u32),
        KIND_HARD_STATE => {
            FrameRecord::HardState(wire::hard_state_from_wire(&wire::decode("hard state", bytes)?))
        }
        KIND_TRUNCATED => FrameRecord::Truncated(position_from_wire(bytes)?),
        KIND_RESET => FrameRecord::Reset(position_from_wire(bytes)?),
        _ => return Err(RaftWireError::Unknown("record kind")),
    })
}

/// Decodes a log entry from a record's bytes.
pub(crate) fn read_entry(bytes: &[u8]) -> Result<Entry, RaftWireError> {
    wire::entry_from_wire(wire::decode::<pb::Entry>("entry", bytes)?)
}

fn position_to_wire(p: LogPosition) -> pb::SnapshotMetadata {
    pb::SnapshotMetadata { conf_state: None, index: p.index, term: p.term }
}

fn position_from_wire(bytes: &[u8]) -> Result<LogPosition, RaftWireError> {
    let m: pb::SnapshotMetadata = wire::decode("truncation", bytes)?;
    Ok(LogPosition { index: m.index, term: m.term })
}

#[cfg(any(test, fuzzing))]
pub(crate) mod invariants;
#[cfg(test)]
mod tests;
