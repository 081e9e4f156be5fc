//! The observed calls of all clusters. Each agent replica knows only those of its own proxies. Pure.

use crate::rest::ApiErrorResponse;
use crate::rest::routes::AgentError;
use sealane_api::observed_calls::{CallCoverage, ClusterCalls};
use sealane_core::name::{ClusterName, ServiceKey, TrustDomain};
use sealane_core::time::Millis;
use sealane_trust::clock::rfc3339;
use std::collections::{BTreeMap, BTreeSet};

/// All maps are by cluster name.
#[derive(Default)]
pub(super) struct FederationCalls {
    pub(super) clusters: BTreeMap<String, ClusterCalls>,
    pub(super) trust_domains: BTreeMap<String, TrustDomain>,
    /// For each export of a cluster, the clusters that may call it.
    pub(super) importers: BTreeMap<String, BTreeMap<String, BTreeSet<String>>>,
    unanswered: BTreeMap<String, AgentError>,
}

impl FederationCalls {
    pub(super) fn add(
        &mut self,
        cluster: &str,
        domain: TrustDomain,
        replicas: Result<Vec<ClusterCalls>, AgentError>,
    ) {
        self.trust_domains.insert(cluster.to_owned(), domain);
        match replicas {
            Ok(replicas) => self.clusters.extend([(cluster.to_owned(), merge(replicas))]),
            Err(error) => self.unanswered.extend([(cluster.to_owned(), error)]),
        }
    }

    /// The calls of a cluster without which a request fails.
    pub(super) fn require(&self, cluster: &ClusterName) -> Result<&ClusterCalls, ApiErrorResponse> {
        let error =
            || self.unanswered.get(cluster.as_str()).unwrap_or(&AgentError::NoCluster).response(cluster);
        self.clusters.get(cluster.as_str()).ok_or_else(error)
    }

    pub(super) fn served_services(&self) -> BTreeSet<ServiceKey> {
        let ports = self.clusters.values().flat_map(|calls| &calls.workloads).flat_map(|it| &it.ports);
        ports.filter_map(|port| port.service.parse().ok()).collect()
    }

    pub(super) fn coverage(&self) -> CallCoverage {
        let unanswered =
            self.unanswered.iter().map(|(name, why)| format!("in {name}: no connection is known: {why}"));
        let mut coverage = CallCoverage {
            since: BTreeMap::new(),
            incomplete: !self.unanswered.is_empty(),
            gaps: unanswered.collect(),
        };
        let is_cluster_wide = self.clusters.values().any(|calls| calls.is_cluster_wide);
        for (name, calls) in &self.clusters {
            coverage.since.insert(name.clone(), rfc3339(Millis(calls.since_ms / 1_000 * 1_000)));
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

pub(super) fn mark_truncated(coverage: &mut CallCoverage, cluster: &ClusterName) {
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
