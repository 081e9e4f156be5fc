//! UTF-8 copies of users' files, for programs and libraries that open a file themselves and accept fewer encodings than
//! Sealane.
//!
//! The user's file is never changed. A file that the other program can read is passed on as it is.

use anyhow::{Context, Result, ensure};
use sealane_agent_k8s::kubeconfig::{self, KubeconfigFiles};
use sealane_core::text::encoding;
use sealane_runtime::file::{self, FileAccess};
use sealane_runtime::mutex::lock;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{LazyLock, Mutex};
use tempfile::TempPath;

/// The size limit of a file that is converted to UTF-8. Helm stores a release, with its values, in a Secret of at most 1
/// MiB.
const MAX_FILE_SIZE: u64 = 16 * 1024 * 1024;

/// The value of KUBECONFIG for kubectl and Helm, if any kubeconfig needs a UTF-8 copy.
static KUBECONFIG: LazyLock<Option<OsString>> = LazyLock::new(|| {
    let files = KubeconfigFiles::find(None);
    let paths = files.paths();
    let usable: Vec<PathBuf> = paths.iter().map(|path| kubeconfig_for_kubectl(path)).collect();
    std::env::join_paths(&usable).ok().filter(|_| usable != paths)
});

static TEMPORARY_COPIES: Mutex<Vec<TempPath>> = Mutex::new(Vec::new());

/// Deletes the copies on disk when it is dropped, at the end of the command.
pub(crate) struct TemporaryCopies;

impl Drop for TemporaryCopies {
    fn drop(&mut self) {
        lock(&TEMPORARY_COPIES).clear();
    }
}

/// A command for kubectl or Helm that can read the user's kubeconfigs.
pub(crate) fn command_with_kubeconfig(program: &str) -> Command {
    let mut command = Command::new(program);
    command.envs(KUBECONFIG.iter().map(|paths| ("KUBECONFIG", paths)));
    command
}

/// The kubeconfig path for kubectl: the file itself, or a UTF-8 copy. A pipe (readable only once) and a damaged file (which
/// kubectl reports) are passed on unchanged.
fn kubeconfig_for_kubectl(path: &Path) -> PathBuf {
    let decoded = path.is_file().then(|| kubeconfig::read(path).ok()).flatten();
    let Some(decoded) = decoded.filter(|decoded| !decoded.is_readable_by_kubectl) else {
        return path.to_owned();
    };
    let copy =
        serde_json::to_vec(&decoded.config).map_err(io::Error::other).and_then(|json| private_copy(&json));
    copy.unwrap_or_else(|error| {
        sealane_client::output::print_progress(&format!(
            "cannot convert {} to UTF-8: {error}",
            path.display()
        ));
        path.to_owned()
    })
}

/// The path of a credentials file in UTF-8: the file itself, or a private copy.
pub(crate) fn credentials_file(path: &Path) -> Result<PathBuf> {
    let bytes = read(path)?;
    if path.is_file() && encoding::is_plain_utf8(&bytes) {
        return Ok(path.to_owned());
    }
    Ok(private_copy(encoding::decode_strict(&bytes)?.as_bytes())?)
}

/// Returns the path of a Helm values file in UTF-8: the file or URL itself, or else a converted copy written to `copy`. A
/// pipe is read only at the first call.
pub(crate) fn values_file(path: &Path, copy: PathBuf) -> Result<PathBuf> {
    if path.to_string_lossy().contains("://") {
        return Ok(path.to_owned());
    }
    if !copy.exists() {
        let bytes = read(path)?;
        if path.is_file() && encoding::is_plain_utf8(&bytes) {
            return Ok(path.to_owned());
        }
        file::write(&copy, encoding::decode_strict(&bytes)?.as_bytes(), FileAccess::Private)?;
    }
    Ok(copy)
}

/// Reads a regular file or a pipe.
fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_FILE_SIZE + 1).read_to_end(&mut bytes).context("cannot read it")?;
    ensure!(bytes.len() as u64 <= MAX_FILE_SIZE, "it is larger than 16 MiB");
    Ok(bytes)
}

/// Creates a file that only this user can open, and that ends with this command.
fn private_copy(content: &[u8]) -> io::Result<PathBuf> {
    cfg_select! {
        target_os = "linux" => { memory_file(content) }
        _ => { temporary_file(content) }
    }
}

/// Child processes inherit the descriptor of the memfd, because they cannot open /proc/PID/fd of this non-dumpable process.
#[cfg(target_os = "linux")]
fn memory_file(content: &[u8]) -> io::Result<PathBuf> {
    use std::os::fd::IntoRawFd;
    let mut file = File::from(rustix::fs::memfd_create("sealane", rustix::fs::MemfdFlags::empty())?);
    file.write_all(content)?;
    Ok(format!("/proc/self/fd/{}", file.into_raw_fd()).into())
}

/// An unlinked file would not do on macOS: all who open /dev/fd/N share one offset, so only the first reader gets the content.
#[cfg(any(test, not(target_os = "linux")))]
fn temporary_file(content: &[u8]) -> io::Result<PathBuf> {
    let mut file = tempfile::NamedTempFile::with_prefix("sealane-")?;
    file.write_all(content)?;
    let path = file.path().to_owned();
    lock(&TEMPORARY_COPIES).push(file.into_temp_path());
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_that_is_not_plain_utf8_is_copied() {
        let directory = tempfile::tempdir().unwrap();
        let (path, copy) = (directory.path().join("given"), directory.path().join("copy"));
        let paths = || [values_file(&path, copy.clone()).unwrap(), credentials_file(&path).unwrap()];
        std::fs::write(&path, "a: ü\r\n").unwrap();
        assert_eq!(paths(), [path.clone(), path.clone()]);

        std::fs::write(&path, b"a: 1\nb: \xfc\n").unwrap();
        assert!(values_file(&path, copy.clone()).unwrap_err().to_string().starts_with("line 2 is neither"));

        let utf16: Vec<u8> = "\u{feff}a: ü\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&path, &utf16).unwrap();
        assert_eq!(paths().map(|path| std::fs::read_to_string(path).unwrap()), ["a: ü\n", "a: ü\n"]);
        assert_eq!(std::fs::read(&path).unwrap(), utf16);

        let url = Path::new("https://example.org/values.yaml");
        assert_eq!(values_file(url, copy.clone()).unwrap(), url);
    }

    #[test]
    fn without_memfd_a_copy_is_private_and_ends_with_the_command() {
        use std::os::unix::fs::PermissionsExt;
        let path = temporary_file(b"token: x").unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(Command::new("cat").args([&path, &path]).output().unwrap().stdout, b"token: xtoken: x");
        drop(TemporaryCopies);
        assert!(!path.exists());
    }
}
