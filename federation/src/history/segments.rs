//! The history's files. They are text lines, so that they can be read without a running server.
//!
//! ```text
//! sealane-history 1 BEGUN
//! CRC32C {"entry":{…}}
//! CRC32C {"mark":{"revision":…,"at":…,"complete_since":…}}
//! ```
//!
//! Invariant: only complete lines count. In the newest file, everything from a damaged line on is truncated. In an older
//! file it is skipped, and the history counts as complete only from the next file. The files total at most 64 MiB, and
//! entries older than seven days are not read. They are not fsynced: only a machine crash can lose the latest lines, and the
//! next start detects that.

use super::HistoryQuery;
use super::entry_builder::{GAP_CODE, HistoryLogEntry, HistoryWatermark};
use super::server_events;
use sealane_core::time::{Millis, Revision};
use sealane_diagnostics::history::Kind;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The latest entries of one kind. Readers hold a snapshot, so each append copies the queue, but not its entries.
pub(super) type CachedEntries = Arc<VecDeque<Arc<HistoryLogEntry>>>;

/// The version of the history file format.
const FORMAT_VERSION: &str = "1";
/// The first word of a history file's header.
const FILE_MAGIC: &str = "sealane-history";
const EXTENSION: &str = "history";
/// The size at which a new history file is started. A new file is also started after a day.
const MAX_SEGMENT_BYTES: u64 = 4 << 20;
const DAY_MS: u64 = 86_400_000;
/// Maximum total size of all history files.
const MAX_TOTAL_BYTES: u64 = 64 << 20;
/// The retention period of history entries.
pub(super) const RETENTION_PERIOD_MS: u64 = 7 * DAY_MS;
/// The maximum delay between an endpoint change and the write of its aggregated entry.
const MAX_AGGREGATE_DELAY_MS: u64 = 2 * 60_000;

/// One history segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HistorySegment {
    number: u64,
    /// The replicated log's timestamp when this history file was started. 0 if unreadable.
    begun: Millis,
    bytes: u64,
}

/// The history files. Only the last is appended to.
#[derive(Debug)]
pub(super) struct HistorySegments {
    directory: PathBuf,
    all: VecDeque<HistorySegment>,
    last: Option<File>,
    /// The latest server events (starts, losses, elections) that this server observed.
    observed: CachedEntries,
    /// The latest changes that can cause a problem.
    pub(super) causes: CachedEntries,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum HistoryLine {
    Entry(HistoryLogEntry),
    Mark { revision: String, at: u64, complete_since: u64 },
}

impl HistorySegment {
    fn path(self, directory: &Path) -> PathBuf {
        directory.join(format!("{:010}.{EXTENSION}", self.number))
    }
}

impl HistorySegments {
    /// Opens the history files and returns their watermark, the revision up to which they are written.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or read.
    pub(super) fn open(directory: &Path) -> io::Result<(Self, Option<HistoryWatermark>)> {
        fs::create_dir_all(directory)?;
        let mut all = Vec::new();
        for file in fs::read_dir(directory)? {
            let path = file?.path();
            let is_ours = path.extension().is_some_and(|extension| extension == EXTENSION);
            let number = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
            if let Some(number) = number.filter(|_| is_ours) {
                all.push(HistorySegment { number, begun: Millis(0), bytes: fs::metadata(&path)?.len() });
            }
        }
        all.sort_by_key(|segment| segment.number);
        let mut segments = HistorySegments {
            directory: directory.to_owned(),
            all: all.into(),
            last: None,
            observed: Arc::default(),
            causes: Arc::default(),
        };
        let mark = segments.recover()?;
        Ok((segments, mark))
    }

    /// Scans the history files for their start times and the last recorded revision (the watermark), and truncates a damaged
    /// tail.
    fn recover(&mut self) -> io::Result<Option<HistoryWatermark>> {
        let (mut mark, count) = (None, self.all.len());
        // The index of the first file after the last damaged one.
        let mut first_intact = 0;
        for (index, segment) in self.all.iter_mut().enumerate() {
            let path = segment.path(&self.directory);
            let bytes = fs::read(&path)?;
            let Some((begun, mut at)) = header(&bytes) else {
                let file = path.display();
                tracing::warn!(%file, "skipped a history file that is damaged or of a newer version");
                first_intact = index + 1;
                continue;
            };
            segment.begun = begun;
            while let Some((line, end)) = line(&bytes, at) {
                at = end;
                match line {
                    HistoryLine::Entry(entry) => cache(&mut self.observed, &mut self.causes, &entry),
                    HistoryLine::Mark { revision, at, complete_since } => {
                        let revision = revision.parse().unwrap_or_default();
                        mark = Some(HistoryWatermark {
                            revision,
                            at: Millis(at),
                            complete_since: Millis(complete_since),
                        });
                    }
                }
            }
            if index + 1 == count {
                let file = OpenOptions::new().append(true).open(&path)?;
                let whole = at as u64;
                if whole < segment.bytes {
                    let (file, cut) = (path.display(), segment.bytes - whole);
                    tracing::warn!(%file, cut, "truncated the corrupt end of the change history");
                }
                file.set_len(whole)?;
                segment.bytes = whole;
                self.last = Some(file);
            } else if at < bytes.len() {
                let file = path.display();
                tracing::warn!(%file, "this history file is corrupt; only its beginning is read");
                first_intact = index + 1;
            }
        }
        let complete = self
            .all
            .get(first_intact)
            .filter(|_| first_intact > 0)
            .map_or(Millis(0), |segment| segment.begun);
        Ok(mark.map(|mark: HistoryWatermark| HistoryWatermark {
            complete_since: mark.complete_since.max(complete),
            ..mark
        }))
    }

    /// Appends history entries and their watermark (the revision that they reach), all or nothing.
    ///
    /// # Errors
    /// Fails if the write fails.
    pub(super) fn append(&mut self, entries: &[HistoryLogEntry], mark: HistoryWatermark) -> io::Result<()> {
        let is_old = |segment: &HistorySegment| mark.at.since(segment.begun) > DAY_MS;
        if self.last.is_none()
            || self.all.back().is_none_or(|last| last.bytes >= MAX_SEGMENT_BYTES || is_old(last))
        {
            self.begin(mark.at)?;
        }
        let mut text = Vec::new();
        for entry in entries {
            encode(&HistoryLine::Entry(entry.clone()), &mut text)?;
        }
        let (revision, at) = (mark.revision.to_string(), mark.at.0);
        encode(&HistoryLine::Mark { revision, at, complete_since: mark.complete_since.0 }, &mut text)?;
        let (Some(file), Some(segment)) = (&mut self.last, self.all.back_mut()) else {
            return Err(io::Error::other("the history has no file"));
        };
        if let Err(error) = file.write_all(&text) {
            // Truncate the partial write. If truncating fails, the next append starts a new file.
            if file.set_len(segment.bytes).is_err() {
                self.last = None;
            }
            return Err(error);
        }
        segment.bytes += text.len() as u64;
        entries.iter().for_each(|entry| cache(&mut self.observed, &mut self.causes, entry));
        self.prune(mark.at);
        Ok(())
    }

    fn begin(&mut self, begun: Millis) -> io::Result<()> {
        let number = self.all.back().map_or(1, |last| last.number + 1);
        let mut segment = HistorySegment { number, begun, bytes: 0 };
        let path = segment.path(&self.directory);
        let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path)?;
        // Discard what an earlier, failed attempt to create this file left in it.
        file.set_len(0)?;
        let header = format!("{FILE_MAGIC} {FORMAT_VERSION} {}\n", begun.0);
        file.write_all(header.as_bytes())?;
        segment.bytes = header.len() as u64;
        self.all.push_back(segment);
        self.last = Some(file);
        Ok(())
    }

    /// Deletes the oldest files while the total is too large or the next file already covers the retention period.
    fn prune(&mut self, now: Millis) {
        while let (Some(oldest), Some(next)) = (self.all.front().copied(), self.all.get(1).copied()) {
            let total: u64 = self.all.iter().map(|segment| segment.bytes).sum();
            if total <= MAX_TOTAL_BYTES && now.since(next.begun) <= RETENTION_PERIOD_MS {
                return;
            }
            let path = oldest.path(&self.directory);
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                let file = path.display();
                tracing::warn!(%file, %error, "cannot delete an old history file");
                return;
            }
            self.all.pop_front();
        }
    }

    /// The current list of segment files.
    pub(super) fn all(&self) -> Vec<HistorySegment> {
        self.all.iter().copied().collect()
    }

    /// The latest server events (starts, losses, elections) that this server observed.
    pub(super) fn observed(&self) -> CachedEntries {
        Arc::clone(&self.observed)
    }

    /// Returns two times: since when the history has no gaps, given that old files may have been deleted, and the start of
    /// the retention period.
    pub(super) fn since(&self, mark: HistoryWatermark) -> (Millis, Millis) {
        let first = self.all.front().filter(|first| first.number > 1).map_or(Millis(0), |first| first.begun);
        let cutoff = Millis(mark.at.0.saturating_sub(RETENTION_PERIOD_MS));
        (mark.complete_since.max(first).max(cutoff), cutoff)
    }
}

/// Caches an entry in memory if it is an observed server event, or a change that can cause a problem.
fn cache(observed: &mut CachedEntries, causes: &mut CachedEntries, entry: &HistoryLogEntry) {
    let latest = if entry.is_observed() {
        Arc::make_mut(observed)
    } else if Kind::from_name(&entry.code).is_some_and(Kind::can_cause_problems) {
        Arc::make_mut(causes)
    } else {
        return;
    };
    if latest.len() >= server_events::MAX_CACHED_OBSERVATIONS {
        latest.pop_front();
    }
    latest.push_back(Arc::new(entry.clone()));
}

/// Reads the matching entries in order, and whether the limit cut off earlier ones.
pub(super) fn read(
    directory: &Path,
    segments: &[HistorySegment],
    query: &HistoryQuery,
) -> (Vec<HistoryLogEntry>, bool) {
    let mut found: VecDeque<HistoryLogEntry> = VecDeque::new();
    let mut more = false;
    for (index, segment) in segments.iter().enumerate() {
        let next = segments.get(index + 1);
        if next.is_some_and(|next| next.begun.0.saturating_add(MAX_AGGREGATE_DELAY_MS) < query.since.0) {
            continue;
        }
        // Skip an unreadable file: it may have been pruned since the segments were listed.
        let Ok(bytes) = fs::read(segment.path(directory)) else { continue };
        let Some((_, mut at)) = header(&bytes) else { continue };
        while let Some((line, end)) = line(&bytes, at) {
            at = end;
            let HistoryLine::Entry(entry) = line else { continue };
            if query.matches(&entry) {
                found.push_back(entry);
            }
            if found.len() > query.limit {
                found.pop_front();
                more = true;
            }
        }
    }
    let mut found = Vec::from(found);
    // Sort the history entries by time, because aggregated endpoint changes are written late, after newer entries.
    let order = |entry: &HistoryLogEntry| (entry.at, entry.revision.parse::<Revision>().unwrap_or_default());
    found.sort_by_key(order);
    // Remove duplicate entries: commands replayed after a restart may be recorded twice.
    found.dedup_by(|later, earlier| later == earlier && later.code != GAP_CODE);
    (found, more)
}

fn encode(line: &HistoryLine, text: &mut Vec<u8>) -> io::Result<()> {
    let json = serde_json::to_vec(line)?;
    write!(text, "{:08x} ", crc32c::crc32c(&json))?;
    text.extend_from_slice(&json);
    text.push(b'\n');
    Ok(())
}

/// Parses a file's header into its start time and the offset of its first line. `None` for another format version.
fn header(bytes: &[u8]) -> Option<(Millis, usize)> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    let text = std::str::from_utf8(bytes.get(..end)?).ok()?;
    let begun =
        text.strip_prefix(FILE_MAGIC)?.trim_start().strip_prefix(FORMAT_VERSION)?.strip_prefix(' ')?;
    Some((Millis(begun.parse().ok()?), end + 1))
}

/// Parses the line at `at`, and returns it with the next offset. `None` at the end or on damage.
fn line(bytes: &[u8], at: usize) -> Option<(HistoryLine, usize)> {
    let rest = bytes.get(at..)?;
    let end = rest.iter().position(|byte| *byte == b'\n')?;
    let (sum, json) = (rest.get(..8)?, rest.get(9..end)?);
    let sum = u32::from_str_radix(std::str::from_utf8(sum).ok()?, 16).ok()?;
    if sum != crc32c::crc32c(json) {
        return None;
    }
    Some((serde_json::from_slice(json).ok()?, at + end + 1))
}
