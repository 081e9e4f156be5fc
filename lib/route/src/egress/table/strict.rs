//! Decides about the traffic that only `addresses` can allow: connections to the outside endpoints of Services, and UDP.
//!
//! Invariant: a layer refuses what a [`StrictCheck`] covers only if one of its policies lists that check. Otherwise it reports it.

use super::{EgressDenial, EgressDestination, EgressTable, Layer};
use crate::access::PolicyMode;
use crate::egress::EgressRule;
use crate::spec::StrictCheck;
use sealane_core::net::udp::{UdpAllowlist, UdpDestination};
use std::net::SocketAddr;

/// The most pairs of an address range and a port range that one pod's policies may allow for UDP. Each is an nftables rule.
pub const MAX_UDP_DESTINATIONS: usize = 256;

/// What a pod's policies do with an endpoint or a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressVerdict<'a> {
    /// Each layer has a rule for it.
    Allowed,
    /// It passes, because these policies are in audit mode, or lack the check.
    Audited(EgressDenial<'a>),
    /// These policies refuse it.
    Refused(EgressDenial<'a>),
}

impl<'a> AddressVerdict<'a> {
    /// The policies that refuse it now.
    #[must_use]
    pub fn refusal(self) -> Option<EgressDenial<'a>> {
        if let Self::Refused(denial) = self { Some(denial) } else { None }
    }
}

impl EgressTable {
    /// Whether an enforced policy lists a check.
    #[must_use]
    pub fn is_strict(&self, check: StrictCheck) -> bool {
        self.enforced().any(|layer| layer.is_strict(check))
    }

    /// Decides about an endpoint of a Service that is no pod of the cluster. The client has not resolved a name to it.
    #[must_use]
    pub fn decide_endpoint(&self, to: SocketAddr) -> AddressVerdict<'_> {
        let denying =
            self.layers.iter().filter(|layer| layer.find(&EgressDestination::unnamed(to)).is_none());
        verdict(denying, Some(StrictCheck::ServiceEndpoints))
    }

    /// Decides about a datagram to an outside address.
    #[must_use]
    pub fn decide_datagram(&self, to: SocketAddr) -> AddressVerdict<'_> {
        let denying = self.layers.iter().filter(|layer| !layer.udp_destinations().any(|it| it.contains(to)));
        verdict(
            denying,
            UdpDestination::private().any(|it| it.contains(to)).then_some(StrictCheck::PrivateUdp),
        )
    }

    /// The datagrams that [`Self::decide_datagram`] does not refuse, and whether they exceed [`MAX_UDP_DESTINATIONS`]. The list
    /// then lacks some.
    #[must_use]
    pub fn udp_allowlist(&self) -> (UdpAllowlist, bool) {
        let (rejects_private, mut is_truncated) = (self.is_strict(StrictCheck::PrivateUdp), false);
        let mut bounded = |all: &mut dyn Iterator<Item = UdpDestination>| {
            let kept: Vec<_> = (&mut *all).take(MAX_UDP_DESTINATIONS).collect();
            is_truncated |= all.next().is_some();
            kept
        };
        let mut allowed: Option<Vec<UdpDestination>> = None;
        for layer in self.enforced() {
            let mut own = bounded(&mut layer.udp_destinations());
            // Unless a layer is strict, the allowlist has the private addresses anyway.
            own.extend(
                UdpDestination::private()
                    .filter(|_| rejects_private && !layer.is_strict(StrictCheck::PrivateUdp)),
            );
            allowed = Some(match allowed {
                None => own,
                Some(outer) => {
                    bounded(&mut outer.iter().flat_map(|a| own.iter().filter_map(|b| a.intersection(b))))
                }
            });
        }
        let mut destinations = allowed.unwrap_or_default();
        destinations.sort_unstable();
        destinations.dedup();
        (UdpAllowlist { destinations, rejects_private }, is_truncated)
    }
}

/// The verdict of the layers that have no rule for some traffic. `check` is what a layer must list to refuse it.
fn verdict<'a>(denying: impl Iterator<Item = &'a Layer>, check: Option<StrictCheck>) -> AddressVerdict<'a> {
    let mut verdict = AddressVerdict::Allowed;
    for layer in denying {
        let missing_check = check.filter(|check| !layer.is_strict(*check));
        let denial = EgressDenial { missing_check, ..layer.denial() };
        if layer.mode == PolicyMode::Enforce && missing_check.is_none() {
            return AddressVerdict::Refused(denial);
        }
        if matches!(verdict, AddressVerdict::Allowed) {
            verdict = AddressVerdict::Audited(denial);
        }
    }
    verdict
}

impl Layer {
    fn is_strict(&self, check: StrictCheck) -> bool {
        self.policies.iter().any(|policy| policy.strict.contains(&check))
    }

    fn udp_destinations(&self) -> impl Iterator<Item = UdpDestination> {
        self.policies.iter().flat_map(|policy| &policy.rules).flat_map(EgressRule::udp_destinations)
    }
}
