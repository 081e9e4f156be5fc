//! Syncs a large file while it is written.
//!
//! One sync of several hundred MiB occupies the disk for seconds, and every sync of the raft log waits behind it.

use std::io::{self, Write};
use std::os::fd::AsFd;

/// The most bytes that are written between two syncs, give or take one write.
const BYTES_PER_SYNC: usize = 4 << 20;

/// A file that is synced every few MiB. The caller still syncs it at the end.
#[derive(Debug)]
pub struct IncrementalSync<F> {
    /// The file.
    pub file: F,
    unsynced_bytes: usize,
}

impl<F> IncrementalSync<F> {
    /// Wraps a file.
    pub fn new(file: F) -> Self {
        IncrementalSync { file, unsynced_bytes: 0 }
    }
}

impl<F: Write + AsFd> Write for IncrementalSync<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= BYTES_PER_SYNC {
            rustix::fs::fsync(&self.file)?;
            self.unsynced_bytes = 0;
        }
        let written = self.file.write(bytes)?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_follows_the_limit_and_its_error_is_reported() {
        // This device takes writes, and refuses syncs.
        let mut out = IncrementalSync::new(std::fs::File::create("/dev/null").unwrap());
        out.write_all(&vec![0; BYTES_PER_SYNC - 1]).unwrap();
        out.write_all(b"a").unwrap();
        assert_eq!(out.write_all(b"b").unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
