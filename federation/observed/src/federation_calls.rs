//! The observed calls of all clusters. Each agent replica knows only those of its own proxies.

use crate::time::rfc3339;
use sealane_api::observed_calls::{CallCoverage, ClusterCalls};
use sealane_core::name::{ClusterName, ServiceKey, TrustDomain};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// The answers of the agents. All maps are by cluster name.
#[derive(Debug, Default)]
pub struct FederationCalls {
    /// The merged answers of each cluster's replicas.
    pub clusters: BTreeMap<String, ClusterCalls>,
    pub(crate) trust_domains: BTreeMap<String, TrustDomain>,
    /// For each export of a cluster, the clusters that may call it.
    pub importers: BTreeMap<String, BTreeMap<String, BTreeSet<String>>>,
}

impl FederationCalls {
    /// Adds the answers of a cluster's replicas.
    pub fn add(&mut self, cluster: &str, domain: TrustDomain, replicas: Vec<ClusterCalls>) {
        self.trust_domains.insert(cluster.to_owned(), domain);
        self.clusters.insert(cluster.to_owned(), merge(replicas));
    }

    /// The services that lead to any workload.
    #[must_use]
    pub fn served_services(&self) -> BTreeSet<ServiceKey> {
        let ports = self.clusters.values().flat_map(|calls| &calls.workloads).flat_map(|it| &it.ports);
        ports.filter_map(|port| port.service.parse().ok()).collect()
    }

    /// What the calls cover. `unanswered` has the error of each cluster that gave no answer.
    #[must_use]
    pub fn coverage(&self, unanswered: &BTreeMap<String, impl Display>) -> CallCoverage {
        let gaps = unanswered.iter().map(|(name, why)| format!("in {name}: no connection is known: {why}"));
        let mut coverage =
            CallCoverage { since: BTreeMap::new(), incomplete: !unanswered.is_empty(), gaps: gaps.collect() };
        let is_cluster_wide = self.clusters.values().any(|calls| calls.is_cluster_wide);
        for (name, calls) in &self.clusters {
            coverage.since.insert(name.clone(), rfc3339(calls.since_ms));
            coverage.incomplete |= calls.incomplete;
            coverage.gaps.extend(calls.gaps.iter().map(|gap| format!("in {name}: {gap}")));
            if is_cluster_wide && !calls.is_cluster_wide {
                coverage.incomplete = true;
                coverage.gaps.push(format!(
                    "in {name}: the agent has another namespace, so it did not report all namespaces"
                ));
            }
        }
        coverage
    }
}

/// Notes that some of a cluster's expected calls were dropped at a limit.
pub fn mark_truncated(coverage: &mut CallCoverage, cluster: &ClusterName) {
    coverage.incomplete = true;
    coverage.gaps.push(format!("in {cluster}: too many connections are expected, so some are left out"));
}

fn merge(replicas: Vec<ClusterCalls>) -> ClusterCalls {
    let mut all = ClusterCalls::default();
    for replica in replicas {
        all.since_ms = all.since_ms.max(replica.since_ms);
        all.is_cluster_wide |= replica.is_cluster_wide;
        all.incomplete |= replica.incomplete;
        all.gaps.extend(replica.gaps);
        all.imports.extend(replica.imports);
        all.workloads.extend(replica.workloads);
        for (service, accounts) in replica.accounts {
            all.accounts.entry(service).or_default().extend(accounts);
        }
    }
    all.workloads.sort_by(|one, other| one.workload.cmp(&other.workload));
    all.workloads.dedup_by(|next, kept| {
        let is_same = next.workload == kept.workload;
        if is_same {
            kept.is_present |= next.is_present;
            kept.is_meshed |= next.is_meshed;
            kept.ports.append(&mut next.ports);
            kept.calls.append(&mut next.calls);
        }
        is_same
    });
    all
}
