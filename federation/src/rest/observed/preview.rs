//! The part of `/what-if` that checks AccessPolicies and EgressPolicies against the expected calls.

use super::{check, collect};
use crate::context::ServerContext;
use crate::rest::ApiErrorResponse;
use crate::rest::routes::limited;
use sealane_api::agent_routes::RouteQuery;
use sealane_api::observed_calls::{CallCoverage, CallFilter, RefusedCall};
use sealane_core::name::ClusterName;
use sealane_federation_observed::mark_truncated;
use sealane_trust::clock;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(in crate::rest) struct PolicyPreview {
    pub(in crate::rest) refusals: Vec<RefusedCall>,
    pub(in crate::rest) coverage: Option<CallCoverage>,
    pub(in crate::rest) warnings: Vec<String>,
}

/// Lists what each cluster would refuse if it enforced these policies.
pub(in crate::rest) async fn preview(
    serving: &ServerContext,
    policies: BTreeMap<ClusterName, Vec<Value>>,
    max_age_ms: Option<u64>,
) -> Result<PolicyPreview, ApiErrorResponse> {
    let (mut preview, mut namespaces) = (PolicyPreview::default(), BTreeSet::new());
    if policies.is_empty() {
        return Ok(preview);
    }
    for assumed in policies.values() {
        limited(RouteQuery::CheckCalls { workloads: Vec::new(), assumed: assumed.clone() })?;
        namespaces.extend(
            assumed.iter().map(|it| it["metadata"]["namespace"].as_str().unwrap_or("default").to_owned()),
        );
    }
    let filter = CallFilter { namespaces, max_age_ms, only_exports: false };
    let calls = collect(serving, filter, policies.keys().cloned().collect()).await?;
    for cluster in policies.keys() {
        calls.require(cluster)?;
    }
    let coverage = preview.coverage.insert(calls.coverage());
    for (cluster, checked) in check(serving, calls, policies).await? {
        let checked = checked.map_err(|error| error.response(&cluster))?;
        preview.refusals.extend(checked.refusals(cluster.as_str(), clock::now()));
        preview.warnings.extend(checked.verdicts.notes.iter().map(|note| format!("in {cluster}: {note}")));
        if checked.verdicts.incomplete {
            mark_truncated(coverage, &cluster);
        }
    }
    Ok(preview)
}
