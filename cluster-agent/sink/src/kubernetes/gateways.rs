//! Which of this cluster's gateways listen on which gateway ports, as far as this replica knows. Pure.
//!
//! Only the leader probes gateways. A new leader has no probe results yet, so for a while it trusts the gateways that the
//! EndpointSlices already list. That way an agent restart loses no calls.

use super::cache::by_service::ServiceObjects;
use super::cache::object::SinkKind;
use sealane_agent_model::gateway_ports::{GatewayPortMap, OpenGatewayPorts};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a new leader trusts the ready gateways listed in EndpointSlices: long enough to probe each gateway on many
/// thousand ports.
const SLICE_TRUST_PERIOD: Duration = Duration::from_secs(10);

/// The known state of the gateways.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KnownGateways {
    /// The ready gateways, each with the ports that were probed open.
    pub listening: Arc<OpenGatewayPorts>,
    /// Whether the gateways recorded in slices are still trusted.
    pub trusting: bool,
}

impl KnownGateways {
    /// The gateways that listen on any of these gateway ports, each with the ports that it has open. `observed` supplies the
    /// service's EndpointSlices.
    #[must_use]
    pub fn listening_on(
        &self,
        gateway_ports: &GatewayPortMap,
        observed: &ServiceObjects,
    ) -> OpenGatewayPorts {
        let gateway_ports: BTreeSet<u16> = gateway_ports.values().copied().collect();
        let mut found: OpenGatewayPorts = OpenGatewayPorts::new();
        if gateway_ports.is_empty() {
            return found;
        }
        for (gateway, open) in self.listening.iter() {
            found.insert(*gateway, gateway_ports.intersection(open).copied().collect());
        }
        // An empty list of ready gateways may mean that their readiness is not known yet, so then treat every gateway as
        // ready.
        let is_ready = |gateway: &IpAddr| self.listening.is_empty() || self.listening.contains_key(gateway);
        for (_, seen) in observed.of(SinkKind::Slice).filter(|_| self.trusting) {
            let written: BTreeSet<u16> =
                seen.gateway_ports.values().copied().filter(|d| gateway_ports.contains(d)).collect();
            for gateway in seen.addresses.iter().filter(|gateway| is_ready(gateway)) {
                found.entry(*gateway).or_default().extend(&written);
            }
        }
        found.retain(|_, open| !open.is_empty());
        found
    }
}

/// The gateway ports whose set of listening gateways changed.
#[must_use]
pub fn changed_ports(before: &OpenGatewayPorts, after: &OpenGatewayPorts) -> BTreeSet<u16> {
    let none = BTreeSet::new();
    let gateways: BTreeSet<&IpAddr> = before.keys().chain(after.keys()).collect();
    let open =
        |listening: &OpenGatewayPorts, gateway: &IpAddr| listening.get(gateway).unwrap_or(&none).clone();
    gateways.into_iter().flat_map(|gateway| &open(before, gateway) ^ &open(after, gateway)).collect()
}

/// The period in which a new leader trusts the gateways listed in EndpointSlices, because it has not probed them yet.
#[derive(Debug, Default)]
pub(super) struct SliceTrustWindow {
    /// This replica's leadership term.
    term: Option<u32>,
    until: Option<Instant>,
}

impl SliceTrustWindow {
    /// Whether the gateways listed in EndpointSlices are still trusted without a probe. A new leader term restarts the trust
    /// period.
    pub(super) fn is_active(&mut self, term: Option<u32>, now: Instant) -> bool {
        if self.term != term {
            (self.term, self.until) = (term, term.map(|_| now + SLICE_TRUST_PERIOD));
        }
        self.until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listening(gateways: &[(u8, &[u16])]) -> OpenGatewayPorts {
        let gateway =
            |(host, open): &(u8, &[u16])| (IpAddr::from([10, 0, 0, *host]), open.iter().copied().collect());
        gateways.iter().map(gateway).collect()
    }

    #[test]
    fn only_ports_that_opened_or_closed_count_as_changed() {
        let before = listening(&[(1, &[20_001, 20_002]), (2, &[20_001])]);
        let after = listening(&[(1, &[20_001, 20_003]), (3, &[20_004])]);
        assert_eq!(changed_ports(&before, &after), [20_001, 20_002, 20_003, 20_004].into());
        assert_eq!(changed_ports(&before, &before), [].into());
    }

    #[test]
    fn new_leader_trusts_slices_only_briefly() {
        let (mut trust, start) = (SliceTrustWindow::default(), Instant::now());
        assert!(!trust.is_active(None, start), "another replica writes");
        assert!(trust.is_active(Some(1), start) && trust.is_active(Some(1), start + SLICE_TRUST_PERIOD / 2));
        assert!(!trust.is_active(Some(1), start + SLICE_TRUST_PERIOD));
        assert!(trust.is_active(Some(2), start + SLICE_TRUST_PERIOD), "another writer changed it meanwhile");
    }
}
