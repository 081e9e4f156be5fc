//! The processes of a chain, and what the kernel says that they used.

use crate::usage;
use anyhow::Result;
use sealane_demo::harness::process::resident;
use std::iter::Sum;
use std::time::Duration;

/// The hops of a chain of sidecars, in the order in which a request meets them.
pub(crate) const HOPS: [&str; 3] = ["out", "gateway", "in"];

/// A way from clients to a backend, which every chain of a comparison takes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Way {
    /// What its ratios and tables begin with; empty where a report has one way only.
    pub(crate) name: &'static str,
    /// Its hops, in the order in which a request meets them.
    pub(crate) hops: &'static [&'static str],
    /// The hop that passes on what it can not read, if there is one.
    pub(crate) blind: Option<usize>,
}

/// The processes of a chain's hops, of which a gateway may have several; none for the direct connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct Hops(Vec<Vec<u32>>);

impl Hops {
    /// Hops of one process each.
    pub(crate) fn new(pids: [u32; 3]) -> Self {
        Self::of(pids.map(|pid| vec![pid]).into())
    }

    /// These processes, in the order of the way's hops.
    pub(crate) fn of(hops: Vec<Vec<u32>>) -> Self {
        Hops(hops)
    }

    /// The processor time of each so far, of all its threads, in user space and in the kernel.
    pub(crate) fn used(&self) -> Result<Vec<Duration>> {
        self.each(usage::cpu)
    }

    /// The resident memory of each, in bytes.
    pub(crate) fn resident(&self) -> Result<Vec<u64>> {
        self.each(resident)
    }

    /// The part of it that no other process can share.
    pub(crate) fn own_memory(&self) -> Result<Vec<u64>> {
        self.each(usage::own_memory)
    }

    /// What the processes of each hop have together.
    fn each<T: Sum>(&self, of: fn(u32) -> Result<T>) -> Result<Vec<T>> {
        self.0.iter().map(|hop| hop.iter().copied().map(of).sum()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hop_holds_what_its_processes_hold() {
        let own = std::process::id();
        let held = Hops::of(vec![vec![own], vec![own, own]]).resident().unwrap();
        assert!(held[0] > 100_000 && held[1] > held[0] + 100_000, "{held:?}");
        assert_eq!(Hops::new([own; 3]).used().unwrap().len(), 3);
    }
}
