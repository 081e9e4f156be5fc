//! Opens files that a pod controls. The supervisor never follows a link there, because it would lead to its own files.

use rustix::fs::{Mode, OFlags};
use sealane_runtime::file;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

pub(crate) fn open_without_following(path: &Path) -> io::Result<File> {
    Ok(rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?.into())
}

pub(crate) fn descriptor_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Reads a regular file in the directory `etc` of a container's root.
pub(crate) fn read_etc(root: &Path, name: &str, limit: u64) -> Option<Vec<u8>> {
    let etc = open_without_following(&root.join("etc")).ok()?;
    let opened = open_without_following(&descriptor_path(&etc).join(name)).ok()?;
    opened.metadata().ok()?.is_file().then(|| file::read(&descriptor_path(&opened), limit).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn links_and_large_files_are_not_read() {
        let [root, linked] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let etc = root.path().join("etc");
        std::fs::create_dir(&etc).unwrap();
        std::fs::write(etc.join("hosts"), "text").unwrap();
        symlink(etc.join("hosts"), etc.join("link")).unwrap();
        symlink(&etc, linked.path().join("etc")).unwrap();
        assert_eq!(read_etc(root.path(), "hosts", 4), Some(b"text".to_vec()));
        for (root, name, limit) in [(&root, "hosts", 3), (&root, "link", 999), (&linked, "hosts", 4)] {
            assert_eq!(read_etc(root.path(), name, limit), None);
        }
    }
}
