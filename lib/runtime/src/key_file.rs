//! Reads and writes the files of private keys.

use crate::file::{self, FileAccess, FileError};
use sealane_trust::key::{KeyError, PrivateKey};
use std::path::{Path, PathBuf};

/// The maximum size of a key file, in bytes.
const MAX_KEY_FILE: u64 = 16 * 1024;

/// A key file could not be created, read or written.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The key file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The file does not contain a valid key.
    #[error("{}: {_1}", .0.display())]
    InvalidKey(PathBuf, Box<KeyError>),
    /// The key for a new file could not be generated.
    #[error(transparent)]
    Generate(KeyError),
}

/// Writes the key atomically to a file with mode 0600.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write(path: &Path, key: &PrivateKey) -> Result<(), KeyFileError> {
    Ok(file::write(path, key.to_pem().as_bytes(), FileAccess::Private)?)
}

/// Reads a key file.
///
/// # Errors
/// Fails if anyone but the owner can read the file, or it holds no P-256 private key.
pub fn read(path: &Path) -> Result<PrivateKey, KeyFileError> {
    let damaged = |source| KeyFileError::InvalidKey(path.to_owned(), Box::new(source));
    PrivateKey::from_pem(&file::read_private(path, MAX_KEY_FILE)?).map_err(damaged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn key_round_trips_through_a_file_and_prints_no_secret() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key.pem");
        let key = PrivateKey::generate().unwrap();
        write(&path, &key).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let loaded = read(&path).unwrap();
        assert_eq!(*loaded.to_pkcs8_der(), *key.to_pkcs8_der());
        assert_eq!(format!("{key:?}"), format!("PrivateKey(of {:?})", key.public()));
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1, "no temporary file stays");
    }

    #[test]
    fn a_key_that_others_may_read_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key.pem");
        write(&path, &PrivateKey::generate().unwrap()).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
        let refusal = read(&path).unwrap_err();
        assert!(matches!(refusal, KeyFileError::File(FileError::Exposed { mode: 0o640, .. })), "{refusal}");
    }
}
