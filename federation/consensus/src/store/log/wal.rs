//! The write-ahead log (WAL) on a real disk: append-only segments, with one frame and one fdatasync per batch.
//!
//! Law: at most the last frame was not synced, because a frame is synced before the next is written. So at open
//! a broken frame with nothing whole after it is the tail that a crash tore, was never acknowledged, and is cut; a
//! broken frame with a whole one after it is damage, and refused. (A last frame that rots after its sync looks like a
//! torn tail. What it held is caught only if the restart image had applied it: see [`crate::store::image`].)

use crate::store::durable;
use crate::store::log::frame::{self, Builder, Record};
use crate::store::log::segment::{self, Segment, Spare, io_error};
use crate::store::log::{Batch, LogError, Position, RaftLog};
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
struct Slot {
    term: u64,
    segment: u64,
    at: u64,
    len: u32,
    sum: u32,
    cached: Option<Entry>,
}

/// The in-memory index of the log, built from replayed and written frames.
#[derive(Debug, Default)]
struct Index {
    hard_state: HardState,
    truncated: Position,
    /// The log index of the first slot.
    first: u64,
    slots: VecDeque<Slot>,
    bytes: u64,
    cached_bytes: u64,
    /// Slots before this index are not cached.
    cached_from: u64,
}

impl Index {
    fn last(&self) -> Position {
        match self.slots.back() {
            Some(slot) => Position { index: self.first + self.slots.len() as u64 - 1, term: slot.term },
            None => self.truncated,
        }
    }

    fn slot(&self, index: u64) -> Option<&Slot> {
        self.slots.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    fn forget(&mut self, slot: &Slot) {
        self.bytes -= u64::from(slot.len);
        if slot.cached.is_some() {
            self.cached_bytes -= u64::from(slot.len);
        }
    }

    fn push(&mut self, index: u64, slot: Slot) -> Result<(), String> {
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

    fn truncate(&mut self, to: Position) {
        while self.first <= to.index {
            let Some(slot) = self.slots.pop_front() else { break };
            self.forget(&slot);
            self.first += 1;
        }
        if to.index > self.truncated.index {
            self.truncated = to;
        }
    }

    fn reset(&mut self, to: Position) {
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

    /// Applies a record of the frame whose payload starts at `base` in `segment`.
    fn replay(&mut self, record: Record, segment: u64, base: u64, payload: &[u8]) -> Result<(), String> {
        match record {
            Record::HardState(hard_state) => self.hard_state = hard_state,
            Record::Truncated(to) => self.truncate(to),
            Record::Reset(to) => self.reset(to),
            Record::Entry(entry, at, len) => {
                let sum = crc32c::crc32c(&payload[at as usize..(at + len) as usize]);
                let (index, term) = (entry.index, entry.term);
                let at = base + u64::from(at);
                self.push(index, Slot { term, segment, at, len, sum, cached: Some(entry) })?;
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
    index: Index,
    segments: BTreeMap<u64, Segment>,
    /// The segment being written.
    current: u64,
    /// The offset of the current segment's last frame, as found at open.
    last: u64,
    /// The offset of the next frame.
    end: u64,
    /// The sequence number of the next frame.
    sequence: u64,
    spare: Option<Spare>,
    /// The last frame, until it is synced.
    unsynced: Option<Unsynced>,
    /// Whether there is a partial write at `end`.
    torn: bool,
    stopped: bool,
}

/// A frame that was just written.
struct Written {
    /// The offset at which the frame's payload starts.
    base: u64,
    /// The offset and length of each entry in the payload.
    places: Vec<(u32, u32)>,
    bytes: Bytes,
}

/// A frame that is not durable yet.
#[derive(Debug)]
struct Unsynced {
    /// The frame's offset in the current segment.
    at: u64,
    bytes: Bytes,
    /// Whether an fsync of the frame failed. The kernel may then have dropped its pages and marked them clean.
    failed: bool,
}

/// The readable part of a log that may be corrupt.
#[derive(Debug)]
pub(crate) struct Salvage {
    /// The hard state read last.
    pub(crate) hard_state: HardState,
    /// The truncation point read last.
    pub(crate) truncated: Position,
    /// The entries before the first corruption.
    pub(crate) entries: Vec<Entry>,
    /// The corruption that was found, if any.
    pub(crate) damage: Option<LogError>,
}

impl Wal {
    /// Creates an empty log that continues after `base`. The directory must not contain a log.
    pub(crate) fn create(
        dir: &Path,
        config: WalConfig,
        base: Position,
        hard_state: &HardState,
        salt: u32,
    ) -> Result<Self, LogError> {
        durable::create_dir(dir).map_err(io_error("create", dir))?;
        if let Some(path) = segment::list(dir)?.into_iter().next() {
            return Err(LogError::Misuse(format!("make a new log where {} is", path.display())));
        }
        let len = config.segment_bytes.max(4096);
        let zeroed = segment::zeroed(dir, len).map_err(io_error("prepare a segment in", dir))?;
        let segment = Segment::create(dir, 1, salt, zeroed, len)?;
        let mut wal = Wal {
            dir: dir.to_owned(),
            config,
            index: Index::default(),
            segments: BTreeMap::from([(1, segment)]),
            current: 1,
            last: segment::HEAD as u64,
            end: segment::HEAD as u64,
            sequence: 1,
            spare: Some(Spare::start(dir, len)),
            unsynced: None,
            torn: false,
            stopped: false,
        };
        wal.write(&Batch { reset: Some(base), entries: Vec::new(), hard_state: Some(hard_state.clone()) })?;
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
        covered: impl FnOnce() -> Vec<Position>,
    ) -> Result<Self, LogError> {
        let (mut wal, damage) = Self::read(dir, config)?;
        if let Some(damage) = damage {
            return Err(damage);
        }
        let bridge = wal.gap().map(|gap| wal.bridge(&covered()).ok_or(gap)).transpose()?;
        if std::mem::take(&mut wal.torn) {
            let current = wal.current()?;
            tracing::warn!(path = %current.path().display(), at = wal.end, "truncated the incomplete end of the log left by a crash");
            current.cut(wal.end)?;
        }
        wal.settle()?;
        wal.index.evict(config.cache_bytes);
        wal.spare = Some(Spare::start(dir, config.segment_bytes.max(4096)));
        if let Some(to) = bridge {
            let (first, truncated) = (wal.index.first, wal.index.truncated.index);
            tracing::warn!(
                first,
                truncated,
                snapshot = to.index,
                "the oldest log segments are missing; the log continues from a snapshot that covers their entries"
            );
            wal.cut_below(to)?;
        }
        Ok(wal)
    }

    /// Makes the loaded log durable. A killed process may have left a frame or segment name only in the page cache, and raft
    /// would acknowledge it without a sync. The last frame is rewritten, because after an error the kernel treats a lost
    /// page as clean.
    fn settle(&self) -> Result<(), LogError> {
        let current = self.current()?;
        let frame = current.read(self.last, usize::try_from(self.end - self.last).unwrap_or(0))?;
        current.write(&frame, self.last)?;
        current.sync()?;
        durable::sync_dir(&self.dir).map_err(io_error("sync", &self.dir))
    }

    /// The error if entries are missing between the truncation point and the first entry.
    fn gap(&self) -> Option<LogError> {
        let (first, after) = (self.index.first, self.index.truncated.index);
        let missing = !self.index.slots.is_empty() && first > after + 1;
        missing.then(|| {
            self.damaged(format!(
                "its first entry is {first}, it was truncated at {after}, and no undamaged snapshot contains the \
                 entries between them"
            ))
        })
    }

    fn damaged(&self, why: String) -> LogError {
        LogError::Damaged { path: self.dir.clone(), offset: 0, why }
    }

    /// The first of these committed positions from which the remaining log continues without a gap.
    fn bridge(&self, covered: &[Position]) -> Option<Position> {
        let index = &self.index;
        let before = |at: &Position| at.index + 1 == index.first;
        let within = |at: &Position| index.slot(at.index).is_some_and(|slot| slot.term == at.term);
        covered.iter().find(|at| before(at) || within(at)).copied()
    }

    /// Reads as much of the log as possible without modifying it. Used only by `recover`.
    pub(crate) fn salvage(dir: &Path) -> Result<Salvage, LogError> {
        let (wal, damage) = Self::read(dir, WalConfig { segment_bytes: 0, cache_bytes: u64::MAX })?;
        let damage = damage.or_else(|| wal.gap());
        let Index { hard_state, truncated, slots, .. } = wal.index;
        let entries = slots.into_iter().filter_map(|s| s.cached).collect();
        Ok(Salvage { hard_state, truncated, entries, damage })
    }

    fn read(dir: &Path, config: WalConfig) -> Result<(Self, Option<LogError>), LogError> {
        let paths = segment::list(dir)?;
        let mut wal = Wal {
            dir: dir.to_owned(),
            config,
            index: Index::default(),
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
        let damage = wal.check_whole();
        Ok((wal, damage))
    }

    /// Checks that some frame is left, and that the log reaches the commit index.
    fn check_whole(&self) -> Option<LogError> {
        // A kill can leave a new segment without its first frame, which repeats the hard state and the truncation point. On
        // its own, such a segment must not be mistaken for a new server's empty log.
        if self.segments.keys().next().is_none_or(|first| *first == self.sequence) {
            return Some(self.damaged("no undamaged frame is left of it".to_owned()));
        }
        let (commit, last) = (self.index.hard_state.commit, self.index.last().index);
        (commit > last).then(|| self.damaged(format!("entry {commit} was committed, but it ends at {last}")))
    }

    fn replay_segment(&mut self, path: &Path, is_last: bool) -> Result<(), LogError> {
        let (segment, bytes) = Segment::open(path)?;
        let (id, salt) = (segment.first, segment.salt);
        let damaged = |offset: usize, why: String| LogError::Damaged {
            path: path.to_owned(),
            offset: offset as u64,
            why,
        };
        if Segment::path_of(&self.dir, id) != path {
            return Err(damaged(0, format!("its header says that it starts with frame {id}")));
        }
        if self.sequence == 0 {
            self.sequence = id;
        } else if self.sequence != id {
            return Err(damaged(0, format!("frame {} is missing before it", self.sequence)));
        }
        let (mut at, mut last) = (segment::HEAD, segment::HEAD);
        while let Some(found) = frame::parse(&bytes, at, salt) {
            if found.sequence != self.sequence {
                return Err(damaged(
                    at,
                    format!("found frame {} where frame {} was expected", found.sequence, self.sequence),
                ));
            }
            let base = (at + frame::HEAD) as u64;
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
        let used = frame::used(&bytes);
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

    fn current(&self) -> Result<&Segment, LogError> {
        self.segments.get(&self.current).ok_or_else(|| LogError::Misuse("write without a segment".into()))
    }

    /// Writes one frame, in a new segment when this one is full.
    fn append(
        &mut self,
        build: impl Fn(Option<(&HardState, Position)>) -> Builder,
    ) -> Result<Written, LogError> {
        self.flush()?;
        if self.torn {
            self.current()?.cut(self.end)?;
            self.torn = false;
        }
        // A crash or a full disk left this segment without its first frame.
        let bare = self.end == segment::HEAD as u64 && self.sequence > 1;
        let mut built = build(bare.then_some((&self.index.hard_state, self.index.truncated)));
        // A segment from an earlier run may be larger than the configured size.
        let len = self.current()?.len.min(self.config.segment_bytes.max(4096));
        if self.end + built.size() as u64 > len {
            built = build(Some((&self.index.hard_state, self.index.truncated)));
            self.rotate(built.size() as u64)?;
        }
        let places = std::mem::take(&mut built.entries);
        let bytes = Bytes::from(built.finish(self.sequence, self.current()?.salt));
        // A partial write must be zeroed before a shorter frame is written over it.
        self.torn = true;
        self.current()?.write(&bytes, self.end)?;
        self.torn = false;
        self.unsynced = Some(Unsynced { at: self.end, bytes: bytes.clone(), failed: false });
        let base = self.end + frame::HEAD as u64;
        self.end += bytes.len() as u64;
        self.sequence += 1;
        Ok(Written { base, places, bytes })
    }

    fn flush(&mut self) -> Result<(), LogError> {
        let Some(mut frame) = self.unsynced.take() else { return Ok(()) };
        let synced = self.sync_frame(&frame);
        if synced.is_err() {
            frame.failed = true;
            self.unsynced = Some(frame);
        }
        synced
    }

    fn sync_frame(&self, frame: &Unsynced) -> Result<(), LogError> {
        let segment = self.current()?;
        if frame.failed {
            segment.write(&frame.bytes, frame.at)?;
        }
        segment.sync()
    }

    fn rotate(&mut self, frame: u64) -> Result<(), LogError> {
        let usual = self.config.segment_bytes.max(4096);
        let len = usual.max(segment::HEAD as u64 + frame);
        let salt = self.current()?.salt.wrapping_mul(0x9e37_79b9).wrapping_add(self.sequence as u32);
        let file = match self.spare.take() {
            Some(spare) => spare.take(&self.dir, len, len == usual)?,
            None => segment::zeroed(&self.dir, len).map_err(io_error("prepare a segment in", &self.dir))?,
        };
        let segment = Segment::create(&self.dir, self.sequence, salt, file, len)?;
        self.current = segment.first;
        self.end = segment::HEAD as u64;
        self.segments.insert(segment.first, segment);
        self.spare = Some(Spare::start(&self.dir, usual));
        Ok(())
    }

    fn write_batch(&mut self, batch: &Batch) -> Result<(), LogError> {
        let Written { base, places, bytes } = self.append(|checkpoint| Builder::new(batch, checkpoint))?;
        let misuse = |why: String| LogError::Misuse(format!("write a non-contiguous batch: {why}"));
        if let Some(position) = batch.reset {
            self.index.reset(position);
        }
        let payload = &bytes[frame::HEAD..];
        for (entry, (at, len)) in batch.entries.iter().zip(places) {
            let record = Record::Entry(entry.clone(), at, len);
            self.index.replay(record, self.current, base, payload).map_err(misuse)?;
        }
        if let Some(hard_state) = &batch.hard_state {
            self.index.hard_state = hard_state.clone();
        }
        self.index.evict(self.config.cache_bytes);
        if batch.reset.is_some() {
            // The reset must be durable before the old segments are deleted.
            self.flush()?;
            self.drop_segments()?;
        }
        Ok(())
    }

    /// Durably drops entries up to a position.
    fn cut_below(&mut self, to: Position) -> Result<(), LogError> {
        self.append(|checkpoint| Builder::truncation(to, checkpoint))?;
        self.flush()?;
        self.index.truncate(to);
        self.drop_segments()
    }

    /// Removes the oldest segments that hold no entry of the log any more.
    fn drop_segments(&mut self) -> Result<(), LogError> {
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

    fn read_back(&self, slot: &Slot) -> Result<Entry, LogError> {
        let gone = || LogError::Misuse(format!("read from segment {}, which is gone", slot.segment));
        let segment = self.segments.get(&slot.segment).ok_or_else(gone)?;
        let bytes = segment.read(slot.at, slot.len as usize)?;
        if crc32c::crc32c(&bytes) != slot.sum {
            let why = "an entry does not match its checksum".to_owned();
            return Err(LogError::Damaged { path: segment.path().to_owned(), offset: slot.at, why });
        }
        Ok(frame::read_entry(&bytes)?)
    }

    fn guard<T>(&mut self, act: impl FnOnce(&mut Self) -> Result<T, LogError>) -> Result<T, LogError> {
        if self.stopped {
            return Err(LogError::Stopped);
        }
        let done = act(self);
        self.stopped = done.as_ref().is_err_and(|error| !error.lacks_space());
        done
    }
}

impl RaftLog for Wal {
    fn hard_state(&self) -> HardState {
        self.index.hard_state.clone()
    }

    fn truncated(&self) -> Position {
        self.index.truncated
    }

    fn last(&self) -> Position {
        self.index.last()
    }

    fn term(&self, index: u64) -> Option<u64> {
        if index == self.index.truncated.index {
            return Some(self.index.truncated.term);
        }
        self.index.slot(index).map(|s| s.term)
    }

    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError> {
        let mut taken = 0;
        let mut entries = Vec::new();
        for index in low..high {
            let slot = self.index.slot(index);
            let slot =
                slot.ok_or_else(|| LogError::Misuse(format!("read entry {index}, which it has not")))?;
            taken += u64::from(slot.len);
            if taken > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(match &slot.cached {
                Some(entry) => entry.clone(),
                None => self.read_back(slot)?,
            });
        }
        Ok(entries)
    }

    fn write(&mut self, batch: &Batch) -> Result<(), LogError> {
        self.guard(|wal| if batch.is_empty() { Ok(()) } else { wal.write_batch(batch) })
    }

    fn sync(&mut self) -> Result<(), LogError> {
        self.guard(Wal::flush)
    }

    fn compact(&mut self, index: u64) -> Result<(), LogError> {
        if index <= self.index.truncated.index {
            return Ok(());
        }
        let missing = || LogError::Misuse(format!("forget entries up to {index}, which it has not"));
        let term = self.term(index).ok_or_else(missing)?;
        self.guard(|wal| wal.cut_below(Position { index, term }))
    }

    fn bytes(&self) -> u64 {
        self.index.bytes
    }
}

#[cfg(test)]
mod tests;
