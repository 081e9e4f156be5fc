//! The free space of a disk, and whether it accepts writes. These calls block while the disk hangs.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

const PROBE_FILE_NAME: &str = ".write-probe";
/// One block. Some file systems store less in the inode, which works on a full disk too.
const PROBE_BYTES: usize = 4096;

/// Disk space in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskSpace {
    /// The space available to this process.
    pub free: u64,
    /// The total size of the file system.
    pub size: u64,
}

impl DiskSpace {
    /// The space of the disk that holds `path`.
    ///
    /// # Errors
    /// Fails if the path does not exist, or its file system does not answer.
    pub fn of(path: &Path) -> io::Result<Self> {
        let found = rustix::fs::statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Ok(DiskSpace { free: bytes(found.f_bavail), size: bytes(found.f_blocks) })
    }
}

/// Whether an operation failed because the disk or the user's quota is full.
#[must_use]
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Writes a temporary file in a directory that this process has locked. The free space does not show a quota, a lack of inodes
/// or a read-only mount.
///
/// # Errors
/// Fails if the file cannot be created or written.
pub fn probe_write(directory: &Path) -> io::Result<()> {
    let path = directory.join(PROBE_FILE_NAME);
    let mut file = File::create(&path)?;
    fs::remove_file(&path)?;
    file.write_all(&[0; PROBE_BYTES])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probe_leaves_no_file_and_fails_without_its_directory() {
        let directory = tempfile::tempdir().unwrap();
        probe_write(directory.path()).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        assert!(!is_full(&probe_write(&directory.path().join("none")).unwrap_err()));
    }
}
