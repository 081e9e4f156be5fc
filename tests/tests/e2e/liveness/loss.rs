//! Packets that the kernel drops, on some roads and both ways: nobody is refused and nothing is closed.

use anyhow::Result;
use sealane_demo::harness::Relay;
use sealane_tests::namespace::filter;

/// The roads on which everything is lost.
pub(super) struct Loss(());

impl Loss {
    /// Nothing is lost yet. Only in a network namespace of the test's own.
    pub(super) fn none() -> Result<Self> {
        filter(
            "table ip loss {
               set roads { type ipv4_addr . inet_service; }
               chain input {
                 type filter hook input priority 0;
                 ip daddr . tcp dport @roads drop
                 ip saddr . tcp sport @roads drop
               }
             }",
        )?;
        Ok(Loss(()))
    }

    pub(super) fn on<'a>(&self, roads: impl IntoIterator<Item = &'a Relay>) -> Result<()> {
        let places = roads.into_iter().map(|r| format!("{} . {}", r.address().ip(), r.address().port()));
        filter(&format!("add element ip loss roads {{ {} }}", places.collect::<Vec<_>>().join(", ")))
    }

    pub(super) fn over(&self) -> Result<()> {
        filter("flush set ip loss roads")
    }
}
