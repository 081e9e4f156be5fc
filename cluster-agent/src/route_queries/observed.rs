//! Answers queries about this replica's observed calls. The servers combine the answers of all replicas and clusters. Pure.

#[cfg(test)]
mod tests;
mod verdicts;

pub(super) use verdicts::check;

use super::error::TrafficQueryError;
use sealane_agent_model::index::{ClusterIndex, KindKnowledge};
use sealane_agent_model::observed_calls::{
    BlindSpot, BlindSpotKind, CallRecord, ObservedCall, ObservedCaller, ObservedCalls, ObservedWorkload,
};
use sealane_api::observed_calls::{
    CallFilter, ClusterCalls, ImportCall, MessageBudget, MtlsCaller, OutsidePeer, Peer, SeenCall, ServedPort,
    Workload, WorkloadCalls, WorkloadKind,
};
use sealane_core::diagnostics::outside::{OutsideHost, OutsideProtocol};
use sealane_core::name::{Namespace, ServiceKey};
use sealane_core::text::name_list;
use sealane_core::time::Millis;
use sealane_route::access::PolicyMode;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use verdicts::WorkloadPolicies;

/// The exports of which an enforced AccessPolicy selects an endpoint.
pub(super) fn restricted_exports(index: &ClusterIndex) -> BTreeSet<String> {
    let enforced = index.policies.iter().filter(|(_, policy)| policy.mode() == Some(PolicyMode::Enforce));
    let exits = index.exports.keys().filter(|key| {
        index.foreign.exit(key).is_some() && index.access_to_exit(key).mode() == Some(PolicyMode::Enforce)
    });
    let selected = enforced.flat_map(|(key, _)| index.services_selected_by(key)).chain(exits.cloned());
    selected.filter(|key| index.exports.contains_key(key)).map(|key| key.to_string()).collect()
}

/// Builds the answer for one filter.
pub(super) struct CallCollector<'a> {
    index: &'a ClusterIndex,
    filter: &'a CallFilter,
    workloads: BTreeMap<Workload, WorkloadCalls>,
    answer: ClusterCalls,
}

impl<'a> CallCollector<'a> {
    /// Starts with the present workloads, because those of a standby cluster have no calls.
    pub(super) fn new(index: &'a ClusterIndex, filter: &'a CallFilter, on_kubernetes: bool) -> Self {
        let is_cluster_wide = filter.namespaces.iter().any(|namespace| index.is_system(namespace));
        let answer = ClusterCalls { is_cluster_wide, ..ClusterCalls::default() };
        let mut collector = CallCollector { index, filter, workloads: BTreeMap::new(), answer };
        for (key, pod) in index.pods.iter().filter(|_| !filter.only_exports) {
            if collector.selects(&key.namespace)
                && let Some(workload) = pod_workload(&ObservedWorkload::of_pod(key, pod))
            {
                let entry = collector.entry(workload);
                entry.is_present = true;
                entry.is_meshed |= index.is_meshed(key, pod, on_kubernetes);
            }
        }
        let services: BTreeSet<_> = index.services.keys().chain(index.exports.keys()).collect();
        services.into_iter().for_each(|service| collector.add_service(service));
        collector
    }

    pub(super) fn collect(
        mut self,
        calls: &ObservedCalls,
        blind_spots: &BTreeSet<BlindSpot>,
        now: Millis,
    ) -> ClusterCalls {
        let oldest = self.filter.max_age_ms.map_or(0, |age| now.0.saturating_sub(age));
        self.answer.since_ms = calls.window_start(now).0.max(oldest);
        for (workload, records) in calls.workloads() {
            let recent = records.iter().filter(|record| record.last_seen.0 >= oldest);
            self.add_records(workload, recent.map(Arc::as_ref));
        }
        self.add_gaps(blind_spots);
        let (mut answer, mut budget) = (self.answer, MessageBudget::default());
        answer.workloads = self.workloads.into_values().collect();
        for entry in &mut answer.workloads {
            if let Ok(policies) = WorkloadPolicies::of(self.index, &entry.workload) {
                policies.annotate(entry);
            }
        }
        answer.imports.retain(|call| budget.fits(call));
        answer.accounts.retain(|service, accounts| budget.fits(&(service, accounts)));
        budget.truncate(&mut answer.workloads);
        if budget.is_exceeded() {
            answer.incomplete = true;
            answer.gaps.insert("the observed connections exceed 1 MiB, so some are left out".to_owned());
        }
        answer
    }

    fn selects(&self, namespace: &Namespace) -> bool {
        self.answer.is_cluster_wide || self.filter.namespaces.contains(namespace.as_str())
    }

    fn selects_service(&self, service: &ServiceKey) -> bool {
        self.selects(&service.namespace)
            && (!self.filter.only_exports || self.index.exports.contains_key(service))
    }

    fn entry(&mut self, workload: Workload) -> &mut WorkloadCalls {
        self.workloads.entry(workload).or_insert_with_key(|workload| WorkloadCalls {
            workload: workload.clone(),
            is_present: false,
            is_meshed: false,
            ports: BTreeSet::new(),
            enforced_policies: Vec::new(),
            calls: Vec::new(),
        })
    }

    fn add_accounts(&mut self, service: &ServiceKey, accounts: impl IntoIterator<Item = impl ToString>) {
        if !self.filter.only_exports {
            let known = self.answer.accounts.entry(service.to_string()).or_default();
            known.extend(accounts.into_iter().map(|account| account.to_string()));
        }
    }

    fn add_service(&mut self, service: &ServiceKey) {
        let (index, is_selected, mut accounts) = (self.index, self.selects_service(service), BTreeSet::new());
        if self.filter.only_exports && !is_selected {
            return;
        }
        for port in index.tcp_ports(service) {
            for endpoint in index.all_endpoints(service, port) {
                accounts.extend(endpoint.pod.and_then(|(_, pod)| pod.account.as_ref()));
                if is_selected {
                    let pods =
                        endpoint.pod.and_then(|(key, pod)| pod_workload(&ObservedWorkload::of_pod(key, pod)));
                    let entry = self.entry(pods.unwrap_or_else(|| service_workload(index, service)));
                    entry.is_present = true;
                    entry.ports.insert(ServedPort {
                        service: service.to_string(),
                        port,
                        app_port: endpoint.app_port,
                    });
                }
            }
        }
        if !accounts.is_empty() || index.services.get(service).is_some_and(|service| service.has_selector()) {
            self.add_accounts(service, accounts);
        }
    }

    fn add_records<'r>(
        &mut self,
        workload: &ObservedWorkload,
        records: impl Iterator<Item = &'r CallRecord>,
    ) {
        let mut by_service = BTreeMap::<Option<&ServiceKey>, Vec<&CallRecord>>::new();
        for record in records {
            match &record.call {
                ObservedCall::Inbound { service, .. } => {
                    by_service.entry(service.as_ref()).or_default().push(record)
                }
                ObservedCall::Outside(..) => by_service.entry(None).or_default().push(record),
                ObservedCall::Import { identity, service, port } if self.selects(&service.namespace) => {
                    let (identity, service) = (identity.to_string(), service.to_string());
                    self.answer.imports.push(ImportCall {
                        identity,
                        service,
                        port: *port,
                        last_ms: record.last_seen.0,
                    });
                }
                ObservedCall::Import { .. } | ObservedCall::Local(_) => {}
            }
        }
        // Outside destinations come last, so that the size limit drops them before any caller.
        for (service, records) in by_service.into_iter().rev() {
            if let Some((service, account)) = service.zip(workload.account.as_ref()) {
                self.add_accounts(service, [account]);
            }
            let is_exported = service.is_some_and(|service| self.index.exports.contains_key(service));
            if !self.selects(&workload.namespace) || (self.filter.only_exports && !is_exported) {
                continue;
            }
            let index = self.index;
            let Some(key) = pod_workload(workload).or_else(|| Some(service_workload(index, service?))) else {
                continue;
            };
            let (entry, calls) = (self.entry(key), Vec::from_iter(records.into_iter().filter_map(seen_call)));
            let app_ports: BTreeSet<_> = calls.iter().map(|call| call.port).collect();
            entry.ports.extend(app_ports.into_iter().filter_map(|port| served_port(index, service?, port)));
            entry.calls.extend(calls);
        }
    }

    fn add_gaps(&mut self, blind_spots: &BTreeSet<BlindSpot>) {
        let mut by_kind = BTreeMap::<_, Vec<String>>::new();
        for BlindSpot { kind, workload } in blind_spots {
            if workload.as_ref().is_none_or(|workload| self.selects(&workload.namespace)) {
                let name = workload.as_ref().map(|it| format!("{}/{}", it.namespace, it.account));
                by_kind.entry(kind).or_default().push(name.unwrap_or_else(|| "any workload".to_owned()));
            }
        }
        self.answer.incomplete = by_kind.contains_key(&BlindSpotKind::Overflow)
            || by_kind.contains_key(&BlindSpotKind::OutdatedProxy);
        let gaps = by_kind
            .iter()
            .map(|(kind, names)| format!("{}: {kind}", name_list(names.iter().map(String::as_str))));
        self.answer.gaps.extend(gaps);
        // The present EgressPolicies decide which calls go through an exit. The callers of exports do not depend on them.
        if self.index.egress_knowledge == KindKnowledge::Unknown && !self.filter.only_exports {
            self.answer.incomplete = true;
            self.answer.gaps.insert(TrafficQueryError::UnknownEgressPolicies.to_string());
        }
    }
}

fn pod_workload(workload: &ObservedWorkload) -> Option<Workload> {
    Some(Workload {
        namespace: workload.namespace.to_string(),
        name: workload.account.as_ref()?.to_string(),
        kind: WorkloadKind::Pods,
        labels: workload.labels.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
    })
}

fn service_workload(index: &ClusterIndex, service: &ServiceKey) -> Workload {
    Workload {
        namespace: service.namespace.to_string(),
        name: service.name.to_string(),
        kind: if index.foreign.exit(service).is_some() {
            WorkloadKind::Exit
        } else {
            WorkloadKind::Endpoints
        },
        labels: BTreeMap::new(),
    }
}

/// The Service port of an observed call. If no endpoint tells it any more, it is the only one, or the one with the same number.
fn served_port(index: &ClusterIndex, service: &ServiceKey, app_port: u16) -> Option<ServedPort> {
    let ports = index.tcp_ports(service);
    let leads_there =
        |port: &&u16| index.all_endpoints(service, **port).iter().any(|it| it.app_port == app_port);
    let likely = || ports.iter().find(|port| ports.len() == 1 || **port == app_port);
    Some(ServedPort {
        service: service.to_string(),
        port: *ports.iter().find(leads_there).or_else(likely)?,
        app_port,
    })
}

fn seen_call(record: &CallRecord) -> Option<SeenCall> {
    let (peer, port) = match &record.call {
        ObservedCall::Import { .. } | ObservedCall::Local(_) => return None,
        ObservedCall::Inbound { service, port, caller } => (inbound_peer(caller, service.as_ref()), *port),
        ObservedCall::Outside(to, caveat) => {
            let address =
                if let OutsideHost::Address(address) = to.host { Some(address) } else { record.address };
            let (is_tcp, caveat) = (to.protocol == OutsideProtocol::Tcp, caveat.map(Into::into));
            (
                Peer::Outside(OutsidePeer { host: to.host.to_string(), address, is_tcp, caveat, via: None }),
                to.port,
            )
        }
    };
    Some(SeenCall { peer, port, last_ms: record.last_seen.0, failover: None })
}

fn inbound_peer(caller: &ObservedCaller, service: Option<&ServiceKey>) -> Peer {
    match caller {
        ObservedCaller::Mtls { identity, cluster } => Peer::Mtls {
            caller: MtlsCaller {
                identity: identity.to_string(),
                cluster: cluster.as_ref().map(ToString::to_string),
            },
            service: service.map(ToString::to_string),
        },
        ObservedCaller::PlaintextPod { namespace, account } => {
            Peer::Plaintext(Some(format!("{namespace}/{account}")))
        }
        ObservedCaller::Plaintext => Peer::Plaintext(None),
    }
}
