//! Verifies a backup that is streamed from a server's pod to standard output.

use anyhow::{Context, Result, ensure};
use sealane_federation::backup::BackupChecksumVerifier;
use std::io::{self, Write};

/// A writer that checks whether the bytes written form a complete backup.
#[derive(Debug)]
pub(crate) struct VerifyingWriter<W> {
    to: W,
    verifier: BackupChecksumVerifier,
}

impl<W: Write> VerifyingWriter<W> {
    pub(crate) fn new(to: W) -> Self {
        VerifyingWriter { to, verifier: BackupChecksumVerifier::default() }
    }

    /// Flushes the output, and checks that the backup is complete.
    ///
    /// # Errors
    /// Fails if the output cannot be written, or the backup is incomplete.
    pub(crate) fn finish(mut self) -> Result<()> {
        self.to.flush().context("cannot write the backup to standard output")?;
        ensure!(
            self.verifier.is_complete(),
            "the backup from the server's pod is incomplete: delete the output, and try again"
        );
        Ok(())
    }
}

impl<W: Write> Write for VerifyingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.write(bytes)?;
        self.verifier.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use data_encoding::HEXLOWER;

    #[test]
    fn bytes_are_written_and_a_partial_backup_fails() {
        let digest = b"ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let whole = [&b"abc"[..], &HEXLOWER.decode(digest).unwrap()[..]].concat();
        let passed = |bytes: &[u8]| {
            let (mut coming, mut written) = (bytes, Vec::<u8>::new());
            let mut checked = VerifyingWriter::new(&mut written);
            io::copy(&mut coming, &mut checked).unwrap();
            let finished = checked.finish();
            (written == bytes, finished.map_err(|error| error.to_string()))
        };
        assert_eq!(passed(&whole), (true, Ok(())));
        let (is_written, finished) = passed(&whole[..34]);
        assert!(
            is_written && finished.unwrap_err().starts_with("the backup from the server's pod is incomplete")
        );
        assert!(passed(b"").1.is_err(), "nothing is no backup");
    }
}
