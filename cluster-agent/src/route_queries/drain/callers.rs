//! The callers of this cluster that may not follow a drain: those with an older proxy or none, and those of a local Service name.

use crate::route_queries::DrainQuery;
use crate::route_queries::observed::CallCollector;
use sealane_agent_model::index::ClusterIndex;
use sealane_agent_model::observed_calls::{ObservedCall, ObservedCalls};
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_api::drain_effects::{StayReason, UnmovedCallers};
use sealane_api::observed_calls::{CallFilter, ClusterCalls, Peer};
use sealane_core::identity::SpiffeId;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::time::Millis;
use sealane_proto::hello::FEATURE_DRAINS;
use std::collections::{BTreeMap, BTreeSet};

/// How recent a call to a local name must be for the preview. A day includes nightly jobs.
const PREVIEW_CALL_MAX_AGE_MS: u64 = 24 * 3_600_000;
/// The same for the remaining traffic. Proxies repeat a call every minute while it continues.
const TRAFFIC_CALL_MAX_AGE_MS: u64 = 5 * 60_000;
/// The most callers that one entry names.
const MAX_NAMED_CALLERS: usize = 20;

#[derive(Debug, Default)]
pub(in crate::route_queries) struct DrainCallers {
    /// The names of the proxies that do not know drains, by connection ID.
    pub(super) outdated: BTreeMap<u64, String>,
    /// Whether kube-proxy routes the calls of pods without a sidecar.
    has_kube_proxy: bool,
    /// For each export, the workloads that call it by its local name. Only the drained cluster has them.
    of_local_name: BTreeMap<String, BTreeSet<String>>,
}

impl DrainCallers {
    pub(in crate::route_queries) fn new(proxies: &BTreeMap<u64, ProxyStatus>, on_kubernetes: bool) -> Self {
        let outdated = proxies.iter().filter(|(_, proxy)| proxy.lacks(FEATURE_DRAINS));
        let outdated = outdated.map(|(id, proxy)| (*id, proxy.name())).collect();
        DrainCallers { outdated, has_kube_proxy: on_kubernetes, of_local_name: BTreeMap::new() }
    }

    /// Adds the callers of local names, for the drain of this cluster.
    pub(in crate::route_queries) fn add_local_callers(
        &mut self,
        own: &ClusterName,
        index: &ClusterIndex,
        calls: &ObservedCalls,
        query: DrainQuery,
        now: Millis,
    ) {
        let max_age_ms = match query {
            DrainQuery::Preview { .. } => PREVIEW_CALL_MAX_AGE_MS,
            DrainQuery::Traffic => TRAFFIC_CALL_MAX_AGE_MS,
        };
        let namespaces = index.exports.keys().map(|service| service.namespace.to_string()).collect();
        let filter = CallFilter { namespaces, max_age_ms: Some(max_age_ms), only_exports: false };
        let collected =
            CallCollector::new(index, &filter, self.has_kube_proxy).collect(calls, &BTreeSet::new(), now);
        let is_import =
            |name: &str| ServiceKey::parse(name).is_ok_and(|key| index.uses_clusterset_name(&key));
        self.of_local_name = inferred_local_callers(own.as_str(), &collected, is_import);
        for (workload, records) in calls.workloads() {
            for record in records.iter().filter(|record| now.since(record.last_seen) <= max_age_ms) {
                if let (ObservedCall::Local(service), Some(account)) = (&record.call, &workload.account)
                    && !index.uses_clusterset_name(service)
                {
                    let callers = self.of_local_name.entry(service.to_string()).or_default();
                    callers.insert(format!("{}/{account}", workload.namespace));
                }
            }
        }
    }

    pub(super) fn uses_local_name(&self, identity: &str, service: &str) -> bool {
        let workloads = self.of_local_name.get(service);
        workloads.is_some_and(|all| workload_name(identity).is_some_and(|workload| all.contains(&workload)))
    }

    /// `moved` has the services whose calls move, and `partial` those of them that only current proxies move.
    pub(super) fn unmoved(
        &self,
        cluster: &ClusterName,
        moved: &BTreeSet<String>,
        partial: &BTreeSet<String>,
    ) -> Vec<UnmovedCallers> {
        let entry = |reason, callers: Vec<&String>, services| UnmovedCallers {
            cluster: cluster.to_string(),
            reason,
            callers: callers.into_iter().take(MAX_NAMED_CALLERS).cloned().collect(),
            services,
        };
        let local = self.of_local_name.iter().filter(|(service, _)| moved.contains(*service));
        let mut all = Vec::from_iter(local.map(|(service, callers)| {
            entry(StayReason::LocalName, callers.iter().collect(), BTreeSet::from([service.clone()]))
        }));
        if !partial.is_empty() && !self.outdated.is_empty() {
            all.push(entry(StayReason::OutdatedProxy, self.outdated.values().collect(), partial.clone()));
        }
        if !partial.is_empty() && self.has_kube_proxy {
            all.push(entry(StayReason::NoSidecar, Vec::new(), partial.clone()));
        }
        all
    }
}

fn workload_name(identity: &str) -> Option<String> {
    let (namespace, account) = SpiffeId::parse(identity).ok()?.caller()?;
    Some(format!("{namespace}/{account}"))
}

/// The own workloads that reached a service's pods, and were not seen calling its import. This finds the callers that report no
/// local calls, because they have no proxy or one of 0.4. `is_import` says whether meshed callers treat a local name as the import.
fn inferred_local_callers(
    own: &str,
    calls: &ClusterCalls,
    is_import: impl Fn(&str) -> bool,
) -> BTreeMap<String, BTreeSet<String>> {
    let imports = BTreeSet::from_iter(calls.imports.iter().map(|call| (&call.identity, &call.service)));
    let mut found = BTreeMap::<String, BTreeSet<String>>::new();
    for entry in &calls.workloads {
        for call in &entry.calls {
            for served in entry.ports.iter().filter(|served| served.app_port == call.port) {
                let workload = match &call.peer {
                    Peer::Mtls { caller, service }
                        if caller.cluster.as_deref() == Some(own)
                            && service.as_ref().is_none_or(|service| *service == served.service)
                            && !imports.contains(&(&caller.identity, &served.service))
                            && !is_import(&served.service) =>
                    {
                        workload_name(&caller.identity)
                    }
                    Peer::Plaintext(Some(workload)) => Some(format!("{workload} (no sidecar)")),
                    _ => None,
                };
                if let Some(workload) = workload {
                    found.entry(served.service.clone()).or_default().insert(workload);
                }
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::observed_calls::{CallRecord, ObservedWorkload};
    use sealane_api::observed_calls::{
        ImportCall, MtlsCaller, SeenCall, ServedPort, Workload, WorkloadCalls, WorkloadKind,
    };

    #[test]
    fn only_own_callers_that_bypass_the_import_use_the_local_name() {
        let identity = |account: &str| format!("spiffe://west.test/ns/shop/sa/{account}");
        let call = |(cluster, account): (&str, &str)| {
            let caller = MtlsCaller { identity: identity(account), cluster: Some(cluster.to_owned()) };
            SeenCall { peer: Peer::Mtls { caller, service: None }, port: 8080, last_ms: 0, failover: None }
        };
        let (namespace, name, service) = ("shop".to_owned(), "cart".to_owned(), "shop/cart".to_owned());
        let cart = WorkloadCalls {
            workload: Workload { namespace, name, kind: WorkloadKind::Pods, labels: BTreeMap::new() },
            is_present: true,
            is_meshed: true,
            ports: [ServedPort { service: service.clone(), port: 80, app_port: 8080 }].into(),
            enforced_policies: Vec::new(),
            calls: [("west", "old"), ("west", "new"), ("east", "far")].map(call).into(),
        };
        let imports =
            vec![ImportCall { identity: identity("new"), service: service.clone(), port: 80, last_ms: 0 }];
        let calls = ClusterCalls { workloads: vec![cart], imports, ..ClusterCalls::default() };
        let expected = BTreeMap::from([(service, BTreeSet::from(["shop/old".to_owned()]))]);
        assert_eq!(inferred_local_callers("west", &calls, |_| false), expected);
        assert_eq!(inferred_local_callers("west", &calls, |_| true), BTreeMap::new());
    }

    #[test]
    fn a_caller_of_both_the_import_and_the_local_name_is_unmoved() {
        let (west, service): (ClusterName, ServiceKey) =
            ("west".parse().unwrap(), "shop/cart".parse().unwrap());
        let identity = |account: &str| format!("spiffe://west.test/ns/shop/sa/{account}");
        let (mut calls, day) = (ObservedCalls::default(), PREVIEW_CALL_MAX_AGE_MS);
        let now = Millis(2 * day);
        for (account, local_call_age_ms) in
            [("both", Some(0)), ("import", None), ("migrated", Some(day + 1)), ("nightly", Some(day))]
        {
            let (namespace, labels) = (service.namespace.clone(), BTreeMap::new().into());
            let workload = ObservedWorkload { namespace, account: account.parse().ok(), labels };
            let identity = identity(account).parse().unwrap();
            let import = ObservedCall::Import { identity, service: service.clone(), port: 80 };
            calls.record(&workload, CallRecord::new(import, None, now));
            if let Some(age) = local_call_age_ms {
                let local = ObservedCall::Local(service.clone());
                calls.record(&workload, CallRecord::new(local, None, Millis(now.0 - age)));
            }
        }
        let callers = |query| {
            let mut callers = DrainCallers::default();
            callers.add_local_callers(&west, &ClusterIndex::default(), &calls, query, now);
            callers
        };
        let moved = BTreeSet::from([service.to_string()]);
        let unmoved =
            callers(DrainQuery::Preview { gateways: false }).unmoved(&west, &moved, &BTreeSet::new());
        let [entry] = &unmoved[..] else { panic!("{unmoved:?}") };
        assert_eq!(entry.reason, StayReason::LocalName);
        assert_eq!(Vec::from_iter(&entry.callers), ["shop/both", "shop/nightly"]);
        let current = callers(DrainQuery::Traffic);
        let stays = |account| current.uses_local_name(&identity(account), "shop/cart");
        assert_eq!(["both", "import", "nightly"].map(stays), [true, false, false]);
    }
}
