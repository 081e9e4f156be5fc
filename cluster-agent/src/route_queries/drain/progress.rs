//! The traffic that this replica's proxies still exchange with a drained cluster, and which of it stays.

use super::{DrainCallers, DrainComparison};
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_api::drain_effects::{ClusterDrainTraffic, RemainingTraffic, StayReason};
use sealane_api::observed_calls::MessageBudget;
use sealane_core::diagnostics::open_connections::{OpenConnectionKey, OpenCounts};
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_core::name::{ClusterName, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};

fn row(service: &ServiceKey, stays: Option<StayReason>, counts: OpenCounts) -> RemainingTraffic {
    RemainingTraffic {
        service: service.to_string(),
        requests: counts.recent_requests,
        open_connections: counts.open,
        stays,
    }
}

impl DrainComparison<'_> {
    /// Why calls to each backend stay, and the imports that older proxies move too. It simulates only the imports that have traffic
    /// or routes, because any route may lead to a backend.
    fn staying_by_backend<'a>(
        &'a self,
        used: impl Iterator<Item = &'a ServiceKey>,
    ) -> (BTreeMap<String, BTreeSet<StayReason>>, BTreeSet<&'a ServiceKey>) {
        let routed = self.present.tables.routed_imports().map(|parent| &parent.service);
        let (mut staying, mut complete) = (BTreeMap::<String, BTreeSet<_>>::new(), BTreeSet::new());
        for service in
            BTreeSet::from_iter(used.chain(routed)).into_iter().filter(|service| self.concerns(service))
        {
            let effect = self.effect(service);
            complete.extend(effect.is_complete.then_some(service));
            for port in effect.staying {
                staying.entry(port.backend.unwrap_or(port.service)).or_default().insert(port.reason);
            }
        }
        (staying, complete)
    }

    /// `gauges` has the latest counts of each proxy, by connection ID.
    pub(in crate::route_queries) fn remaining_traffic(
        &self,
        callers: &DrainCallers,
        proxies: &BTreeMap<u64, ProxyStatus>,
        gauges: &[(u64, OpenConnectionKey, OpenCounts)],
    ) -> ClusterDrainTraffic {
        let is_sent =
            |key: &OpenConnectionKey| key.side == ConnectionSide::Calling && key.cluster == *self.drained;
        let (staying, complete) = self.staying_by_backend(
            gauges.iter().filter(|(_, key, _)| is_sent(key)).map(|(_, key, _)| &key.service),
        );
        let mut sent = BTreeMap::<(Option<StayReason>, &ServiceKey), OpenCounts>::new();
        let mut received = BTreeMap::<(&ClusterName, &ServiceKey), OpenCounts>::new();
        for (proxy, key, counts) in gauges {
            let (service, name) = (&key.service, key.service.to_string());
            if key.side == ConnectionSide::Called && self.present.cluster == self.drained {
                received.entry((&key.cluster, service)).or_default().add(*counts);
            }
            // The drain does not concern the calls to a Service that is not exported.
            if !is_sent(key) || !(self.concerns(service) || staying.contains_key(&name)) {
                continue;
            }
            let of_caller =
                if proxies.get(proxy).is_some_and(|it| callers.uses_local_name(&it.spiffe_id, &name)) {
                    Some(StayReason::LocalName)
                } else {
                    (!complete.contains(service) && callers.outdated.contains_key(proxy))
                        .then_some(StayReason::OutdatedProxy)
                };
            // Reports do not name the port. But requests are not those of a plain TCP port.
            let reasons = || staying.get(&name).into_iter().flatten().copied().chain(of_caller);
            let of_requests = reasons().find(|reason| *reason != StayReason::PlainTcp);
            sent.entry((of_requests, service)).or_default().add(OpenCounts { open: 0, ..*counts });
            sent.entry((reasons().next(), service))
                .or_default()
                .add(OpenCounts { recent_requests: 0, ..*counts });
        }
        // The traffic that moves sorts first, so the size limit never hides that some is left.
        let mut budget = MessageBudget::default();
        let sent = sent.into_iter().filter(|(_, counts)| *counts != OpenCounts::default());
        let sent = sent.map(|((stays, service), counts)| row(service, stays, counts));
        let sent = sent.filter(|entry| budget.fits(entry)).collect();
        let received = received
            .into_iter()
            .map(|((cluster, service), counts)| (cluster.to_string(), row(service, None, counts)));
        ClusterDrainTraffic {
            sent,
            received: received.filter(|entry| budget.fits(entry)).collect(),
            outdated_proxies: u32::try_from(callers.outdated.len()).unwrap_or(u32::MAX),
        }
    }
}
