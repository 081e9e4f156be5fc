//! Sets the CPU affinity of running processes.

use anyhow::{Context, Result};
use rustix::io::Errno;
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_setaffinity};

/// The set that has only the first CPU of `cpus`.
pub(crate) fn first_cpu(cpus: &CpuSet) -> Result<CpuSet> {
    let mut first = CpuSet::new();
    first.set((0..CpuSet::MAX_CPU).find(|cpu| cpus.is_set(*cpu)).context("the CPU set is empty")?);
    Ok(first)
}

/// Restricts all threads of a process to these CPUs. New threads inherit that.
pub(crate) fn set(process: u32, cpus: &CpuSet) -> Result<()> {
    let path = format!("/proc/{process}/task");
    // The second pass finds the threads that started during the first.
    for _ in 0..2 {
        for thread in std::fs::read_dir(&path).with_context(|| format!("{path}: the process is gone"))? {
            let id = thread?.file_name().to_string_lossy().parse::<i32>()?;
            match sched_setaffinity(Pid::from_raw(id), cpus) {
                // The thread may have ended since the listing.
                Ok(()) | Err(Errno::SRCH) => {}
                Err(error) => return Err(error).context("cannot set the CPU affinity"),
            }
        }
    }
    Ok(())
}
