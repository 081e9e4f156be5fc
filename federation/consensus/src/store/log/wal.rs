//! The write-ahead log (WAL) on a real disk: append-only segments, with one frame and one fdatasync per batch.
//!
//! Invariant: at most the last frame is unsynced, because each frame is synced before the next is written. So at open,
//! a broken frame with no intact frame after it is a torn tail that was never acknowledged, and is removed. A broken
//! frame followed by an intact one is damage, and the log is refused. A last frame corrupted after its sync looks like
//! a torn tail; that loss is detected only if the restart image had applied it.

use crate::store::durable;
use crate::store::log::frame::{self, FrameBuilder, FrameRecord};
use crate::store::log::segment::{self, SpareSegment, WalSegment, io_error};
use crate::store::log::{LogBatch, LogPosition, RaftLog, RaftLogError};
use bytes::Bytes;
use raft::eraftpb::{Entry, HardState};
use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};

/// The segment and cache sizes of a [`Wal`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WalConfig {
    /// The size of a segment; a larger batch gets a segment of its own size.
    pub segment_bytes: u64,
    /// The size of the in-memory cache of recent entries; older entries are read from disk.
    pub cache_bytes: u64,
}

impl Default for WalConfig {
    fn default() -> Self {
        WalConfig { segment_bytes: 16 << 20, cache_bytes: 32 << 20 }
    }
}

/// An entry's location on disk, and its cached copy.
#[derive(Debug)]
struct EntryLocation {
    term: u64,
    segment: u64,
    at: u64,
    len: u32,
    sum: u32,
    cached: Option<Entry>,
}

/// The in-memory index of the log, built from replayed and written frames.
#[derive(Debug, Default)]
struct WalIndex {
    hard_state: HardState,
    truncated: LogPosition,
    /// The log index of the first entry in `slots`, the list of the entries' locations on disk.
    first: u64,
    slots: VecDeque<EntryLocation>,
    bytes: u64,
    cached_bytes: u64,
    /// Entries before this log index are not cached in memory.
    cached_from: u64,
}

impl WalIndex {
    fn last(&self) -> LogPosition {
        match self.slots.back() {
            Some(slot) => LogPosition { index: self.first + self.slots.len() as u64 - 1, term: slot.term },
            None => self.truncated,
        }
    }

    fn slot(&self, index: u64) -> Option<&EntryLocation> {
        self.slots.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    fn forget(&mut self, slot: &EntryLocation) {
        self.bytes -= u64::from(slot.len);
        if slot.cached.is_some() {
            self.cached_bytes -= u64::from(slot.len);
        }
    }

    fn push(&mut self, index: u64, slot: EntryLocation) -> Result<(), String> {
        if index <= self.truncated.index {
            return Err(format!("entry {index} is not after the truncation at {}", self.truncated.index));
        }
        while self.slots.back().is_some() && self.last().index >= index {
            if let Some(old) = self.slots.pop_back() {
                self.forget(&old);
            }
        }
        if self.slots.is_empty() {
            self.first = index;
        } else if index != self.last().index + 1 {
            return Err(format!("entry {index} follows entry {}", self.last().index));
        }
        self.bytes += u64::from(slot.len);
        self.cached_bytes += u64::from(slot.len);
        self.cached_from = self.cached_from.min(index);
        self.slots.push_back(slot);
        Ok(())
    }

    fn truncate(&mut self, to: LogPosition) {
        while self.first <= to.index {
            let Some(slot) = self.slots.pop_front() else { break };
            self.forget(&slot);
            self.first += 1;
        }
        if to.index > self.truncated.index {
            self.truncated = to;
        }
    }

    fn reset(&mut self, to: LogPosition) {
        self.slots.clear();
        (self.bytes, self.cached_bytes) = (0, 0);
        self.truncated = to;
    }

    fn evict(&mut self, budget: u64) {
        self.cached_from = self.cached_from.max(self.first);
        while self.cached_bytes > budget && self.cached_from < self.last().index {
            let at = (self.cached_from - self.first) as usize;
            if let Some(slot) = self.slots.get_mut(at)
                && slot.cached.take().is_some()
            {
                self.cached_bytes -= u64::from(slot.len);
            }
            self.cached_from += 1;
        }
    }

    /// Applies one record of a write-ahead log frame to the in-memory index. The frame's payload starts at offset `base` in
    /// `segment`.
    fn replay(&mut self, record: FrameRecord, segment: u64, base: u64, payload: &[u8]) -> Result<(), String> {
        match record {
            FrameRecord::HardState(hard_state) => self.hard_state = hard_state,
            FrameRecord::Truncated(to) => self.truncate(to),
            FrameRecord::Reset(to) => self.reset(to),
            FrameRecord::Entry(entry, at, len) => {
                let sum = crc32c::crc32c(&payload[at as usize..(at + len) as usize]);
                let (index, term) = (entry.index, entry.term);
                let at = base + u64::from(at);
                self.push(index, EntryLocation { term, segment, at, len, sum, cached: Some(entry) })?;
            }
        }
        Ok(())
    }
}

/// The write-ahead log on a real disk.
#[derive(Debug)]
pub struct Wal {
    dir: PathBuf,
    config: WalConfig,
    index: WalIndex,
    segments: BTreeMap<u64, WalSegment>,
    /// The segment being written.
    current: u64,
    /// The offset of the current segment's last frame, as found at open.
    last: u64,
    /// The offset of the next frame.
    end: u64,
    /// The sequence number of the next frame.
    sequence: u64,
    spare: Option<SpareSegment>,
    /// The last frame written to the log, kept in memory until it is fsynced.
    unsynced: Option<UnsyncedFrame>,
    /// Whether a failed write may have left a partial frame at offset `end` of the current segment.
    torn: bool,
    stopped: bool,
}

/// A frame that was just written.
struct WrittenFrame {
    /// The offset at which the frame's payload starts.
    base: u64,
    /// The offset and length of each entry in the payload.
    entry_spans: Vec<(u32, u32)>,
    bytes: Bytes,
}

/// A frame that is not durable yet.
#[derive(Debug)]
struct UnsyncedFrame {
    /// The frame's offset in the current segment.
    at: u64,
    bytes: Bytes,
    /// Whether an fsync of the frame failed. The kernel may then have dropped its pages and marked them clean.
    failed: bool,
}

/// The readable part of a log that may be corrupt.
#[derive(Debug)]
pub(crate) struct SalvagedLog {
    /// The last raft hard state that could be read from the log.
    pub(crate) hard_state: HardState,
    /// The last record of how far the log was compacted (the truncation point) that could still be read.
    pub(crate) truncated: LogPosition,
    /// The entries before the first corruption.
    pub(crate) entries: Vec<Entry>,
    /// The corruption that was found, if any.
    pub(crate) damage: Option<RaftLogError>,
}

impl Wal {
    /// Creates an empty log that continues after `base`. The directory must not contain a log.
    pub(crate) fn create(
        dir: &Path,
        config: WalConfig,
        base: LogPosition,
        hard_state: &HardState,
        salt: u32,
    ) -> Result<Self, RaftLogError> {
        durable::create_dir(dir).map_err(io_error("create", dir))?;
        if let Some(path) = segment::list(dir)?.into_iter().next() {
            return Err(RaftLogError::Misuse(format!("make a new log where {} is", path.display())));
        }
        let len = config.segment_bytes.max(4096);
        let zeroed = segment::zeroed(dir, len).map_err(io_error("prepare a segment in", dir))?;
        let segment = WalSegment::create(dir, 1, salt, zeroed, len)?;
        let mut wal = Wal {
            dir: dir.to_owned(),
            config,
            index: WalIndex::default(),
            segments: BTreeMap::from([(1, segment)]),
            current: 1,
            last: segment::SEGMENT_HEADER_BYTES as u64,
            end: segment::SEGMENT_HEADER_BYTES as u64,
            sequence: 1,
            spare: Some(SpareSegment::start(dir, len)),
            unsynced: None,
            torn: false,
            stopped: false,
        };
        wal.write(&LogBatch {
            reset: Some(base),
            entries: Vec::new(),
            hard_state: Some(hard_state.clone()),
        })?;
        wal.sync()?;
        Ok(wal)
    }

    /// Opens a log. Truncates a torn tail, and fails on any other corruption.
    ///
    /// `covered` returns the positions of intact snapshots, oldest first. It is called only if the oldest segments are
    /// missing. If a snapshot reaches the remaining entries, the log continues from it.
    pub(crate) fn open(
        dir: &Path,
        config: WalConfig,
        covered: impl FnOnce() -> Vec<LogPosition>,
    ) -> Result<Self, RaftLogError> {
        let (mut wal, damage) = Self::read(dir, config)?;
        if let Some(damage) = damage {
            return Err(damage);
        }
        let bridge = wal.gap().map(|gap| wal.snapshot_covering_gap(&covered()).ok_or(gap)).transpose()?;
        if std::mem::take(&mut wal.torn) {
            let current = wal.current()?;
            tracing::warn!(path = %current.path().display(), at = wal.end, "truncated the incomplete end of the log left by a crash");
            current.zero_tail(wal.end)?;
        }
        wal.resync_last_frame()?;
        wal.index.evict(config.cache_bytes);
        wal.spare = Some(SpareSegment::start(dir, config.segment_bytes.max(4096)));
        if let Some(to) = bridge {
            let (first, truncated) = (wal.index.first, wal.index.truncated.index);
            tracing::warn!(
                first,
                truncated,
                snapshot = to.index,
                "the oldest log segments are missing; the log continues from a snapshot that covers their entries"
            );
            wal.truncate_to(to)?;
        }
        Ok(wal)
    }

    /// Makes the loaded log durable. A killed process may have left a frame or segment name only in the page cache, and raft
    /// would acknowledge it without a sync. The last frame is rewritten, because after an error the kernel treats a lost
    /// page as clean.
    fn resync_last_frame(&self) -> Result<(), RaftLogError> {
        let current = self.current()?;
        let frame = current.read(self.last, usize::try_from(self.end - self.last).unwrap_or(0))?;
        current.write(&frame, self.last)?;
        current.sync()?;
        durable::sync_dir(&self.dir).map_err(io_error("sync", &self.dir))
    }

    /// The error if entries are missing between the truncation point and the first entry.
    fn gap(&self) -> Option<RaftLogError> {
        let (first, after) = (self.index.first, self.index.truncated.index);
        let missing = !self.index.slots.is_empty() && first > after + 1;
        missing.then(|| {
            self.damaged(format!(
                "its first entry is {first}, it was truncated at {after}, and no undamaged snapshot contains the \
                 entries between them"
            ))
        })
    }

    fn damaged(&self, why: String) -> RaftLogError {
        RaftLogError::Damaged { path: self.dir.clone(), offset: 0, why }
    }

    /// The first of these snapshot positions from which the remaining log continues without a gap.
    fn snapshot_covering_gap(&self, covered: &[LogPosition]) -> Option<LogPosition> {
        let index = &self.index;
        let before = |at: &LogPosition| at.index + 1 == index.first;
        let within = |at: &LogPosition| index.slot(at.index).is_some_and(|slot| slot.term == at.term);
        covered.iter().find(|at| before(at) || within(at)).copied()
    }

    /// Reads as much of the log as possible without modifying it. Used only by `recover`.
    pub(crate) fn salvage(dir: &Path) -> Result<SalvagedLog, RaftLogError> {
        let (wal, damage) = Self::read(dir, WalConfig { segment_bytes: 0, cache_bytes: u64::MAX })?;
        let damage = damage.or_else(|| wal.gap());
        let WalIndex { hard_state, truncated, slots, .. } = wal.index;
        let entries = slots.into_iter().filter_map(|s| s.cached).collect();
        Ok(SalvagedLog { hard_state, truncated, entries, damage })
    }

    fn read(dir: &Path, config: WalConfig) -> Result<(Self, Option<RaftLogError>), RaftLogError> {
        let paths = segment::list(dir)?;
        let mut wal = Wal {
            dir: dir.to_owned(),
            config,
            index: WalIndex::default(),
            segments: BTreeMap::new(),
            current: 0,
            last: 0,
            end: 0,
            sequence: 0,
            spare: None,
            unsynced: None,
            torn: false,
            stopped: false,
        };
        for (n, path) in paths.iter().enumerate() {
            if let Err(damage) = wal.replay_segment(path, n + 1 == paths.len()) {
                return Ok((wal, Some(damage)));
            }
        }
        let damage = wal.check_complete();
        Ok((wal, damage))
    }

    /// Checks that the write-ahead log still has an intact frame, and that its entries reach the commit index.
    fn check_complete(&self) -> Option<RaftLogError> {
        // A kill can leave a new segment without its first frame, which repeats the hard state and the truncation point. On
        // its own, such a segment must not be mistaken for a new server's empty log.
        if self.segments.keys().next().is_none_or(|first| *first == self.sequence) {
            return Some(self.damaged("no undamaged frame is left of it".to_owned()));
        }
        let (commit, last) = (self.index.hard_state.commit, self.index.last().index);
        (commit > last).then(|| self.damaged(format!("entry {commit} was committed, but it ends at {last}")))
    }

    fn replay_segment(&mut self, path: &Path, is_last: bool) -> Result<(), RaftLogError> {
        let (segment, bytes) = WalSegment::open(path)?;
        let (id, salt) = (segment.first, segment.salt);
        let damaged = |offset: usize, why: String| RaftLogError::Damaged {
            path: path.to_owned(),
            offset: offset as u64,
            why,
        };
        if WalSegment::path_of(&self.dir, id) != path {
            return Err(damaged(0, format!("its header says that it starts with frame {id}")));
        }
        if self.sequence == 0 {
            self.sequence = id;
        } else if self.sequence != id {
            return Err(damaged(0, format!("frame {} is missing before it", self.sequence)));
        }
        let (mut at, mut last) = (segment::SEGMENT_HEADER_BYTES, segment::SEGMENT_HEADER_BYTES);
        while let Some(found) = frame::parse(&bytes, at, salt) {
            if found.sequence != self.sequence {
                return Err(damaged(
                    at,
                    format!("found frame {} where frame {} was expected", found.sequence, self.sequence),
                ));
            }
            let base = (at + frame::FRAME_HEADER_BYTES) as u64;
            for record in frame::records(found.payload) {
                self.index.replay(record?, id, base, found.payload).map_err(|why| damaged(at, why))?;
            }
            self.index.evict(self.config.cache_bytes);
            self.sequence += 1;
            (last, at) = (at, found.end);
        }
        if let Some(next) = frame::find_after(&bytes, at, salt) {
            return Err(damaged(
                at,
                format!("frame {} is damaged, but an undamaged one follows at {next}", self.sequence),
            ));
        }
        let used = frame::used_len(&bytes);
        self.torn = bytes[at.min(used)..used].iter().any(|byte| *byte != 0);
        if !is_last && self.torn {
            return Err(damaged(
                at,
                format!("frame {} is damaged, but another segment follows", self.sequence),
            ));
        }
        self.segments.insert(id, segment);
        (self.current, self.last, self.end) = (id, last as u64, at as u64);
        Ok(())
    }

    fn current(&self) -> Result<&WalSegment, RaftLogError> {
        self.segments.get(&self.current).ok_or_else(|| RaftLogError::Misuse("write without a segment".into()))
    }

    /// Writes one frame, in a new segment if the current one is full.
    fn append(
        &mut self,
        build: impl Fn(Option<(&HardState, LogPosition)>) -> FrameBuilder,
    ) -> Result<WrittenFrame, RaftLogError> {
        self.flush()?;
        if self.torn {
            self.current()?.zero_tail(self.end)?;
            self.torn = false;
        }
        // A crash or a full disk may have left this segment without its first frame, which must repeat the hard state and
        // truncation point.
        let bare = self.end == segment::SEGMENT_HEADER_BYTES as u64 && self.sequence > 1;
        let mut built = build(bare.then_some((&self.index.hard_state, self.index.truncated)));
        // Cap the segment's usable length at the configured size, because a segment from an earlier run may be larger.
        let len = self.current()?.len.min(self.config.segment_bytes.max(4096));
        if self.end + built.size() as u64 > len {
            built = build(Some((&self.index.hard_state, self.index.truncated)));
            self.rotate(built.size() as u64)?;
        }
        let entry_spans = std::mem::take(&mut built.entries);
        let bytes = Bytes::from(built.finish(self.sequence, self.current()?.salt));
        // Mark the segment as torn until the write succeeds: a partial write must be zeroed before a shorter frame is
        // written over it.
        self.torn = true;
        self.current()?.write(&bytes, self.end)?;
        self.torn = false;
        self.unsynced = Some(UnsyncedFrame { at: self.end, bytes: bytes.clone(), failed: false });
        let base = self.end + frame::FRAME_HEADER_BYTES as u64;
        self.end += bytes.len() as u64;
        self.sequence += 1;
        Ok(WrittenFrame { base, entry_spans, bytes })
    }

    fn flush(&mut self) -> Result<(), RaftLogError> {
        let Some(mut frame) = self.unsynced.take() else { return Ok(()) };
        let synced = self.sync_frame(&frame);
        if synced.is_err() {
            frame.failed = true;
            self.unsynced = Some(frame);
        }
        synced
    }

    fn sync_frame(&self, frame: &UnsyncedFrame) -> Result<(), RaftLogError> {
        let segment = self.current()?;
        if frame.failed {
            segment.write(&frame.bytes, frame.at)?;
        }
        segment.sync()
    }

    fn rotate(&mut self, frame: u64) -> Result<(), RaftLogError> {
        let usual = self.config.segment_bytes.max(4096);
        let len = usual.max(segment::SEGMENT_HEADER_BYTES as u64 + frame);
        let salt = self.current()?.salt.wrapping_mul(0x9e37_79b9).wrapping_add(self.sequence as u32);
        let file = match self.spare.take() {
            Some(spare) => spare.take(&self.dir, len, len == usual)?,
            None => segment::zeroed(&self.dir, len).map_err(io_error("prepare a segment in", &self.dir))?,
        };
        let segment = WalSegment::create(&self.dir, self.sequence, salt, file, len)?;
        self.current = segment.first;
        self.end = segment::SEGMENT_HEADER_BYTES as u64;
        self.segments.insert(segment.first, segment);
        self.spare = Some(SpareSegment::start(&self.dir, usual));
        Ok(())
    }

    fn write_batch(&mut self, batch: &LogBatch) -> Result<(), RaftLogError> {
        let WrittenFrame { base, entry_spans, bytes } =
            self.append(|checkpoint| FrameBuilder::new(batch, checkpoint))?;
        let misuse = |why: String| RaftLogError::Misuse(format!("write a non-contiguous batch: {why}"));
        if let Some(position) = batch.reset {
            self.index.reset(position);
        }
        let payload = &bytes[frame::FRAME_HEADER_BYTES..];
        for (entry, (at, len)) in batch.entries.iter().zip(entry_spans) {
            let record = FrameRecord::Entry(entry.clone(), at, len);
            self.index.replay(record, self.current, base, payload).map_err(misuse)?;
        }
        if let Some(hard_state) = &batch.hard_state {
            self.index.hard_state = hard_state.clone();
        }
        self.index.evict(self.config.cache_bytes);
        if batch.reset.is_some() {
            // The frame that resets the log (drops all entries) must be durable before the old segments are deleted.
            self.flush()?;
            self.drop_segments()?;
        }
        Ok(())
    }

    /// Durably drops entries up to a position.
    fn truncate_to(&mut self, to: LogPosition) -> Result<(), RaftLogError> {
        self.append(|checkpoint| FrameBuilder::truncation(to, checkpoint))?;
        self.flush()?;
        self.index.truncate(to);
        self.drop_segments()
    }

    /// Removes the oldest segments that hold no entry of the log any more.
    fn drop_segments(&mut self) -> Result<(), RaftLogError> {
        let needed = self.index.slots.front().map_or(self.current, |slot| slot.segment);
        while let Some((&first, segment)) = self.segments.first_key_value()
            && first < needed
        {
            let path = segment.path().to_owned();
            durable::remove_file(&path).map_err(io_error("remove", &path))?;
            self.segments.remove(&first);
        }
        Ok(())
    }

    fn read_back(&self, slot: &EntryLocation) -> Result<Entry, RaftLogError> {
        let gone = || RaftLogError::Misuse(format!("read from segment {}, which is gone", slot.segment));
        let segment = self.segments.get(&slot.segment).ok_or_else(gone)?;
        let bytes = segment.read(slot.at, slot.len as usize)?;
        if crc32c::crc32c(&bytes) != slot.sum {
            let why = "an entry does not match its checksum".to_owned();
            return Err(RaftLogError::Damaged { path: segment.path().to_owned(), offset: slot.at, why });
        }
        Ok(frame::read_entry(&bytes)?)
    }

    fn guard<T>(
        &mut self,
        act: impl FnOnce(&mut Self) -> Result<T, RaftLogError>,
    ) -> Result<T, RaftLogError> {
        if self.stopped {
            return Err(RaftLogError::Stopped);
        }
        let done = act(self);
        self.stopped = done.as_ref().is_err_and(|error| !error.is_disk_full());
        done
    }
}

impl RaftLog for Wal {
    fn hard_state(&self) -> HardState {
        self.index.hard_state.clone()
    }

    fn truncated(&self) -> LogPosition {
        self.index.truncated
    }

    fn last(&self) -> LogPosition {
        self.index.last()
    }

    fn term(&self, index: u64) -> Option<u64> {
        if index == self.index.truncated.index {
            return Some(self.index.truncated.term);
        }
        self.index.slot(index).map(|s| s.term)
    }

    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, RaftLogError> {
        let mut total_bytes = 0;
        let mut entries = Vec::new();
        for index in low..high {
            let slot = self.index.slot(index);
            let slot =
                slot.ok_or_else(|| RaftLogError::Misuse(format!("read entry {index}, which it has not")))?;
            total_bytes += u64::from(slot.len);
            if total_bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(match &slot.cached {
                Some(entry) => entry.clone(),
                None => self.read_back(slot)?,
            });
        }
        Ok(entries)
    }

    fn write(&mut self, batch: &LogBatch) -> Result<(), RaftLogError> {
        self.guard(|wal| if batch.is_empty() { Ok(()) } else { wal.write_batch(batch) })
    }

    fn sync(&mut self) -> Result<(), RaftLogError> {
        self.guard(Wal::flush)
    }

    fn compact(&mut self, index: u64) -> Result<(), RaftLogError> {
        if index <= self.index.truncated.index {
            return Ok(());
        }
        let missing = || RaftLogError::Misuse(format!("forget entries up to {index}, which it has not"));
        let term = self.term(index).ok_or_else(missing)?;
        self.guard(|wal| wal.truncate_to(LogPosition { index, term }))
    }

    fn bytes(&self) -> u64 {
        self.index.bytes
    }
}

#[cfg(test)]
mod tests;
