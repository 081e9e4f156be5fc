//! Verifies the checksum of a streamed backup without buffering it.

use sha2::{Digest, Sha256};

const DIGEST_BYTES: usize = 32;

/// The running checksum of a streamed backup, in constant memory.
#[derive(Debug, Default)]
pub struct BackupChecksumVerifier {
    digest: Sha256,
    last: Vec<u8>,
}

impl BackupChecksumVerifier {
    /// Adds the next chunk of the backup to the running checksum.
    pub fn update(&mut self, piece: &[u8]) {
        self.last.extend_from_slice(piece);
        let before = self.last.len().saturating_sub(DIGEST_BYTES);
        self.digest.update(&self.last[..before]);
        self.last.drain(..before);
    }

    /// Whether the backup is complete: its last bytes are the checksum of everything before.
    #[must_use]
    pub fn is_complete(self) -> bool {
        self.last[..] == *self.digest.finalize()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streamed_backup_is_complete_only_at_its_end() {
        let body: Vec<u8> = (0..200).collect();
        let whole = [&body[..], &Sha256::digest(&body)[..]].concat();
        let seen = |bytes: &[u8], piece: usize| {
            let mut passing = BackupChecksumVerifier::default();
            bytes.chunks(piece).for_each(|piece| passing.update(piece));
            passing.is_complete()
        };
        assert!([1, 7, 32, 33, 1_000].into_iter().all(|piece| seen(&whole, piece)));
        assert!((0..whole.len()).all(|length| !seen(&whole[..length], 7)));
        assert!(!seen(b"<html>busy</html>", 7));
    }
}
