//! Remembers which proxies call which services, so that a test call can use the proxy of a real caller.

use sealane_core::diagnostics::summary::{ConnectionSide, ProxyStatsReport};
use sealane_core::name::ServiceKey;
use std::collections::{BTreeMap, BTreeSet};

const CALLER_TTL_MS: u64 = 600_000;
/// Bounds what one proxy can make the agent remember.
const MAX_SERVICES_PER_PROXY: usize = 64;

/// For each proxy, when it last reported outbound traffic to a service.
#[derive(Debug, Default)]
pub(super) struct RecentCallers(BTreeMap<u64, BTreeMap<ServiceKey, u64>>);

impl RecentCallers {
    pub(super) fn record(&mut self, proxy: u64, stats: &ProxyStatsReport, now: u64) {
        let connections = stats.traffic.iter().filter_map(|one| Some((one.side, one.service.as_ref()?)));
        let requests = stats.requests.edges.iter().map(|(edge, _)| (edge.side, &edge.service));
        let services = self.0.entry(proxy).or_default();
        services.retain(|_, last| now < *last + CALLER_TTL_MS);
        for (_, service) in requests.chain(connections).filter(|(side, _)| *side == ConnectionSide::Calling) {
            if let Some(last) = services.get_mut(service) {
                *last = now;
            } else if services.len() < MAX_SERVICES_PER_PROXY {
                services.insert(service.clone(), now);
            }
        }
    }

    pub(super) fn remove(&mut self, proxy: u64) {
        self.0.remove(&proxy);
    }

    pub(super) fn of(&self, service: &ServiceKey, now: u64) -> BTreeSet<u64> {
        let is_recent = |last: &u64| now < last + CALLER_TTL_MS;
        let callers = self.0.iter().filter(|(_, services)| services.get(service).is_some_and(is_recent));
        callers.map(|(proxy, _)| *proxy).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::diagnostics::summary::TrafficStats;

    #[test]
    fn only_recent_outbound_traffic_makes_a_caller() {
        let (mut callers, cart) = (RecentCallers::default(), ServiceKey::parse("shop/cart").unwrap());
        for (proxy, side) in [(1, ConnectionSide::Called), (2, ConnectionSide::Calling)] {
            let traffic = vec![TrafficStats::empty(Some(cart.clone()), side, None)];
            callers.record(proxy, &ProxyStatsReport { traffic, ..ProxyStatsReport::default() }, 0);
        }
        assert_eq!(callers.of(&cart, 1), [2].into());
        assert_eq!(callers.of(&cart, CALLER_TTL_MS), BTreeSet::new());
    }
}
