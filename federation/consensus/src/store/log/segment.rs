//! Write-ahead log segments: fixed-size files, zero-filled in advance so that writes change no metadata, and deleted whole.

use crate::store::durable;
use crate::store::log::RaftLogError;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

/// The size of a segment's header. Frames follow it.
pub(crate) const SEGMENT_HEADER_BYTES: usize = 64;
const SEGMENT_MAGIC: &[u8; 8] = b"SLWAL\0\0\x01";
const SEGMENT_FORMAT_VERSION: u32 = 1;
const SPARE_FILE_NAME: &str = "spare.tmp";
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// An open segment file of the write-ahead log.
#[derive(Debug)]
pub(crate) struct WalSegment {
    /// The sequence number of the first frame, which is also the file name.
    pub(crate) first: u64,
    /// The seed of the frame checksums.
    pub(crate) salt: u32,
    /// The segment's size in bytes.
    pub(crate) len: u64,
    path: PathBuf,
    file: File,
}

/// Returns a function that wraps an I/O error with its operation and path.
pub(crate) fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> RaftLogError {
    let path = path.to_owned();
    move |source| RaftLogError::Io { doing, path, source }
}

impl WalSegment {
    /// The path of the log segment file whose first frame has the sequence number `first`.
    pub(crate) fn path_of(dir: &Path, first: u64) -> PathBuf {
        dir.join(format!("{first:020}.wal"))
    }

    /// Durably creates a segment under its final name.
    pub(crate) fn create(
        dir: &Path,
        first: u64,
        salt: u32,
        zeroed: File,
        len: u64,
    ) -> Result<Self, RaftLogError> {
        let path = Self::path_of(dir, first);
        let spare = dir.join(SPARE_FILE_NAME);
        zeroed.write_all_at(&encode_header(first, salt), 0).map_err(io_error("write", &spare))?;
        zeroed.sync_all().map_err(io_error("sync", &spare))?;
        fs::rename(&spare, &path).map_err(io_error("rename", &path))?;
        // After a failed directory sync the rename may or may not be durable, so make the error non-retryable whatever its
        // cause.
        durable::sync_dir(dir).map_err(|error| io_error("sync", dir)(io::Error::other(error)))?;
        Ok(WalSegment { first, salt, len, path, file: zeroed })
    }

    /// Opens a segment and reads it whole.
    pub(crate) fn open(path: &Path) -> Result<(Self, Vec<u8>), RaftLogError> {
        let mut file =
            OpenOptions::new().read(true).write(true).open(path).map_err(io_error("open", path))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map_err(io_error("read", path))?;
        let (first, salt) = parse_header(&bytes, path)?;
        let segment = WalSegment { first, salt, len: bytes.len() as u64, path: path.to_owned(), file };
        Ok((segment, bytes))
    }

    /// The path of the segment file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Writes bytes. They are not durable before [`WalSegment::sync`].
    pub(crate) fn write(&self, bytes: &[u8], at: u64) -> Result<(), RaftLogError> {
        self.file.write_all_at(bytes, at).map_err(io_error("write", &self.path))
    }

    /// Fsyncs the segment's data.
    pub(crate) fn sync(&self) -> Result<(), RaftLogError> {
        self.file.sync_data().map_err(io_error("sync", &self.path))
    }

    /// Overwrites a torn tail with zeros.
    pub(crate) fn zero_tail(&self, from: u64) -> Result<(), RaftLogError> {
        let mut at = from;
        while at < self.len {
            let n = (self.len - at).min(ZEROS.len() as u64);
            self.file.write_all_at(&ZEROS[..n as usize], at).map_err(io_error("cut", &self.path))?;
            at += n;
        }
        self.file.sync_data().map_err(io_error("sync", &self.path))
    }

    /// Reads `len` bytes of the segment at offset `at`.
    pub(crate) fn read(&self, at: u64, len: usize) -> Result<Vec<u8>, RaftLogError> {
        let mut bytes = vec![0; len];
        self.file.read_exact_at(&mut bytes, at).map_err(io_error("read", &self.path))?;
        Ok(bytes)
    }
}

fn encode_header(first: u64, salt: u32) -> [u8; SEGMENT_HEADER_BYTES] {
    let mut head = [0; SEGMENT_HEADER_BYTES];
    head[..8].copy_from_slice(SEGMENT_MAGIC);
    head[8..12].copy_from_slice(&SEGMENT_FORMAT_VERSION.to_le_bytes());
    head[12..16].copy_from_slice(&salt.to_le_bytes());
    head[16..24].copy_from_slice(&first.to_le_bytes());
    let sum = crc32c::crc32c(&head[..24]);
    head[24..28].copy_from_slice(&sum.to_le_bytes());
    head
}

fn parse_header(bytes: &[u8], path: &Path) -> Result<(u64, u32), RaftLogError> {
    let damaged = |why: &str| RaftLogError::Damaged { path: path.to_owned(), offset: 0, why: why.to_owned() };
    let found = bytes
        .get(..SEGMENT_HEADER_BYTES)
        .ok_or_else(|| damaged("the file is shorter than a segment's header"))?;
    let number = |range: std::ops::Range<usize>| {
        found[range].iter().rev().fold(0u64, |sum, byte| sum << 8 | u64::from(*byte))
    };
    if u64::from(crc32c::crc32c(&found[..24])) != number(24..28) || &found[..8] != SEGMENT_MAGIC {
        return Err(damaged("the segment's header does not match its checksum"));
    }
    let format = number(8..12) as u32;
    if format != SEGMENT_FORMAT_VERSION {
        return Err(RaftLogError::Format { path: path.to_owned(), found: format });
    }
    Ok((number(16..24), number(12..16) as u32))
}

/// Lists a directory's segments in order, and removes unfinished ones left by a crash.
pub(crate) fn list(dir: &Path) -> Result<Vec<PathBuf>, RaftLogError> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).map_err(io_error("list", dir))? {
        let path = entry.map_err(io_error("list", dir))?.path();
        match path.extension().and_then(|e| e.to_str()) {
            Some("wal") => found.push(path),
            Some("tmp") => durable::remove_file(&path).map_err(io_error("remove", &path))?,
            _ => {
                let why = "the directory has a file that is not a segment of the log".to_owned();
                return Err(RaftLogError::Damaged { path, offset: 0, why });
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Creates a synced, zero-filled file. Its directory entry is not yet durable.
pub(crate) fn zeroed(dir: &Path, len: u64) -> io::Result<File> {
    let path = dir.join(SPARE_FILE_NAME);
    let mut file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&path)?;
    let filled = fill(&mut file, len);
    if filled.is_err() {
        // Remove the partial file, so that its space is available to other writes.
        let _ = fs::remove_file(&path);
    }
    filled.map(|()| file)
}

fn fill(file: &mut File, len: u64) -> io::Result<()> {
    let mut left = len;
    while left > 0 {
        let n = left.min(ZEROS.len() as u64);
        file.write_all(&ZEROS[..n as usize])?;
        left -= n;
    }
    file.sync_all()
}

/// The next segment's file, zero-filled on a background thread while the current segment is in use.
#[derive(Debug)]
pub(crate) struct SpareSegment(Option<JoinHandle<io::Result<File>>>);

impl SpareSegment {
    /// Starts zero-filling a spare segment in the background.
    pub(crate) fn start(dir: &Path, len: u64) -> Self {
        let dir = dir.to_owned();
        SpareSegment(
            std::thread::Builder::new().name("wal-spare".into()).spawn(move || zeroed(&dir, len)).ok(),
        )
    }

    /// Returns the prepared spare segment file. If it is unusable or preparing it failed, zero-fills a new one, because the
    /// disk may have space now.
    pub(crate) fn take(mut self, dir: &Path, len: u64, usable: bool) -> Result<File, RaftLogError> {
        match self.0.take().map(JoinHandle::join) {
            Some(Ok(Ok(file))) if usable => Ok(file),
            _ => zeroed(dir, len).map_err(io_error("prepare a segment in", dir)),
        }
    }
}

impl Drop for SpareSegment {
    fn drop(&mut self) {
        // Join the thread, so that nothing writes to the directory after the log is closed.
        if let Some(thread) = self.0.take() {
            let _ = thread.join();
        }
    }
}
