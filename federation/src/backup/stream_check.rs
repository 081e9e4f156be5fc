//! Whether a backup that only passes by is whole, for who can not keep it to read it again.

use sha2::{Digest, Sha256};

const DIGEST: usize = 32;

/// What was seen of a backup so far. A few bytes of it, however long it is.
#[derive(Debug, Default)]
pub struct Passing {
    digest: Sha256,
    last: Vec<u8>,
}

impl Passing {
    /// Looks at the next piece.
    pub fn see(&mut self, piece: &[u8]) {
        self.last.extend_from_slice(piece);
        let before = self.last.len().saturating_sub(DIGEST);
        self.digest.update(&self.last[..before]);
        self.last.drain(..before);
    }

    /// Whether that was all of it: its end is the checksum of everything before.
    #[must_use]
    pub fn is_whole(self) -> bool {
        self.last[..] == *self.digest.finalize()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_in_any_pieces_is_whole_only_to_its_end() {
        let body: Vec<u8> = (0..200).collect();
        let whole = [&body[..], &Sha256::digest(&body)[..]].concat();
        let seen = |bytes: &[u8], piece: usize| {
            let mut passing = Passing::default();
            bytes.chunks(piece).for_each(|piece| passing.see(piece));
            passing.is_whole()
        };
        assert!([1, 7, 32, 33, 1_000].into_iter().all(|piece| seen(&whole, piece)));
        assert!((0..whole.len()).all(|length| !seen(&whole[..length], 7)));
        assert!(!seen(b"<html>busy</html>", 7));
    }
}
