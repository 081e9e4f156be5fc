//! Reads the CPU time and memory of processes, and the CPU time of the machine, from `/proc`.

use anyhow::{Context, Result};
use std::time::Duration;

/// The unit of CPU time in /proc: USER_HZ, which is 100 on every Linux architecture.
const CLOCK_TICK_PERIOD: Duration = Duration::from_millis(10);

/// The CPU time of a process: user and system, including threads that have ended.
///
/// # Errors
/// Fails if the process is gone.
pub(crate) fn cpu(process: u32) -> Result<Duration> {
    user_and_system_time(process).map(|[user, system]| user + system)
}

/// The user time and the system time of a process, including threads that have ended.
///
/// # Errors
/// Fails if the process is gone.
pub(crate) fn user_and_system_time(process: u32) -> Result<[Duration; 2]> {
    let path = format!("/proc/{process}/stat");
    let text = std::fs::read_to_string(&path).with_context(|| format!("{path}: the process is gone"))?;
    let ticks = ticks(&text).with_context(|| format!("{path} is not what it should be"))?;
    Ok(ticks.map(|ticks| CLOCK_TICK_PERIOD * ticks))
}

/// The voluntary and the involuntary context switches of a process's running threads.
///
/// # Errors
/// Fails if the process is gone.
pub(crate) fn context_switches(process: u32) -> Result<[u64; 2]> {
    let path = format!("/proc/{process}/task");
    let mut totals = [0; 2];
    for thread in std::fs::read_dir(&path).with_context(|| format!("{path}: the process is gone"))? {
        // A thread may end between the listing and the read.
        let Ok(status) = std::fs::read_to_string(thread?.path().join("status")) else { continue };
        for (total, key) in totals.iter_mut().zip(["voluntary_ctxt_switches:", "nonvoluntary_ctxt_switches:"])
        {
            let count = status.lines().find_map(|line| line.strip_prefix(key)?.trim().parse::<u64>().ok());
            *total += count.with_context(|| format!("a thread in {path} has no {key}"))?;
        }
    }
    Ok(totals)
}

/// The anonymous resident memory of a process, in bytes. The file-backed rest is shared with other processes of the same
/// program.
///
/// # Errors
/// Fails if the process is gone.
pub(crate) fn own_memory(process: u32) -> Result<u64> {
    memory_field(&format!("/proc/{process}/status"), "RssAnon:")
}

/// The highest resident memory that a process has had, in bytes.
///
/// # Errors
/// Fails if the process is gone.
pub(crate) fn peak_memory(process: u32) -> Result<u64> {
    memory_field(&format!("/proc/{process}/status"), "VmHWM:")
}

/// The proportional set size (PSS) of a process, in bytes: a shared page counts in equal parts against its users.
///
/// # Errors
/// Fails if the process is gone.
pub(crate) fn proportional_memory(process: u32) -> Result<u64> {
    memory_field(&format!("/proc/{process}/smaps_rollup"), "Pss:")
}

/// The clock ticks of all cores since boot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MachineCpu {
    idle: u64,
    total: u64,
}

impl MachineCpu {
    /// # Errors
    /// Fails if `/proc/stat` cannot be read.
    pub(crate) fn read() -> Result<Self> {
        let text = std::fs::read_to_string("/proc/stat").context("cannot read /proc/stat")?;
        // The fields are user, nice, system, idle, iowait, irq, softirq and steal.
        let fields = text.split_whitespace().skip(1).take(8);
        let ticks: Vec<u64> =
            fields.map(str::parse).collect::<Result<_, _>>().context("invalid /proc/stat")?;
        Ok(MachineCpu { idle: ticks.iter().skip(3).take(2).sum(), total: ticks.iter().sum() })
    }

    /// The percentage of the time since an earlier reading in which the cores were not idle.
    pub(crate) fn busy_percent_since(self, earlier: Self) -> f64 {
        let (idle, total) =
            (self.idle.saturating_sub(earlier.idle), self.total.saturating_sub(earlier.total));
        100.0 - 100.0 * idle as f64 / total.max(1) as f64
    }
}

fn memory_field(path: &str, name: &str) -> Result<u64> {
    let text = std::fs::read_to_string(path).with_context(|| format!("{path}: the process is gone"))?;
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let kibibytes = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
    Ok(1024 * kibibytes.with_context(|| format!("{path} has no {name}"))?)
}

/// Parses the CPU ticks from fields 14 and 15 of a `stat` file. Counts from the end of the process name, which may contain
/// spaces and parentheses.
fn ticks(stat: &str) -> Option<[u32; 2]> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_whitespace().skip(11);
    Some([fields.next()?.parse().ok()?, fields.next()?.parse().ok()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_parsing_handles_any_process_name() {
        let stat = "7 (a) b (c)) S 1 7 7 0 -1 4194304 100 200 0 0 31 11 500 600 20 0 4 0 5 1000 200";
        assert_eq!(ticks(stat), Some([31, 11]));
        assert_eq!(ticks("7 (a) S 1"), None);
    }

    #[test]
    fn this_process_is_measured() {
        cpu(std::process::id()).unwrap();
        std::thread::sleep(Duration::from_millis(1));
        assert_ne!(context_switches(std::process::id()).unwrap(), [0, 0]);
        assert!(own_memory(std::process::id()).unwrap() > 100_000);
    }
}
