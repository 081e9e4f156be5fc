//! Finds the callers that one exporter of a service admits, and that another would refuse after a failover.

use crate::names::caller_name;
use crate::preview::CheckedCalls;
use sealane_api::access::AccessVerdict;
use sealane_api::observed_calls::{Peer, SeenCall, WorkloadCalls};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_diagnostics::problem::RefusedFailover;
use std::collections::{BTreeMap, BTreeSet};

/// A caller of a Service port. Unlike the pod's port, that is the same in all clusters.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ServiceCaller {
    service: ServiceKey,
    port: u16,
    caller: String,
}

impl ServiceCaller {
    fn of(entry: &WorkloadCalls, call: &SeenCall) -> Option<Self> {
        let Peer::Mtls { caller, service: Some(service) } = &call.peer else { return None };
        let port = entry.ports.iter().find(|it| it.service == *service && it.app_port == call.port)?.port;
        Some(ServiceCaller { service: service.parse().ok()?, port, caller: caller_name(caller) })
    }
}

/// The denied callers of the present workloads, with the reasons.
fn denied(checked: &CheckedCalls) -> BTreeMap<ServiceCaller, &str> {
    let denied =
        checked.refused().filter(|(entry, _, it)| entry.is_present && it.verdict == AccessVerdict::Denied);
    denied
        .filter_map(|(entry, call, it)| Some((ServiceCaller::of(entry, call)?, it.reason.as_str())))
        .collect()
}

/// The callers that every workload behind a Service port of one cluster denies.
#[derive(Debug, Default)]
pub struct DeniedCallers(BTreeSet<ServiceCaller>);

impl DeniedCallers {
    /// Reads them from the cluster's verdicts.
    #[must_use]
    pub fn of(checked: &CheckedCalls) -> Self {
        let denials = checked.verdicts.refused.iter().filter(|it| it.verdict == AccessVerdict::Denied);
        let denials = BTreeSet::from_iter(denials.map(|it| (it.workload, it.call)));
        let mut is_denied = BTreeMap::new();
        for (workload, entry) in checked.workloads.iter().enumerate().filter(|(_, entry)| entry.is_present) {
            for (index, call) in entry.calls.iter().enumerate() {
                if let Some(caller) = ServiceCaller::of(entry, call) {
                    *is_denied.entry(caller).or_insert(true) &= denials.contains(&(workload, index));
                }
            }
        }
        DeniedCallers(is_denied.into_iter().filter_map(|(caller, denied)| denied.then_some(caller)).collect())
    }

    /// Whether this is the caller and the Service port of a call in any cluster.
    pub(crate) fn contains(&self, entry: &WorkloadCalls, call: &SeenCall) -> bool {
        ServiceCaller::of(entry, call).is_some_and(|caller| self.0.contains(&caller))
    }
}

/// One entry for each service and exporter that refuses a caller whom another exporter admits.
///
/// This covers a failover of the called service, but not a move of the caller to another cluster. It considers only existing pods, and
/// does not compare the policies' conditions on methods, paths or tokens.
#[must_use]
pub fn refused_failovers(clusters: &BTreeMap<ClusterName, CheckedCalls>) -> Vec<RefusedFailover> {
    let mut admitted = BTreeMap::new();
    for (cluster, checked) in clusters {
        let denied = denied(checked);
        for entry in checked.workloads.iter().filter(|entry| entry.is_present) {
            let seen = entry.calls.iter().filter(|call| call.failover.is_none());
            let callers = seen.filter_map(|call| ServiceCaller::of(entry, call));
            admitted.extend(callers.filter(|it| !denied.contains_key(it)).map(|it| (it, cluster)));
        }
    }
    let mut found = BTreeMap::new();
    for (cluster, checked) in clusters {
        for (call, reason) in denied(checked) {
            let Some(admitting) = admitted.get(&call) else { continue };
            let entry = found.entry((call.service.clone(), cluster)).or_insert_with(|| RefusedFailover {
                service: call.service,
                cluster: cluster.clone(),
                reason: reason.to_owned(),
                callers: BTreeSet::new(),
                admitted_by: BTreeSet::new(),
            });
            entry.callers.insert(call.caller);
            entry.admitted_by.insert(ClusterName::clone(admitting));
        }
    }
    found.into_values().collect()
}
