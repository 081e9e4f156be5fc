//! How large the replicated state may be on this server: a fraction of the machine's memory or of the cgroup memory limit.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

/// The replicated state may use a third of the memory: a restart briefly holds the state twice, and the connected clusters'
/// views need memory too.
const MEMORY_TO_STATE_RATIO: u64 = 3;
/// The assumed memory if the kernel does not report it.
const DEFAULT_MEMORY_BYTES: u64 = 2 << 30;

/// The maximum size in bytes of the replicated state that this server can hold.
pub(crate) fn state_capacity() -> u64 {
    let read = |path: &Path| read_to_string(path).ok();
    let machine =
        read(Path::new("/proc/meminfo")).and_then(|text| total(&text)).unwrap_or(DEFAULT_MEMORY_BYTES);
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let limits =
        cgroup_limit_files(&groups).into_iter().filter_map(|file| read(&file)?.trim().parse::<u64>().ok());
    limits.fold(machine, u64::min) / MEMORY_TO_STATE_RATIO
}

/// Parses the total memory from `/proc/meminfo`.
fn total(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// The memory limit files of a process's cgroups, own group first, from `/proc/self/cgroup`. In a container the root of the
/// tree is the container's own group.
fn cgroup_limit_files(groups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        let (root, file) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|c| c == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => continue,
        };
        let own = Path::new(group.trim_start_matches('/'));
        files.extend(own.ancestors().map(|group| Path::new(root).join(group).join(file)));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_all_ancestor_cgroups_apply() {
        let paths = |groups: &str| -> Vec<String> {
            cgroup_limit_files(groups).iter().map(|path| path.to_string_lossy().into_owned()).collect()
        };
        assert_eq!(
            paths("0::/system.slice/sealane.service\n"),
            [
                "/sys/fs/cgroup/system.slice/sealane.service/memory.max",
                "/sys/fs/cgroup/system.slice/memory.max",
                "/sys/fs/cgroup/memory.max",
            ]
        );
        let old = "12:cpu,cpuacct:/a\n4:memory:/a\n0::/\n";
        assert_eq!(
            paths(old),
            [
                "/sys/fs/cgroup/memory/a/memory.limit_in_bytes",
                "/sys/fs/cgroup/memory/memory.limit_in_bytes",
                "/sys/fs/cgroup/memory.max",
            ]
        );
        assert_eq!(paths("nonsense"), Vec::<String>::new());
    }

    #[test]
    fn a_server_can_hold_a_part_of_what_the_machine_has() {
        assert_eq!(total("MemTotal:       8000000 kB\nMemFree: 1 kB\n"), Some(8_192_000_000));
        assert_eq!(total("nothing"), None);
        assert!(state_capacity() > 0);
    }
}
