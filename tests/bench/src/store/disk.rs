//! Checks that the stores write to a real disk, and measures its fsync latency.

use crate::quantile::LatencySamples;
use anyhow::{Context, Result, bail};
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Instant;

/// In-memory file systems, on which fsync is free and results are meaningless.
const IN_MEMORY: [(i64, &str); 2] = [(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs")];
/// The magic numbers and names of disk file systems.
const KNOWN_FILE_SYSTEMS: [(i64, &str); 5] = [
    (0xef53, "ext4"),
    (0x5846_5342, "XFS"),
    (0x9123_683e, "Btrfs"),
    (0x2fc1_2fc1, "ZFS"),
    (0x794c_7630, "overlayfs"),
];
/// The number of writes of the fsync probe.
const PROBE_WRITES: usize = 200;
/// The size in bytes of each write of the fsync probe.
const BYTES: usize = 4096;

/// Describes the disk that holds a directory, and the latency of a synced append on it.
///
/// # Errors
/// Fails if the directory is in memory or not writable.
pub(crate) fn describe(directory: &Path) -> Result<String> {
    let kind = rustix::fs::statfs(directory).context("can not ask what the disk is")?.f_type;
    // The type of `statfs`'s `f_type` differs between architectures, but its values are the same, so cast it.
    #[allow(clippy::unnecessary_cast)]
    let kind = kind as i64;
    let named = |list: &[(i64, &'static str)]| list.iter().find(|(k, _)| *k == kind).map(|(_, name)| *name);
    if let Some(name) = named(&IN_MEMORY) {
        bail!(
            "{} is {name}, which is memory: a store that syncs to it proves nothing; name a directory on a disk by \
             --directory",
            directory.display()
        );
    }
    let name = named(&KNOWN_FILE_SYSTEMS).map_or_else(|| format!("file system {kind:#x}"), str::to_owned);
    let samples = probe(directory)?;
    Ok(format!(
        "{name}, on which an append of 4 KiB with fdatasync takes {} ms (p99 {})",
        samples.millis(0.5),
        samples.millis(0.99)
    ))
}

fn probe(directory: &Path) -> Result<LatencySamples> {
    let path = directory.join("probe");
    let mut file = File::create(&path).with_context(|| format!("can not write {}", path.display()))?;
    let mut samples = LatencySamples::default();
    for _ in 0..PROBE_WRITES {
        let started = Instant::now();
        file.write_all(&[7; BYTES])?;
        file.sync_data()?;
        samples.push(started.elapsed());
    }
    std::fs::remove_file(&path)?;
    Ok(samples)
}
