//! Drops all packets of some relays in both directions with nftables. No connection is refused or closed.

use anyhow::Result;
use sealane_demo::harness::RecordingRelay;
use sealane_tests::namespace::apply_nft_rules;

/// Controls which of the test's TCP relays lose all packets.
pub(super) struct PacketDropper(());

impl PacketDropper {
    /// Installs the nftables rules without dropping any packets yet. Call this only in the test's own network namespace.
    pub(super) fn none() -> Result<Self> {
        apply_nft_rules(
            "table ip loss {
               set roads { type ipv4_addr . inet_service; }
               chain input {
                 type filter hook input priority 0;
                 ip daddr . tcp dport @roads drop
                 ip saddr . tcp sport @roads drop
               }
             }",
        )?;
        Ok(PacketDropper(()))
    }

    pub(super) fn drop_on<'a>(&self, relays: impl IntoIterator<Item = &'a RecordingRelay>) -> Result<()> {
        let elements = relays.into_iter().map(|r| format!("{} . {}", r.address().ip(), r.address().port()));
        apply_nft_rules(&format!(
            "add element ip loss roads {{ {} }}",
            elements.collect::<Vec<_>>().join(", ")
        ))
    }

    pub(super) fn clear(&self) -> Result<()> {
        apply_nft_rules("flush set ip loss roads")
    }
}
