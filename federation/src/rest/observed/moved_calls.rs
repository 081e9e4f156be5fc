//! The part of a drain's preview that checks the moved calls against the AccessPolicies of the clusters that get them.

use super::{check, collect};
use crate::context::ServerContext;
use crate::rest::ApiErrorResponse;
use sealane_api::observed_calls::{CallFilter, RefusedCall};
use sealane_core::name::ClusterName;
use sealane_federation_analysis::call_checks::{MAX_CHECKED_CLUSTERS, refusals_after_move};
use sealane_federation_observed::MovedCalls;
use sealane_trust::clock;
use std::collections::{BTreeMap, BTreeSet};

/// The refusals, and warnings about what was not checked. `destinations` has the calls that each cluster gets.
pub(in crate::rest) async fn refused_after_move(
    serving: &ServerContext,
    drained: &ClusterName,
    destinations: BTreeMap<ClusterName, MovedCalls>,
) -> Result<(Vec<RefusedCall>, Vec<String>), ApiErrorResponse> {
    if destinations.is_empty() {
        return Ok(Default::default());
    }
    let targets =
        BTreeSet::from_iter(destinations.keys().take(MAX_CHECKED_CLUSTERS).chain([drained]).cloned());
    let checked = destinations.values().take(MAX_CHECKED_CLUSTERS);
    let namespaces = checked.flat_map(MovedCalls::namespaces).map(str::to_owned).collect();
    let nothing_assumed = targets.iter().map(|name| (name.clone(), Vec::new())).collect();
    let calls =
        collect(serving, CallFilter { namespaces, max_age_ms: None, only_exports: true }, targets).await?;
    let coverage = calls.answered_coverage();
    let checked = check(serving, calls, nothing_assumed).await?;
    Ok(refusals_after_move(drained, &destinations, &coverage, checked, clock::now()))
}
