//! The part of a drain's preview that checks the moved calls against the AccessPolicies of the clusters that get them.

use super::{check, collect};
use crate::context::ServerContext;
use crate::rest::ApiErrorResponse;
use sealane_api::observed_calls::{CallFilter, RefusedCall};
use sealane_core::name::ClusterName;
use sealane_federation_observed::MovedCalls;
use sealane_trust::clock;
use std::collections::{BTreeMap, BTreeSet};

/// The most clusters whose policies one preview checks. Each gets a query of up to 1 MiB.
const MAX_CHECKED_CLUSTERS: usize = 32;
/// The most refusals in a response.
const MAX_REFUSALS: usize = 1_000;

/// The refusals, and warnings about what was not checked. `destinations` has the calls that each cluster gets.
pub(in crate::rest) async fn refused_after_move(
    serving: &ServerContext,
    destinations: BTreeMap<ClusterName, MovedCalls>,
) -> Result<(Vec<RefusedCall>, Vec<String>), ApiErrorResponse> {
    let (mut refusals, mut warnings) = (Vec::new(), Vec::new());
    if destinations.is_empty() {
        return Ok((refusals, warnings));
    }
    let targets = BTreeSet::from_iter(destinations.keys().take(MAX_CHECKED_CLUSTERS).cloned());
    if let skipped @ 1.. = destinations.len() - targets.len() {
        warnings.push(format!("the AccessPolicies of {skipped} more clusters were not checked"));
    }
    let checked = destinations.values().take(MAX_CHECKED_CLUSTERS);
    let namespaces = checked.flat_map(MovedCalls::namespaces).map(str::to_owned).collect();
    let nothing_assumed = targets.iter().map(|name| (name.clone(), Vec::new())).collect();
    let calls =
        collect(serving, CallFilter { namespaces, max_age_ms: None, only_exports: true }, targets).await?;
    let is_truncated = calls.answered.coverage(&BTreeMap::<String, String>::new()).incomplete;
    warnings.extend(
        is_truncated.then(|| "some observed callers were dropped at a limit, and not checked".to_owned()),
    );
    for (cluster, checked) in check(serving, calls, nothing_assumed).await? {
        match (checked, destinations.get(&cluster)) {
            (Ok(checked), Some(moved)) => {
                refusals.extend(moved.refusals(&checked, cluster.as_str(), clock::now()));
                let is_partial = checked.verdicts.incomplete;
                warnings
                    .extend(is_partial.then(|| format!("{cluster} may refuse more callers than are listed")));
            }
            (Ok(_), None) => {}
            (Err(why), _) => {
                warnings.push(format!("the AccessPolicies of {cluster} were not checked: {why}"))
            }
        }
    }
    refusals.sort();
    if let hidden @ 1.. = refusals.split_off(refusals.len().min(MAX_REFUSALS)).len() {
        warnings.push(format!("{hidden} more callers would be refused"));
    }
    Ok((refusals, warnings))
}
