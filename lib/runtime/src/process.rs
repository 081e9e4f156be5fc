//! Facts and limits of a Sealane process.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;

/// The path of the proxy-only program in the image, which needs less memory than `sealane`.
pub const PROXY_PROGRAM: &str = "/sealane-proxy";

/// `OPEN_MAX` of macOS, whose hard limit of open files is unlimited, but which refuses an unlimited soft limit.
const OPEN_FILES_WITHOUT_HARD_LIMIT: u64 = 10_240;

/// Raises the limit of open files to the hard limit, and returns it.
///
/// # Errors
/// Fails if the kernel refuses.
pub fn raise_descriptor_limit() -> io::Result<u64> {
    let limit = getrlimit(Resource::Nofile);
    let highest = highest_descriptor_limit(limit);
    if limit.current != Some(highest) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(highest), ..limit })?;
    }
    Ok(highest)
}

fn highest_descriptor_limit(Rlimit { current, maximum }: Rlimit) -> u64 {
    maximum.unwrap_or(current.unwrap_or_default().max(OPEN_FILES_WITHOUT_HARD_LIMIT))
}

/// Protects the private keys in this process's memory: disables core dumps, and keeps other processes of the same user from
/// reading the memory by ptrace or through /proc/PID. macOS restricts debuggers by itself. An `exec` undoes it on Linux.
///
/// # Errors
/// Fails if the kernel refuses.
pub fn disable_core_dumps() -> io::Result<()> {
    cfg_select! {
        target_os = "linux" => {
            Ok(rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?)
        }
        _ => { set_zero_core_limit() }
    }
}

#[cfg(any(test, not(target_os = "linux")))]
fn set_zero_core_limit() -> io::Result<()> {
    Ok(setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_open_files_is_finite_and_never_lowered() {
        let highest = |current, maximum| highest_descriptor_limit(Rlimit { current: Some(current), maximum });
        assert_eq!(highest(1024, Some(4096)), 4096);
        assert_eq!(highest(256, None), 10_240);
        assert_eq!(highest(65_536, None), 65_536);
    }

    #[test]
    fn without_a_dumpable_flag_core_dumps_cannot_be_enabled_again() {
        set_zero_core_limit().unwrap();
        assert_eq!(getrlimit(Resource::Core), Rlimit { current: Some(0), maximum: Some(0) });
    }
}
