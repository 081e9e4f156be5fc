//! The processes of a chain and their CPU and memory usage.

use crate::usage;
use anyhow::Result;
use sealane_demo::harness::process::resident;
use std::iter::Sum;
use std::time::Duration;

/// The hops of a sidecar chain, in request order.
pub(crate) const HOPS: [&str; 3] = ["out", "gateway", "in"];

/// A route from client to backend, shared by all chains of a comparison.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BenchRoute {
    /// The prefix that names this route in the report's ratios and tables. Empty if the report has only one route.
    pub(crate) name: &'static str,
    /// The route's hops, in request order.
    pub(crate) hops: &'static [&'static str],
    /// The index of the hop that passes TLS through, if any.
    pub(crate) passthrough_hop: Option<usize>,
}

/// The kernel's counters of a chain, summed over all hops.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct KernelUsage {
    pub(crate) user_time: Duration,
    pub(crate) system_time: Duration,
    /// How often a thread blocked.
    pub(crate) voluntary_switches: u64,
    /// How often a thread was preempted.
    pub(crate) involuntary_switches: u64,
}

impl KernelUsage {
    /// The sum of both.
    pub(crate) fn plus(self, other: Self) -> Self {
        KernelUsage {
            user_time: self.user_time + other.user_time,
            system_time: self.system_time + other.system_time,
            voluntary_switches: self.voluntary_switches + other.voluntary_switches,
            involuntary_switches: self.involuntary_switches + other.involuntary_switches,
        }
    }

    /// The increase since an earlier reading.
    pub(crate) fn since(self, earlier: Self) -> Self {
        KernelUsage {
            user_time: self.user_time.saturating_sub(earlier.user_time),
            system_time: self.system_time.saturating_sub(earlier.system_time),
            voluntary_switches: self.voluntary_switches.saturating_sub(earlier.voluntary_switches),
            involuntary_switches: self.involuntary_switches.saturating_sub(earlier.involuntary_switches),
        }
    }
}

/// The process IDs of each hop in a chain. A gateway may have several. Empty for the direct connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct HopProcesses(Vec<Vec<u32>>);

impl HopProcesses {
    /// Describes a proxy chain of three hops with one process each.
    pub(crate) fn new(pids: [u32; 3]) -> Self {
        Self::of(pids.map(|pid| vec![pid]).into())
    }

    /// Describes a proxy chain by the process IDs of each hop, in route order.
    pub(crate) fn of(hops: Vec<Vec<u32>>) -> Self {
        HopProcesses(hops)
    }

    /// Each hop's CPU time so far: user and system, of all threads.
    pub(crate) fn cpu_time(&self) -> Result<Vec<Duration>> {
        self.each(usage::cpu)
    }

    /// The user time, system time and context switches of all hops so far.
    pub(crate) fn kernel_usage(&self) -> Result<KernelUsage> {
        self.0.iter().flatten().try_fold(KernelUsage::default(), |total, &process| {
            let [user_time, system_time] = usage::user_and_system_time(process)?;
            let [voluntary_switches, involuntary_switches] = usage::context_switches(process)?;
            Ok(total.plus(KernelUsage { user_time, system_time, voluntary_switches, involuntary_switches }))
        })
    }

    /// The resident memory of each hop, in bytes.
    pub(crate) fn resident(&self) -> Result<Vec<u64>> {
        self.each(resident)
    }

    /// Each hop's private (unshared) memory.
    pub(crate) fn own_memory(&self) -> Result<Vec<u64>> {
        self.each(usage::own_memory)
    }

    /// Sums a measurement over the processes of each hop.
    fn each<T: Sum>(&self, of: fn(u32) -> Result<T>) -> Result<Vec<T>> {
        self.0.iter().map(|hop| hop.iter().copied().map(of).sum()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hop_memory_is_the_sum_of_its_processes() {
        let own = std::process::id();
        let resident = HopProcesses::of(vec![vec![own], vec![own, own]]).resident().unwrap();
        assert!(resident[0] > 100_000 && resident[1] > resident[0] + 100_000, "{resident:?}");
        assert_eq!(HopProcesses::new([own; 3]).cpu_time().unwrap().len(), 3);
    }
}
