//! Simulates AccessPolicies for the callers of the last minute.

use crate::context::ServerContext;
use crate::rest::ApiErrorResponse;
use crate::rest::callers::{checked_caller, join_access};
use crate::rest::routes::{ask_each, limited};
use crate::summaries::CollectedObservations;
use sealane_api::access::AccessReport;
use sealane_api::agent_routes::{AccessQuery, RouteQuery};
use sealane_api::routes::BackendTarget;
use sealane_core::diagnostics::requests::flows;
use sealane_core::name::ClusterName;
use sealane_core::state::State;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most pairs of a service and a caller that are checked in one cluster.
const MAX_CHECKED_PAIRS: usize = 1_000;

/// Checks the callers of each cluster's services, as if the cluster had these policies.
pub(super) async fn simulate(
    serving: &ServerContext,
    state: &State,
    policies: BTreeMap<ClusterName, Vec<Value>>,
) -> Result<AccessReport, ApiErrorResponse> {
    if policies.is_empty() {
        return Ok(AccessReport::default());
    }
    let (collected, mut asked) = (serving.summaries.collect().await, Vec::new());
    let mut notes = vec![
        "AccessPolicies were checked only for callers that sent HTTP or gRPC requests in the last minute"
            .to_owned(),
    ];
    for (cluster, assumed) in policies {
        let mut queries = present_callers(state, &collected, &cluster);
        let is_near = |query: &AccessQuery| {
            let namespace = query.target.service.split('/').next();
            assumed.iter().any(|policy| policy["metadata"]["namespace"].as_str() == namespace)
        };
        // The limit cuts off the policies' own namespaces last.
        queries.sort_by_cached_key(|query| !is_near(query));
        let skipped = queries.split_off(queries.len().min(MAX_CHECKED_PAIRS)).len();
        notes.extend((skipped > 0).then(|| format!("in {cluster}: {skipped} more callers were not checked")));
        asked.push((cluster, Arc::unwrap_or_clone(limited(RouteQuery::Access { queries, assumed })?)));
    }
    let answers = ask_each(serving, asked).await;
    if let Some((cluster, Err(error))) = answers.iter().find(|(_, answer)| answer.is_err()) {
        return Err(error.response(cluster));
    }
    let mut report = join_access(answers);
    report.notes.extend(notes);
    Ok(report)
}

/// One query for each service of `cluster` and each of its callers.
fn present_callers(
    state: &State,
    collected: &CollectedObservations,
    cluster: &ClusterName,
) -> Vec<AccessQuery> {
    let flows = flows(collected.requests(state));
    let arriving = flows.iter().filter(|flow| flow.to_cluster == Some(cluster) && flow.edge.is_encrypted);
    let pairs: BTreeSet<_> = arriving
        .filter_map(|flow| {
            Some((
                &flow.edge.backend,
                checked_caller(state.cluster_named(flow.from_cluster?)?, flow.from_workload)?,
            ))
        })
        .collect();
    let queries = pairs.into_iter().map(|(service, caller)| AccessQuery {
        target: BackendTarget { service: service.to_string(), port: None, local: false, path: None },
        method: None,
        callers: vec![caller],
    });
    queries.collect()
}
