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

use super::Query;
use super::entry_builder::{Entry, GAP, Mark};
use super::server_events;
use sealane_core::time::{Millis, Revision};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The version of the history file format.
const VERSION: &str = "1";
/// The first word of a history file's header.
const NAME: &str = "sealane-history";
const EXTENSION: &str = "history";
/// The size and the age at which a new file is started.
const SEGMENT: u64 = 4 << 20;
const DAY: u64 = 86_400_000;
/// Maximum total size of all files.
const TOTAL: u64 = 64 << 20;
/// The retention period of history entries.
const KEPT: u64 = 7 * DAY;
/// How much later than their changes aggregates can be written.
const LATE: u64 = 2 * 60_000;

/// One history segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Segment {
    number: u64,
    /// The log time at which the file was started. 0 if unreadable.
    begun: Millis,
    bytes: u64,
}

/// The history files. Only the last is appended to.
#[derive(Debug)]
pub(super) struct Segments {
    directory: PathBuf,
    all: VecDeque<Segment>,
    last: Option<File>,
    /// The server's latest observations.
    observed: Arc<Vec<Entry>>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Entry(Entry),
    Mark { revision: String, at: u64, complete_since: u64 },
}

impl Segment {
    fn path(self, directory: &Path) -> PathBuf {
        directory.join(format!("{:010}.{EXTENSION}", self.number))
    }
}

impl Segments {
    /// Opens the files and returns their watermark.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or read.
    pub(super) fn open(directory: &Path) -> io::Result<(Self, Option<Mark>)> {
        fs::create_dir_all(directory)?;
        let mut all = Vec::new();
        for file in fs::read_dir(directory)? {
            let path = file?.path();
            let is_ours = path.extension().is_some_and(|extension| extension == EXTENSION);
            let number = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
            if let Some(number) = number.filter(|_| is_ours) {
                all.push(Segment { number, begun: Millis(0), bytes: fs::metadata(&path)?.len() });
            }
        }
        all.sort_by_key(|segment| segment.number);
        let mut segments = Segments {
            directory: directory.to_owned(),
            all: all.into(),
            last: None,
            observed: Arc::default(),
        };
        let mark = segments.recover()?;
        Ok((segments, mark))
    }

    /// Scans the files for their start times and the watermark, and truncates a damaged tail.
    fn recover(&mut self) -> io::Result<Option<Mark>> {
        let (mut mark, count) = (None, self.all.len());
        // The index of the first file after the last damaged one.
        let mut sound = 0;
        for (place, segment) in self.all.iter_mut().enumerate() {
            let path = segment.path(&self.directory);
            let bytes = fs::read(&path)?;
            let Some((begun, mut at)) = header(&bytes) else {
                let file = path.display();
                tracing::warn!(%file, "skipped a history file that is damaged or of a newer version");
                sound = place + 1;
                continue;
            };
            segment.begun = begun;
            while let Some((line, end)) = line(&bytes, at) {
                at = end;
                match line {
                    Line::Entry(entry) => remember(&mut self.observed, &entry),
                    Line::Mark { revision, at, complete_since } => {
                        let revision = revision.parse().unwrap_or_default();
                        mark =
                            Some(Mark { revision, at: Millis(at), complete_since: Millis(complete_since) });
                    }
                }
            }
            if place + 1 == count {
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
                sound = place + 1;
            }
        }
        let complete = self.all.get(sound).filter(|_| sound > 0).map_or(Millis(0), |segment| segment.begun);
        Ok(mark.map(|mark: Mark| Mark { complete_since: mark.complete_since.max(complete), ..mark }))
    }

    /// Appends entries and their watermark, all or nothing.
    ///
    /// # Errors
    /// Fails if the write fails.
    pub(super) fn append(&mut self, entries: &[Entry], mark: Mark) -> io::Result<()> {
        let is_old = |segment: &Segment| mark.at.since(segment.begun) > DAY;
        if self.last.is_none() || self.all.back().is_none_or(|last| last.bytes >= SEGMENT || is_old(last)) {
            self.begin(mark.at)?;
        }
        let mut text = Vec::new();
        for entry in entries {
            encode(&Line::Entry(entry.clone()), &mut text)?;
        }
        let (revision, at) = (mark.revision.to_string(), mark.at.0);
        encode(&Line::Mark { revision, at, complete_since: mark.complete_since.0 }, &mut text)?;
        let (Some(file), Some(segment)) = (&mut self.last, self.all.back_mut()) else {
            return Err(io::Error::other("the history has no file"));
        };
        if let Err(error) = file.write_all(&text) {
            // Remove the partial write. If that fails, start a new file.
            if file.set_len(segment.bytes).is_err() {
                self.last = None;
            }
            return Err(error);
        }
        segment.bytes += text.len() as u64;
        entries.iter().for_each(|entry| remember(&mut self.observed, entry));
        self.prune(mark.at);
        Ok(())
    }

    fn begin(&mut self, begun: Millis) -> io::Result<()> {
        let number = self.all.back().map_or(1, |last| last.number + 1);
        let mut segment = Segment { number, begun, bytes: 0 };
        let path = segment.path(&self.directory);
        let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path)?;
        // Discard the leftovers of an earlier attempt.
        file.set_len(0)?;
        let header = format!("{NAME} {VERSION} {}\n", begun.0);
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
            if total <= TOTAL && now.since(next.begun) <= KEPT {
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
    pub(super) fn all(&self) -> Vec<Segment> {
        self.all.iter().copied().collect()
    }

    /// The server's latest observations.
    pub(super) fn observed(&self) -> Arc<Vec<Entry>> {
        Arc::clone(&self.observed)
    }

    /// Returns since when the history is complete, allowing for deleted files, and the start of the retention period.
    pub(super) fn since(&self, mark: Mark) -> (Millis, Millis) {
        let first = self.all.front().filter(|first| first.number > 1).map_or(Millis(0), |first| first.begun);
        let kept = Millis(mark.at.0.saturating_sub(KEPT));
        (mark.complete_since.max(first).max(kept), kept)
    }
}

/// Caches an entry in memory if it is an observation.
fn remember(latest: &mut Arc<Vec<Entry>>, entry: &Entry) {
    if entry.is_observed() {
        let latest = Arc::make_mut(latest);
        latest.drain(..latest.len().saturating_sub(server_events::KEPT - 1));
        latest.push(entry.clone());
    }
}

/// Reads the matching entries in order, and whether the limit cut off earlier ones.
pub(super) fn read(directory: &Path, segments: &[Segment], query: &Query) -> (Vec<Entry>, bool) {
    let mut found: VecDeque<Entry> = VecDeque::new();
    let mut more = false;
    for (place, segment) in segments.iter().enumerate() {
        let next = segments.get(place + 1);
        if next.is_some_and(|next| next.begun.0.saturating_add(LATE) < query.since.0) {
            continue;
        }
        // The file may have been pruned in the meantime.
        let Ok(bytes) = fs::read(segment.path(directory)) else { continue };
        let Some((_, mut at)) = header(&bytes) else { continue };
        while let Some((line, end)) = line(&bytes, at) {
            at = end;
            let Line::Entry(entry) = line else { continue };
            if query.has(&entry) {
                found.push_back(entry);
            }
            if found.len() > query.limit {
                found.pop_front();
                more = true;
            }
        }
    }
    let mut found = Vec::from(found);
    // Sort, because aggregates are written after later entries.
    let order = |entry: &Entry| (entry.at, entry.revision.parse::<Revision>().unwrap_or_default());
    found.sort_by_key(order);
    // Commands replayed after a restart may be recorded twice.
    found.dedup_by(|later, earlier| later == earlier && later.code != GAP);
    (found, more)
}

fn encode(line: &Line, text: &mut Vec<u8>) -> io::Result<()> {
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
    let begun = text.strip_prefix(NAME)?.trim_start().strip_prefix(VERSION)?.strip_prefix(' ')?;
    Some((Millis(begun.parse().ok()?), end + 1))
}

/// Parses the line at `at`, and returns it with the next offset. `None` at the end or on damage.
fn line(bytes: &[u8], at: usize) -> Option<(Line, usize)> {
    let rest = bytes.get(at..)?;
    let end = rest.iter().position(|byte| *byte == b'\n')?;
    let (sum, json) = (rest.get(..8)?, rest.get(9..end)?);
    let sum = u32::from_str_radix(std::str::from_utf8(sum).ok()?, 16).ok()?;
    if sum != crc32c::crc32c(json) {
        return None;
    }
    Some((serde_json::from_slice(json).ok()?, at + end + 1))
}
