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
