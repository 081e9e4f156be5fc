//! Merges the calls that agents have observed, and reads their verdicts about them. `sealane_federation_observed` has the
//! predictions and the policies.

use crate::agent_answers::{AgentAnswer, AgentError, ReplicaAnswers, importers};
use sealane_api::Freshness;
use sealane_api::agent_routes::{RouteAnswer, RouteQuery};
use sealane_api::observed_calls::{CallCoverage, ClusterCalls, MessageBudget, RefusedCall, Suggestion};
use sealane_core::identity::ClusterId;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::State;
use sealane_core::time::Millis;
use sealane_federation_observed::{
    CheckedCalls, DeniedCallers, ExpectedCalls, FederationCalls, MovedCalls, PolicyDrafts, expected_calls,
    mark_truncated,
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The most clusters whose policies one preview checks. Each gets a query of up to 1 MiB.
pub const MAX_CHECKED_CLUSTERS: usize = 32;

/// The most refusals in a response.
const MAX_REFUSALS: usize = 1_000;

/// What the policies of each cluster do to its expected calls.
pub type CallVerdicts = BTreeMap<ClusterName, Result<CheckedCalls, AgentError>>;

/// The result of asking all agents for their observed calls.
#[derive(Debug)]
pub struct CollectedCalls {
    answered: FederationCalls,
    /// By cluster name.
    unanswered: BTreeMap<String, AgentError>,
}

/// Why no policies can be suggested.
#[derive(Debug)]
pub enum SuggestionError {
    /// The cluster's agent did not answer.
    Unanswered(AgentError),
    /// Policies in the namespace apply to the whole cluster.
    ClusterWide,
    /// The cluster has no workload in the namespace.
    NoWorkload,
}

impl CollectedCalls {
    /// Merges the answers of all agents, in order to predict the calls of `targets`.
    pub fn new(
        state: &State,
        answers: BTreeMap<ClusterId, ReplicaAnswers>,
        targets: &BTreeSet<ClusterName>,
    ) -> Self {
        let (mut calls, mut unanswered) = (FederationCalls::default(), BTreeMap::new());
        for (id, replicas) in answers {
            let Some(cluster) = state.clusters.get(&id) else { continue };
            let replicas = replicas.map_err(AgentError::Unanswered).and_then(|replicas| {
                let parts = replicas.into_iter().map(|answer| match answer {
                    RouteAnswer::ObservedCalls(calls) => Ok(calls),
                    _ => Err(AgentError::OtherQuery),
                });
                parts.collect()
            });
            match replicas {
                Ok(replicas) => calls.add(cluster.name.as_str(), cluster.trust_domain.clone(), replicas),
                Err(error) => unanswered.extend([(cluster.name.to_string(), error)]),
            }
        }
        let services = calls.served_services();
        for cluster in targets.iter().filter_map(|name| state.cluster_named(name)) {
            let exported = services.iter().filter(|service| state.shard(service, cluster.id).is_some());
            let exports = exported.map(|service| {
                let others = importers(state, service, cluster.id).into_iter().map(|importer| &importer.name);
                (service.to_string(), others.chain([&cluster.name]).map(ToString::to_string).collect())
            });
            calls.importers.insert(cluster.name.to_string(), exports.collect());
        }
        CollectedCalls { answered: calls, unanswered }
    }

    /// The calls of a cluster without which a request fails.
    pub fn require(&self, cluster: &ClusterName) -> Result<&ClusterCalls, AgentError> {
        let error = || self.unanswered.get(cluster.as_str()).cloned().unwrap_or(AgentError::NoCluster);
        self.answered.clusters.get(cluster.as_str()).ok_or_else(error)
    }

    /// What the calls cover of the federation.
    pub fn coverage(&self) -> CallCoverage {
        self.answered.coverage(&self.unanswered)
    }

    /// What the calls cover of the clusters that answered.
    pub fn answered_coverage(&self) -> CallCoverage {
        self.answered.coverage(&BTreeMap::<String, String>::new())
    }

    /// The policies that allow the expected calls of a namespace.
    pub fn suggestion(
        &self,
        cluster: &ClusterName,
        namespace: &str,
        freshness: Freshness,
    ) -> Result<Suggestion, SuggestionError> {
        if self.require(cluster).map_err(SuggestionError::Unanswered)?.is_cluster_wide {
            return Err(SuggestionError::ClusterWide);
        }
        let ExpectedCalls { workloads, is_truncated } = expected_calls(&self.answered, cluster.as_str());
        let mut coverage = self.coverage();
        if is_truncated {
            mark_truncated(&mut coverage, cluster);
        }
        if workloads.is_empty() && !coverage.incomplete {
            return Err(SuggestionError::NoWorkload);
        }
        let draft = PolicyDrafts::new(namespace, &workloads);
        let yaml = draft.yaml(cluster.as_str(), &coverage);
        Ok(Suggestion { freshness, coverage, policies: draft.objects(), yaml })
    }

    /// The queries that ask each cluster what its policies and the assumed ones do to its expected calls.
    pub fn check_queries(
        &self,
        assumed: BTreeMap<ClusterName, Vec<Value>>,
    ) -> (Vec<(ClusterName, RouteQuery)>, PendingChecks) {
        let prepared = assumed.into_iter().map(|(cluster, assumed)| {
            let mut expected = expected_calls(&self.answered, cluster.as_str());
            let mut budget = MessageBudget::default();
            budget.truncate(&mut expected.workloads);
            expected.is_truncated |= budget.is_exceeded();
            ((cluster, RouteQuery::CheckCalls { workloads: expected.workloads.clone(), assumed }), expected)
        });
        let (queries, expected) = prepared.unzip();
        (queries, PendingChecks(expected))
    }
}

/// The calls about which each cluster was asked, sorted by cluster.
#[derive(Debug)]
pub struct PendingChecks(Vec<ExpectedCalls>);

impl PendingChecks {
    /// Pairs the calls with the answers. `answers` has an entry for each query.
    pub fn checked(self, answers: BTreeMap<ClusterName, AgentAnswer>) -> CallVerdicts {
        let answers = answers.into_iter().zip(self.0);
        let checked = answers.map(|((cluster, answer), ExpectedCalls { workloads, is_truncated })| {
            let checked = answer.and_then(|answer| {
                let RouteAnswer::CheckCalls(mut verdicts) = answer else {
                    return Err(AgentError::OtherQuery);
                };
                verdicts.incomplete |= is_truncated;
                Ok(CheckedCalls { workloads, verdicts })
            });
            (cluster, checked)
        });
        checked.collect()
    }
}

/// What clusters would refuse if they enforced the assumed policies.
#[derive(Debug, Default)]
pub struct PolicyPreview {
    pub(crate) refusals: Vec<RefusedCall>,
    pub(crate) coverage: Option<CallCoverage>,
    pub(crate) warnings: Vec<String>,
}

impl PolicyPreview {
    /// Fails with the first cluster that did not answer.
    pub fn new(
        mut coverage: CallCoverage,
        checked: CallVerdicts,
        now: Millis,
    ) -> Result<Self, (ClusterName, AgentError)> {
        let (mut refusals, mut warnings) = (Vec::new(), Vec::new());
        for (cluster, checked) in checked {
            let checked = checked.map_err(|error| (cluster.clone(), error))?;
            refusals.extend(checked.refusals(cluster.as_str(), now));
            warnings.extend(checked.verdicts.notes.iter().map(|note| format!("in {cluster}: {note}")));
            if checked.verdicts.incomplete {
                mark_truncated(&mut coverage, &cluster);
            }
        }
        Ok(PolicyPreview { refusals, coverage: Some(coverage), warnings })
    }
}

/// The calls that a drain moves and that their destinations refuse, and warnings about what was not checked.
///
/// `checked` also has the verdicts of the drained cluster. If it did not answer, it is taken to admit all callers.
pub fn refusals_after_move(
    drained: &ClusterName,
    destinations: &BTreeMap<ClusterName, MovedCalls>,
    coverage: &CallCoverage,
    checked: CallVerdicts,
    now: Millis,
) -> (Vec<RefusedCall>, Vec<String>) {
    let (mut refusals, mut warnings) = (Vec::new(), Vec::new());
    if let skipped @ 1.. = destinations.len().saturating_sub(MAX_CHECKED_CLUSTERS) {
        warnings.push(format!("the AccessPolicies of {skipped} more clusters were not checked"));
    }
    warnings.extend(
        coverage
            .incomplete
            .then(|| "some observed callers were dropped at a limit, and not checked".to_owned()),
    );
    let already_denied = checked.get(drained).and_then(|own| own.as_ref().ok()).map(DeniedCallers::of);
    let already_denied = already_denied.unwrap_or_default();
    for (cluster, checked) in checked {
        match (checked, destinations.get(&cluster)) {
            (Ok(checked), Some(moved)) => {
                refusals.extend(moved.refusals(cluster.as_str(), &checked, &already_denied, now));
                let is_partial = checked.verdicts.incomplete;
                warnings
                    .extend(is_partial.then(|| format!("{cluster} may refuse more callers than are listed")));
            }
            (_, None) => {}
            (Err(why), Some(_)) => {
                warnings.push(format!("the AccessPolicies of {cluster} were not checked: {why}"))
            }
        }
    }
    refusals.sort();
    if let hidden @ 1.. = refusals.split_off(refusals.len().min(MAX_REFUSALS)).len() {
        warnings.push(format!("{hidden} more callers would be refused"));
    }
    (refusals, warnings)
}

/// The exporters of those services that have several.
pub fn shared_exporters<'a>(
    state: &State,
    services: impl Iterator<Item = &'a ServiceKey>,
) -> BTreeSet<ClusterName> {
    let shared = BTreeSet::from_iter(services).into_iter().filter(|it| state.shards_of(it).nth(1).is_some());
    let ids: BTreeSet<_> = shared.flat_map(|service| state.shards_of(service)).map(|(id, _)| id).collect();
    ids.iter().filter_map(|id| Some(state.clusters.get(id)?.name.clone())).collect()
}
