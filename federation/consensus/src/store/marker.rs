//! The marker file, which names the server and federation that own a storage directory.
//!
//! Invariant: a storage directory without an intact marker is not opened. The marker distinguishes the disk that holds this
//! server's raft votes from one that was lost, cloned or mounted in the wrong place.

use crate::store::durable;
use sealane_core::identity::{FederationId, ServerId};
use sealane_runtime::error_text::describe_io_error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

const MARKER_FILE: &str = "marker";
const MARKER_FIRST_LINE: &str = "sealane-federation storage";
/// The format version of everything in a storage directory.
pub const STORAGE_FORMAT_VERSION: u32 = 1;

/// The owner of a storage directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorageMarker {
    /// The id of the federation that owns the directory.
    pub federation: FederationId,
    /// The server that owns the directory's votes and log entries.
    pub server: ServerId,
    /// A random id per disk. A server that lost its disk has new storage and needs a new server id.
    pub storage: [u8; 16],
}

/// An error reading or writing the marker file.
#[derive(Debug, thiserror::Error)]
pub enum MarkerError {
    /// The marker cannot be read or written.
    #[error("cannot read or write {path}: {}", describe_io_error(.source), path = path.display())]
    Io {
        /// The path of the marker file.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The marker is corrupt.
    #[error(
        "{path} is damaged ({why}), so the server cannot know whether this disk is its own, and does not start. Restore \
         the file, or let the server join again with an empty directory. If this is the last disk of the federation, \
         run `sealane-federation recover --force-new-cluster`",
        path = path.display()
    )]
    Damaged {
        /// The path of the marker file.
        path: PathBuf,
        /// A description of the corruption.
        why: &'static str,
    },
    /// A newer version of Sealane wrote the marker file.
    #[error(
        "{path} has the format {found}, but this version reads only {STORAGE_FORMAT_VERSION}: start a newer version",
        path = path.display()
    )]
    Format {
        /// The path of the marker file.
        path: PathBuf,
        /// The format version found in the marker file.
        found: u32,
    },
}

impl StorageMarker {
    fn text(&self) -> String {
        let mut text = format!(
            "{MARKER_FIRST_LINE}\nformat {STORAGE_FORMAT_VERSION}\nfederation {}\nserver {}\nstorage ",
            self.federation, self.server
        );
        for byte in self.storage {
            // Writing to a String cannot fail.
            let _ = write!(text, "{byte:02x}");
        }
        let sum = crc32c::crc32c(text.as_bytes());
        let _ = write!(text, "\ncrc32c {sum:08x}\n");
        text
    }

    /// Reads the marker of `dir`; `None` when there is none.
    pub fn load(dir: &Path) -> Result<Option<Self>, MarkerError> {
        let path = dir.join(MARKER_FILE);
        match fs::read(&path) {
            Ok(bytes) => Self::parse(&bytes, &path).map(Some),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(MarkerError::Io { path, source }),
        }
    }

    fn parse(bytes: &[u8], path: &Path) -> Result<Self, MarkerError> {
        let damaged = |why| MarkerError::Damaged { path: path.to_owned(), why };
        let text = std::str::from_utf8(bytes).map_err(|_| damaged("it is not text"))?;
        let (body, sum) = text.split_once("\ncrc32c ").ok_or_else(|| damaged("it has no checksum"))?;
        if format!("{:08x}\n", crc32c::crc32c(body.as_bytes())) != sum {
            return Err(damaged("the checksum does not match"));
        }
        let mut lines = body.lines();
        if lines.next() != Some(MARKER_FIRST_LINE) {
            return Err(damaged("it is not a marker file"));
        }
        let mut field = |name: &str| lines.next().and_then(|l| l.strip_prefix(name)).map(str::trim);
        let format =
            field("format").and_then(|v| v.parse().ok()).ok_or_else(|| damaged("it has no format"))?;
        if format != STORAGE_FORMAT_VERSION {
            return Err(MarkerError::Format { path: path.to_owned(), found: format });
        }
        let federation = field("federation").and_then(|v| v.parse().ok());
        let server = field("server").and_then(|v| v.parse().ok()).filter(|id| *id != 0);
        let storage = field("storage").and_then(|v| v.parse::<FederationId>().ok());
        Ok(StorageMarker {
            federation: federation.ok_or_else(|| damaged("it has no federation id"))?,
            server: ServerId(server.ok_or_else(|| damaged("it has no server id"))?),
            storage: storage.ok_or_else(|| damaged("it has no storage id"))?.0,
        })
    }

    /// Durably writes the marker of `dir`.
    pub fn store(&self, dir: &Path) -> Result<(), MarkerError> {
        let path = dir.join(MARKER_FILE);
        durable::write_file(&path, self.text().as_bytes()).map_err(|source| MarkerError::Io { path, source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marker() -> StorageMarker {
        StorageMarker { federation: FederationId([7; 16]), server: ServerId(3), storage: [9; 16] }
    }

    #[test]
    fn is_read_back_as_written() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(StorageMarker::load(dir.path()).unwrap(), None);
        marker().store(dir.path()).unwrap();
        assert_eq!(StorageMarker::load(dir.path()).unwrap(), Some(marker()));
    }

    #[test]
    fn flipped_bit_is_refused_with_advice() {
        let dir = tempfile::tempdir().unwrap();
        marker().store(dir.path()).unwrap();
        let path = dir.path().join(MARKER_FILE);
        let whole = fs::read(&path).unwrap();
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, &bytes).unwrap();
            let error = StorageMarker::load(dir.path()).unwrap_err();
            assert!(matches!(error, MarkerError::Damaged { .. }), "bit {bit}: {error}");
            assert!(error.to_string().contains("sealane-federation recover --force-new-cluster"));
        }
    }
}
