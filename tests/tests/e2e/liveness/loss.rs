//! Drops all packets of some relays in both directions with nftables. No connection is refused or closed.

use anyhow::Result;
use sealane_demo::harness::Relay;
use sealane_tests::namespace::filter;

/// Controls which relays lose all packets.
pub(super) struct Loss(());

impl Loss {
    /// Installs the rules without dropping anything yet. Call this only in the test's own network namespace.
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
