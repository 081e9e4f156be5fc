//! Asks the agents about a drain: what it would do for `/what-if`, and what remains for `/clusters/{name}/drain`.
//! `sealane_federation_observed` merges their answers.

use super::cluster::find_cluster;
use super::observed::refused_after_move;
use super::routes::ask_agents;
use super::{ApiErrorResponse, ApiJson, ReadContext, blocking};
use crate::context::ServerContext;
use axum::extract::Path;
use sealane_api as api;
use sealane_api::agent_routes::{RouteAnswer, RouteQuery};
use sealane_api::drain_effects::{DrainPreview, DrainProgress, SupposedDrain};
use sealane_core::command::DRAINS_VERSION;
use sealane_core::diagnostics::summary::ClusterHealthSummary;
use sealane_core::state::{Cluster, State};
use sealane_federation_analysis::agent_answers::AgentError;
use sealane_federation_analysis::convert;
use sealane_federation_observed::{DrainAnswers, drain_importers};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Why an agent has not answered. Only agents that know drains report capabilities in their summary.
fn unanswered(why: String, summary: Option<&ClusterHealthSummary>) -> AgentError {
    match summary {
        Some(summary) if summary.capabilities.is_none() => AgentError::Outdated,
        _ => AgentError::Unanswered(why),
    }
}

/// Asks all replicas of the agents whose callers may use the drained cluster.
async fn ask<T>(
    serving: &ServerContext,
    (state, drained): (&State, &Cluster),
    query: RouteQuery,
    content: fn(RouteAnswer) -> Option<T>,
) -> Result<DrainAnswers<T>, ApiErrorResponse> {
    let query = Arc::new(query);
    let queries = Vec::from_iter(drain_importers(state, drained).map(|cluster| (cluster.id, query.clone())));
    let mut answers = DrainAnswers { answered: BTreeMap::new(), unanswered: BTreeMap::new() };
    let collected = serving.summaries.collect().await;
    let summaries: BTreeMap<_, _> = collected.recent_summaries(state).collect();
    for (id, replicas) in ask_agents(serving, queries).await? {
        let Some(name) = state.clusters.get(&id).map(|cluster| &cluster.name) else { continue };
        let why = match replicas.map(|all| all.into_iter().map(content).collect::<Option<Vec<T>>>()) {
            Ok(Some(replicas)) => {
                answers.answered.insert(name.to_string(), replicas);
                continue;
            }
            Ok(None) => AgentError::OtherQuery,
            Err(why) => unanswered(why, summaries.get(name).copied()),
        };
        answers.unanswered.insert(name.to_string(), why.to_string());
    }
    Ok(answers)
}

/// Simulates a drain. Also returns the warnings.
pub(super) async fn preview(
    serving: &ServerContext,
    state: &State,
    drained: &Cluster,
    drain: SupposedDrain,
) -> Result<(DrainPreview, Vec<String>), ApiErrorResponse> {
    let SupposedDrain { keep_percent, gateways } = drain;
    let query = RouteQuery::Drain { cluster: drained.name.to_string(), keep_percent, gateways };
    let content = |answer| if let RouteAnswer::Drain(effects) = answer { Some(effects) } else { None };
    let answers = ask(serving, (state, drained), query, content).await?;
    let (state, name) = (state.clone(), drained.name.clone());
    let (mut preview, destinations) =
        blocking(move || (answers.preview(&state, &name, keep_percent), answers.destinations())).await?;
    let (refusals, mut warnings) = refused_after_move(serving, &drained.name, destinations).await?;
    preview.refusals = refusals;
    if !serving.supports(DRAINS_VERSION) {
        warnings.push("no cluster can be drained before `sealane server raise-version`".to_owned());
    }
    Ok((preview, warnings))
}

/// Shows the requests and connections that still reach a drained cluster, from the proxies' last reports.
#[utoipa::path(get, path = "/api/v1/clusters/{name}/drain", tag = "cluster",
    params(("name" = String, Path, description = "The cluster's name"), super::openapi::ConsistentParam),
    responses((status = 200, body = DrainProgress), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn drain_progress(
    reading: ReadContext,
    Path(name): Path<String>,
) -> Result<ApiJson<DrainProgress>, ApiErrorResponse> {
    let cluster = find_cluster(&reading, &name)?;
    let (stored, drain) = (cluster.drain.clone().zip(convert::drain(&cluster)))
        .ok_or_else(|| ApiErrorResponse::not_found(format!("cluster {name} is not drained")))?;
    let (serving, state, freshness) =
        (reading.serving.clone(), reading.state.clone(), reading.freshness.clone());
    // Release the read permit, because an agent may be slow.
    drop(reading);
    let query = RouteQuery::DrainTraffic { cluster: name, keep_percent: stored.spec.keep_percent };
    let content = |answer| if let RouteAnswer::DrainTraffic(traffic) = answer { Some(traffic) } else { None };
    let answers = ask(&serving, (&state, &cluster), query, content).await?;
    let (remaining, done) = answers.remaining(&cluster.name, &stored, serving.writer.clock().now());
    let outdated_proxies = answers.outdated_proxies();
    Ok(ApiJson(DrainProgress {
        freshness,
        drain,
        done,
        remaining,
        outdated_proxies,
        unanswered: answers.unanswered,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::diagnostics::capabilities::CapabilityReport;

    #[test]
    fn an_old_agent_is_recognized_by_its_summary_and_not_by_its_error_text() {
        let old = ClusterHealthSummary::default();
        let current = ClusterHealthSummary { capabilities: Some(CapabilityReport::default()), ..old.clone() };
        assert!(matches!(unanswered("refused".to_owned(), Some(&old)), AgentError::Outdated));
        let why = "the agent does not support this query";
        for summary in [Some(&current), None] {
            assert_eq!(unanswered(why.to_owned(), summary).to_string(), why);
        }
    }
}
