//! Atomic file writes, file locks, and reads of secret files with permission checks.

use crate::error_text::describe_io_error;
use rustix::fs::OFlags;
use sealane_core::text::encoding;
use std::fs::{File, Metadata, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The permissions of a written file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileAccess {
    /// Accessible to the owner only (0600). For keys and tokens.
    Private,
    /// Readable by everyone (0644). For certificates.
    Public,
}

/// Why a file could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file is readable or writable by its group or by others.
    #[error(
        "{path} has mode {mode:03o}, but only its owner may have access to a secret file: run `chmod 600 {path}`",
        path = .path.display()
    )]
    Exposed {
        /// The file's path.
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The path is not a regular file.
    #[error("{path} is a directory, a pipe or a device: give a regular file", path = .0.display())]
    NotAFile(PathBuf),
    /// The file exceeds the size limit.
    #[error("{path} is larger than {limit} bytes", path = .path.display())]
    TooLarge {
        /// The file's path.
        path: PathBuf,
        /// The size limit in bytes.
        limit: u64,
    },
    /// An I/O error.
    #[error("cannot {what} {path}: {}", describe_io_error(.source), path = .path.display())]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The file's path.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Another running process has locked the directory.
    #[error("{path} is in use by another process", path = .0.display())]
    InUse(PathBuf),
}

impl FileError {
    /// Whether the file does not exist, as opposed to being unreadable.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        matches!(self, FileError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Whether the disk or the user's quota is full.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        matches!(self, FileError::Io { source, .. } if crate::disk::is_full(source))
    }
}

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FileError {
    let path = path.to_owned();
    move |source| FileError::Io { what, path, source }
}

/// The directory that contains a file.
#[must_use]
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Writes a file atomically: writes and syncs a temporary file in the same directory, renames it, and syncs the directory. A
/// crash leaves the old or the new content.
///
/// # Errors
/// Fails if any step fails. The temporary file is then removed.
pub fn write(path: &Path, bytes: &[u8], access: FileAccess) -> Result<(), FileError> {
    write_parts(path, std::iter::once(bytes), access)
}

/// Like [`write()`], for content that is too large to hold in memory at once.
///
/// # Errors
/// Fails if any step fails.
pub fn write_parts(
    path: &Path,
    parts: impl Iterator<Item = impl AsRef<[u8]>>,
    access: FileAccess,
) -> Result<(), FileError> {
    let directory = parent(path);
    let name = path.file_name().ok_or_else(|| FileError::NotAFile(path.to_owned()))?;
    let suffix = sealane_trust::random::<8>().map_err(|e| io_error("write", path)(io::Error::other(e)))?;
    let mut temporary_name = std::ffi::OsString::from(".");
    temporary_name.push(name);
    temporary_name.push(format!(".{}", data_encoding::HEXLOWER.encode(&suffix)));
    let temporary = directory.join(temporary_name);
    let written = write_new(&temporary, parts, access)
        .and_then(|()| std::fs::rename(&temporary, path).map_err(io_error("write", path)));
    if written.is_err() {
        // Ignore a failure to remove the temporary file: the write error is the one to report, and a leftover file is never
        // read.
        let _ = std::fs::remove_file(&temporary);
        return written;
    }
    File::open(directory).and_then(|d| d.sync_all()).map_err(io_error("sync", directory))
}

fn write_new(
    path: &Path,
    mut parts: impl Iterator<Item = impl AsRef<[u8]>>,
    access: FileAccess,
) -> Result<(), FileError> {
    let mode = match access {
        FileAccess::Private => 0o600,
        FileAccess::Public => 0o644,
    };
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)
        .map_err(io_error("create", path))?;
    file.set_permissions(std::fs::Permissions::from_mode(mode)).map_err(io_error("set the mode of", path))?;
    parts
        .try_for_each(|part| file.write_all(part.as_ref()))
        .and_then(|()| file.sync_all())
        .map_err(io_error("write", path))
}

/// An exclusive lock on a file or a directory. Dropping it releases the lock.
#[derive(Debug)]
pub struct FileLock(File);

impl FileLock {
    /// Locks an open file or directory, without waiting.
    ///
    /// # Errors
    /// Fails if it is already locked, or the file system has no locks.
    pub fn try_acquire(file: File) -> Result<Self, TryLockError> {
        file.try_lock()?;
        Ok(FileLock(file))
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // Closing is not enough: between its fork and its exec, a child process has a copy of the descriptor, and so the lock.
        let _ = self.0.unlock();
    }
}

/// Locks a directory for this process.
///
/// # Errors
/// Returns [`FileError::InUse`] if another process holds the lock. Also fails if the file `lock` cannot be created or
/// locked.
pub fn lock(directory: &Path) -> Result<FileLock, FileError> {
    let path = directory.join("lock");
    let file = File::options().create(true).truncate(false).write(true).open(&path);
    let file = file.map_err(io_error("open", &path))?;
    FileLock::try_acquire(file).map_err(|error| match error {
        TryLockError::WouldBlock => FileError::InUse(directory.to_owned()),
        TryLockError::Error(source) => io_error("lock", &path)(source),
    })
}

/// Reads a secret file of at most `limit` bytes. A file owned by root may be group-readable, because that is how Kubernetes
/// mounts a Secret for a non-root process.
///
/// # Errors
/// Fails if anyone but the owner has access, or if the file is not regular, too large or unreadable.
pub fn read_private(path: &Path, limit: u64) -> Result<Zeroizing<Vec<u8>>, FileError> {
    read_with_mode_check(path, limit, forbidden_mode_bits)
}

/// Reads a secret text file that a user provides, such as a token, in any [supported encoding](encoding).
///
/// # Errors
/// Fails in the same cases as [`read_private`].
pub fn read_private_text(path: &Path, limit: u64) -> Result<Zeroizing<String>, FileError> {
    Ok(Zeroizing::new(encoding::decode(&read_private(path, limit)?)))
}

/// Reads a text file that a user provides, in any [supported encoding](encoding).
///
/// # Errors
/// Fails in the same cases as [`read`].
pub fn read_text(path: &Path, limit: u64) -> Result<Zeroizing<String>, FileError> {
    Ok(Zeroizing::new(encoding::decode(&Zeroizing::new(read(path, limit)?))))
}

/// Reads up to `limit` bytes of text from standard input, in any [supported encoding](encoding).
///
/// # Errors
/// Fails if standard input cannot be read.
pub fn read_stdin_text(limit: u64) -> Result<Zeroizing<String>, FileError> {
    let mut bytes = Zeroizing::new(Vec::new());
    io::stdin().take(limit).read_to_end(&mut bytes).map_err(io_error("read", Path::new("standard input")))?;
    Ok(Zeroizing::new(encoding::decode(&bytes)))
}

/// Reads a projected token file of at most `limit` bytes. The file may be group-readable even if this process owns it,
/// because the kubelet forces that mode.
///
/// # Errors
/// Fails in the same cases as [`read_private`].
pub fn read_projected(path: &Path, limit: u64) -> Result<Zeroizing<Vec<u8>>, FileError> {
    read_with_mode_check(path, limit, |owner, reader| match owner == reader {
        true => 0o037,
        false => forbidden_mode_bits(owner, reader),
    })
}

fn read_with_mode_check(
    path: &Path,
    limit: u64,
    refused: impl Fn(u32, u32) -> u32,
) -> Result<Zeroizing<Vec<u8>>, FileError> {
    let (file, metadata) = open(path)?;
    let mode = metadata.mode() & 0o777;
    if mode & refused(metadata.uid(), rustix::process::geteuid().as_raw()) != 0 {
        return Err(FileError::Exposed { path: path.to_owned(), mode });
    }
    read_bounded((file, &metadata), path, limit).map(Zeroizing::new)
}

/// The permission bits that a secret file must not have, given its owner's and the reader's UID.
fn forbidden_mode_bits(owner: u32, reader: u32) -> u32 {
    const ROOT_UID: u32 = 0;
    if owner == ROOT_UID && reader != ROOT_UID { 0o037 } else { 0o077 }
}

/// Reads a file of at most `limit` bytes.
///
/// # Errors
/// Fails if the file is not regular, too large or unreadable.
pub fn read(path: &Path, limit: u64) -> Result<Vec<u8>, FileError> {
    let (file, metadata) = open(path)?;
    read_bounded((file, &metadata), path, limit)
}

/// Opens a regular file and rejects other kinds. Uses `O_NONBLOCK`, because opening a FIFO would block until a writer
/// appears.
fn open(path: &Path) -> Result<(File, Metadata), FileError> {
    let flags = OFlags::NONBLOCK | OFlags::NOCTTY;
    let file = OpenOptions::new().read(true).custom_flags(flags.bits().cast_signed()).open(path);
    let file = file.map_err(|error| match error.raw_os_error() {
        // The kernel returns `ENXIO` for sockets and missing devices.
        Some(code) if code == rustix::io::Errno::NXIO.raw_os_error() => FileError::NotAFile(path.to_owned()),
        _ => io_error("read", path)(error),
    })?;
    // Stat the open file, not the path, to avoid a race with a replacement.
    let metadata = file.metadata().map_err(io_error("read", path))?;
    if metadata.is_file() { Ok((file, metadata)) } else { Err(FileError::NotAFile(path.to_owned())) }
}

/// Like [`read`], but returns `None` if the file does not exist. An inaccessible file does not count as missing.
///
/// # Errors
/// Fails if the file is unreadable or its existence cannot be determined.
pub fn read_if_exists(path: &Path, limit: u64) -> Result<Option<Vec<u8>>, FileError> {
    match read(path, limit) {
        Err(error) if error.is_missing() => Ok(None),
        read => read.map(Some),
    }
}

/// Whether the file exists.
///
/// # Errors
/// Fails if existence cannot be determined.
pub fn exists(path: &Path) -> Result<bool, FileError> {
    path.try_exists().map_err(io_error("check for", path))
}

fn read_bounded((file, metadata): (File, &Metadata), path: &Path, limit: u64) -> Result<Vec<u8>, FileError> {
    // Allocate once, so that a growing buffer leaves no copies of a secret in memory.
    let capacity = usize::try_from(metadata.len().min(limit)).unwrap_or(0) + 1;
    let mut bytes = Vec::with_capacity(capacity);
    file.take(limit + 1).read_to_end(&mut bytes).map_err(io_error("read", path))?;
    if bytes.len() as u64 > limit {
        return Err(FileError::TooLarge { path: path.to_owned(), limit });
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parent_of_a_bare_file_name_is_the_current_directory() {
        let of = |path: &'static str| parent(Path::new(path)).to_str().unwrap();
        assert_eq!([of("a"), of("./a"), of("b/a"), of("/a")], [".", ".", "b", "/"]);
    }

    #[test]
    fn drop_unlocks_the_directory_while_a_child_process_has_its_descriptor() {
        let directory = tempfile::tempdir().unwrap();
        let held = lock(directory.path()).unwrap();
        let _inherited = held.0.try_clone().unwrap();
        assert!(matches!(lock(directory.path()), Err(FileError::InUse(_))));
        drop(held);
        lock(directory.path()).unwrap();
    }

    #[test]
    fn projected_tokens_may_be_group_readable() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        std::fs::write(&path, "t").unwrap();
        let with = |mode| std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        with(0o640);
        assert_eq!(read_projected(&path, 8).unwrap().as_slice(), b"t");
        assert!(read_private(&path, 8).is_err());
        for exposed in [0o660, 0o644, 0o604] {
            with(exposed);
            assert!(matches!(read_projected(&path, 8), Err(FileError::Exposed { .. })), "{exposed:o}");
        }
    }

    #[test]
    fn non_regular_files_are_rejected_without_blocking() {
        let directory = tempfile::tempdir().unwrap();
        let (pipe, socket) = (directory.path().join("pipe"), directory.path().join("socket"));
        // Start no process: until its exec, it would keep open the listeners that other tests have closed.
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RUSR).unwrap();
        let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        for path in [pipe.as_path(), &socket, Path::new("/dev/zero"), directory.path()] {
            assert!(matches!(read(path, 8), Err(FileError::NotAFile(_))), "{}", path.display());
            assert!(matches!(read_private(path, 8), Err(FileError::NotAFile(_))), "{}", path.display());
        }
    }

    #[test]
    fn root_owned_secrets_may_be_group_readable_for_other_users() {
        let (root, reader, other) = (0, 65532, 1000);
        let may = |owner, reader, mode| mode & forbidden_mode_bits(owner, reader) == 0;
        assert!(may(reader, reader, 0o600) && may(root, reader, 0o440) && may(root, reader, 0o640));
        assert!(!may(root, reader, 0o460) && !may(root, reader, 0o444));
        assert!(!may(reader, reader, 0o640) && !may(other, reader, 0o440) && !may(root, root, 0o640));
    }
}
