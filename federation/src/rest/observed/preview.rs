//! The part of `/what-if` that checks AccessPolicies and EgressPolicies against the expected calls.

use super::federation_calls::mark_truncated;
use super::names::{application, caller_name};
use super::{CheckedCalls, check, collect};
use crate::context::ServerContext;
use crate::rest::ApiErrorResponse;
use crate::rest::routes::limited;
use sealane_api::agent_routes::RouteQuery;
use sealane_api::observed_calls::{CallCoverage, CallFilter, Peer, RefusedCall};
use sealane_core::name::ClusterName;
use sealane_core::time::Millis;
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
        preview.refusals.extend(refusals(cluster.as_str(), &checked, clock::now()));
        preview.warnings.extend(checked.verdicts.notes.iter().map(|note| format!("in {cluster}: {note}")));
        if checked.verdicts.incomplete {
            mark_truncated(coverage, &cluster);
        }
    }
    Ok(preview)
}

/// One row for each caller and destination, with the strictest verdict.
fn refusals(cluster: &str, checked: &CheckedCalls, now: Millis) -> Vec<RefusedCall> {
    let rows = checked.refused().map(|(entry, call, verdict)| {
        let (namespace, account) = (&entry.workload.namespace, &entry.workload.name);
        let own = format!("{namespace}/{}", application(&entry.workload));
        let (caller, destination) = match &call.peer {
            Peer::Mtls { caller, service } => (caller_name(caller), service.clone().unwrap_or(own)),
            Peer::Plaintext(Some(pod)) => (format!("{cluster}/{pod} (plaintext)"), own),
            Peer::Plaintext(None) => ("no pod (plaintext)".to_owned(), own),
            Peer::Outside(to) => {
                let host = if to.host.contains(':') { format!("[{}]", to.host) } else { to.host.clone() };
                (format!("{cluster}/{namespace}/{account}"), host)
            }
        };
        RefusedCall {
            verdict: verdict.verdict,
            cluster: cluster.to_owned(),
            caller,
            destination: format!("{destination}:{}", call.port),
            failover: call.failover.clone(),
            reason: verdict.reason.clone(),
            last_seen_age_ms: now.since(Millis(call.last_ms)),
        }
    });
    let mut listed = BTreeSet::new();
    let sorted = BTreeSet::from_iter(rows).into_iter();
    sorted.filter(|row| listed.insert((row.caller.clone(), row.destination.clone()))).collect()
}
