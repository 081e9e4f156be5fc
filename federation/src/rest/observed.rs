//! Suggests and previews policies from the calls that agents have observed. This module asks the agents, and
//! `sealane_federation_observed` decides. The servers store no calls.

mod failover_check;
mod moved_calls;
mod preview;

pub(crate) use failover_check::failover_check_loop;
pub(super) use moved_calls::refused_after_move;
pub(super) use preview::preview;

use super::routes::{AgentError, ask_agents, ask_each, importers};
use super::{ApiErrorResponse, ApiJson, ReadContext, blocking};
use crate::context::ServerContext;
use axum::extract::{Path, Query};
use sealane_api as api;
use sealane_api::agent_routes::{RouteAnswer, RouteQuery};
use sealane_api::observed_calls::{CallCoverage, CallFilter, ClusterCalls, MessageBudget, Suggestion};
use sealane_core::name::{ClusterName, Namespace};
use sealane_core::state::Lease;
use sealane_core::time::parse_duration;
use sealane_federation_observed::{
    CheckedCalls, ExpectedCalls, FederationCalls, PolicyDrafts, expected_calls, mark_truncated,
};
use sealane_trust::clock;
use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The cluster of a suggestion.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SuggestionQuery {
    /// The cluster that will get the policies.
    #[param(required = true)]
    cluster: Option<String>,
}

/// Limits the observed connections to recent ones.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct WindowQuery {
    /// Use only the connections that were seen in this time, such as `7d`. Agents keep them for 30 days.
    since: Option<String>,
}

impl WindowQuery {
    pub(super) fn max_age_ms(&self) -> Result<Option<u64>, ApiErrorResponse> {
        let since = self.since.as_deref().map(parse_duration).transpose();
        Ok(since.map_err(|error| ApiErrorResponse::invalid(format!("since: {error}")))?.map(clock::millis))
    }
}

/// Suggests AccessPolicies and EgressPolicies that allow a namespace's observed connections, also after a failover.
#[utoipa::path(get, path = "/api/v1/suggestions/{namespace}", tag = "what_if",
    params(("namespace" = String, Path, description = "The namespace."), SuggestionQuery, WindowQuery, super::openapi::ConsistentParam),
    responses((status = 200, body = Suggestion), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn suggestions(
    reading: ReadContext,
    Path(namespace): Path<String>,
    Query(query): Query<SuggestionQuery>,
    Query(window): Query<WindowQuery>,
) -> Result<ApiJson<Suggestion>, ApiErrorResponse> {
    Namespace::parse(&namespace).map_err(|error| ApiErrorResponse::invalid(error.to_string()))?;
    let missing = || ApiErrorResponse::invalid("cluster: name the cluster that will get the policies");
    let cluster = super::cluster::find_cluster(&reading, &query.cluster.ok_or_else(missing)?)?.name.clone();
    let (serving, freshness) = (reading.serving.clone(), reading.freshness.clone());
    drop(reading);
    let filter = CallFilter {
        namespaces: [namespace.clone()].into(),
        max_age_ms: window.max_age_ms()?,
        only_exports: false,
    };
    let calls = collect(&serving, filter, [cluster.clone()].into()).await?;
    if calls.require(&cluster)?.is_cluster_wide {
        return Err(ApiErrorResponse::invalid(format!(
            "policies in {namespace} apply to the whole cluster: name the namespace of an application"
        )));
    }
    blocking(move || {
        let ExpectedCalls { workloads, is_truncated } = expected_calls(&calls.answered, cluster.as_str());
        let mut coverage = calls.coverage();
        if is_truncated {
            mark_truncated(&mut coverage, &cluster);
        }
        if workloads.is_empty() && !coverage.incomplete {
            return Err(ApiErrorResponse::not_found(format!(
                "cluster {cluster} has no workload in the namespace {namespace}"
            )));
        }
        let draft = PolicyDrafts::new(&namespace, &workloads);
        let yaml = draft.yaml(cluster.as_str(), &coverage);
        Ok(ApiJson(Suggestion { freshness, coverage, policies: draft.objects(), yaml }))
    })
    .await?
}

/// The result of asking all agents for their observed calls.
struct CollectedCalls {
    answered: FederationCalls,
    /// By cluster name.
    unanswered: BTreeMap<String, AgentError>,
}

impl CollectedCalls {
    /// The calls of a cluster without which a request fails.
    fn require(&self, cluster: &ClusterName) -> Result<&ClusterCalls, ApiErrorResponse> {
        let error =
            || self.unanswered.get(cluster.as_str()).unwrap_or(&AgentError::NoCluster).response(cluster);
        self.answered.clusters.get(cluster.as_str()).ok_or_else(error)
    }

    fn coverage(&self) -> CallCoverage {
        self.answered.coverage(&self.unanswered)
    }
}

/// Asks all replicas of all agents, in order to predict the calls of `targets`.
async fn collect(
    serving: &ServerContext,
    filter: CallFilter,
    targets: BTreeSet<ClusterName>,
) -> Result<CollectedCalls, ApiErrorResponse> {
    let (state, query) = (serving.state(), Arc::new(RouteQuery::ObservedCalls(filter)));
    let asked = state.clusters.values().filter(|it| it.lease != Lease::Never || targets.contains(&it.name));
    let queries = asked.map(|cluster| (cluster.id, query.clone())).collect();
    let answers = ask_agents(serving, queries).await?;
    blocking(move || {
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
                let others =
                    importers(&state, service, cluster.id).into_iter().map(|importer| &importer.name);
                (service.to_string(), others.chain([&cluster.name]).map(ToString::to_string).collect())
            });
            calls.importers.insert(cluster.name.to_string(), exports.collect());
        }
        CollectedCalls { answered: calls, unanswered }
    })
    .await
}

/// Asks each cluster what its policies and the assumed ones do to its expected calls.
async fn check(
    serving: &ServerContext,
    calls: CollectedCalls,
    assumed: BTreeMap<ClusterName, Vec<Value>>,
) -> Result<BTreeMap<ClusterName, Result<CheckedCalls, AgentError>>, ApiErrorResponse> {
    let (queries, expected): (Vec<_>, Vec<_>) = blocking(move || {
        let prepared = assumed.into_iter().map(|(cluster, assumed)| {
            let ExpectedCalls { mut workloads, is_truncated } =
                expected_calls(&calls.answered, cluster.as_str());
            let mut budget = MessageBudget::default();
            budget.truncate(&mut workloads);
            let query = RouteQuery::CheckCalls { workloads: workloads.clone(), assumed };
            ((cluster, query), (workloads, is_truncated || budget.is_exceeded()))
        });
        prepared.unzip()
    })
    .await?;
    // Both lists are sorted by cluster.
    let answers = ask_each(serving, queries).await.into_iter().zip(expected);
    let checked = answers.map(|((cluster, answer), (workloads, is_truncated))| {
        let checked = answer.and_then(|answer| {
            let RouteAnswer::CheckCalls(mut verdicts) = answer else { return Err(AgentError::OtherQuery) };
            verdicts.incomplete |= is_truncated;
            Ok(CheckedCalls { workloads, verdicts })
        });
        (cluster, checked)
    });
    Ok(checked.collect())
}
