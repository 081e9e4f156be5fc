//! Simulated power cuts. Servers preload `tests/shim/power.c`, which keeps a copy of the durable data next to each server's
//! directory. A cut replaces the directory with that copy.

use anyhow::{Context, Result, bail};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The effect of a power cut on unsynced data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsyncedDataLoss {
    /// All unsynced data is lost.
    All,
    /// About half of the unsynced pages and directory entries are lost, chosen by this seed.
    Some(u64),
}

/// A deliberately broken fsync, to prove that a test would notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokenFsync {
    /// fsync and fdatasync do nothing.
    Sync,
    /// fsync of a directory does nothing.
    Directory,
}

/// The environment variables for a server with simulated power cuts.
#[must_use]
pub fn environment(
    library: &Path,
    loss: UnsyncedDataLoss,
    lie: Option<BrokenFsync>,
) -> Vec<(String, String)> {
    let mode = match loss {
        UnsyncedDataLoss::All => "drop".to_owned(),
        UnsyncedDataLoss::Some(seed) => format!("tear:{seed}"),
    };
    let lie = lie.map(|lie| match lie {
        BrokenFsync::Sync => "fsync",
        BrokenFsync::Directory => "names",
    });
    let mut variables = vec![
        ("LD_PRELOAD".to_owned(), library.to_string_lossy().into_owned()),
        ("SEALANE_POWER".to_owned(), mode),
    ];
    variables.extend(lie.map(|lie| ("SEALANE_POWER_BROKEN".to_owned(), lie.to_owned())));
    variables
}

/// Replaces a killed server's directory with its durable data.
///
/// # Errors
/// Fails if the server did not run with the preloaded power-cut library.
pub fn cut(directory: &Path) -> Result<()> {
    let disk = directory.with_added_extension("disk");
    let root = fs::read_to_string(disk.join("root")).context("there is no disk: no server ran on it")?;
    let after = directory.with_added_extension("after");
    restore(&disk, root.trim(), &after)?;
    fs::remove_dir_all(directory).context("can not forget the page cache")?;
    fs::rename(&after, directory).context("can not put the disk in place")?;
    fs::remove_dir_all(&disk).context("can not remove the disk")
}

fn restore(disk: &Path, inode: &str, to: &Path) -> Result<()> {
    fs::create_dir(to).with_context(|| format!("can not make {}", to.display()))?;
    let listing = disk.join("d").join(inode);
    // A directory whose entries were never synced is restored as empty.
    let names = if listing.exists() { fs::read_to_string(&listing)? } else { String::new() };
    for line in names.lines() {
        let fields: Vec<&str> = line.splitn(4, ' ').collect();
        let [kind, inode, mode, name] = fields[..] else { bail!("{line:?} is no name") };
        let path = to.join(name);
        if kind == "d" {
            restore(disk, inode, &path)?;
        } else {
            let content = disk.join("f").join(inode);
            // A file that was never synced is restored as empty.
            if content.exists() { fs::copy(&content, &path).map(drop) } else { fs::write(&path, "") }
                .with_context(|| format!("can not restore {}", path.display()))?;
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(u32::from_str_radix(mode, 8)?))?;
    }
    Ok(())
}
