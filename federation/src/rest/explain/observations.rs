//! The part of an `/explain` response that comes from agents' reports: the view that the importing cluster actually holds,
//! and the failures that proxies saw. Agents may be silent or wrong.

use sealane_api::{CallSide, Cause, FailureReason, HeldView, SeenFailure};
use sealane_core::diagnostics::problem::{
    AffectedObject, ClusterObservation, Code, ONGOING_FAILURE_WINDOW_MS, PodCidrOverlap, Problem,
    ProblemSeverity,
};
use sealane_core::diagnostics::summary::{CallFailure, CallFailureReason, ConnectionSide};
use sealane_core::identity::ClusterId;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::{Cluster, Lease, State};
use sealane_core::time::{Millis, Revision};
use sealane_trust::clock::humanize_seconds;
use std::collections::BTreeMap;

/// Describes whether an importing cluster's view is up to date, judged by the revision that its agent last applied. The
/// service's exports last changed at revision `changed`, and the cluster's view has not changed since revision `settled`.
pub(super) fn held_view(
    importer: &Cluster,
    applied: Option<Revision>,
    (changed, settled): (Revision, Revision),
    now: Millis,
) -> HeldView {
    let name = &importer.name;
    let silent = match importer.lease {
        Lease::Never => Some("its agent has never connected".to_owned()),
        Lease::Live { .. } => None,
        Lease::Lapsed { since } => {
            Some(format!("its agent has been silent for {}", humanize_seconds(now.since(since) / 1000)))
        }
    };
    let Some(held) = applied else {
        let why = silent.unwrap_or_else(|| "its agent has not reported it yet".to_owned());
        let message = format!("the servers do not know which revision cluster {name} holds: {why}");
        return HeldView { revision: None, current: None, message };
    };
    let holds = format!("cluster {name} holds revision {held}");
    let (current, message) = match silent {
        // The agent's view may be current although its revision is older: an agent gets changes to its view at once, but
        // revisions that do not change its view only occasionally.
        None if held < changed => {
            (None, format!("{holds}, and has not yet confirmed all changes up to revision {changed}"))
        }
        None => (Some(true), format!("{holds}, which is up to date")),
        Some(why) if held < changed => {
            let late = format!("the service changed at revision {changed}, but {why}");
            (Some(false), format!("{holds}, and its proxies go by that: {late}"))
        }
        Some(why) if held < settled => (
            None,
            format!("{holds}, and its proxies go by that. It may be older than what is shown here: {why}"),
        ),
        Some(why) => (Some(true), format!("{holds}, which is up to date, though {why}")),
    };
    HeldView { revision: Some(held.to_string()), current, message }
}

/// Finds exporters in the importer's network whose pod CIDRs overlap with its own.
pub(super) fn pod_cidr_causes<'a>(
    state: &State,
    importer: &Cluster,
    exporters: impl Iterator<Item = &'a ClusterName>,
    seen: &BTreeMap<ClusterId, ClusterObservation>,
) -> Vec<Cause> {
    let cause = |name: &ClusterName| {
        let exporter = state.cluster_named(name)?;
        let PodCidrOverlap { message, next_step } = PodCidrOverlap::between(
            (importer, seen.get(&importer.id)?),
            (exporter, seen.get(&exporter.id)?),
        )?;
        Some(Cause {
            cluster: name.to_string(),
            code: Code::PodAddressesOverlap.to_string(),
            message,
            next_step,
        })
    };
    exporters.filter_map(cause).collect()
}

/// The pod problems that explain a service's ongoing failed calls. At least one reported failure must name the cluster at
/// the other end of the call, because a gateway's report may include calls from other importing clusters.
pub(super) fn pod_failure_causes(
    key: &ServiceKey,
    problems: &[Problem],
    failures: &[SeenFailure],
) -> Vec<Cause> {
    let fails = |cluster: &str, reason: FailureReason| {
        let there =
            failures.iter().filter(|seen| seen.last_ms <= ONGOING_FAILURE_WINDOW_MS).filter(
                |seen| match seen.side {
                    CallSide::Calling => seen.other.as_deref() == Some(cluster),
                    CallSide::Called => seen.cluster == cluster,
                },
            );
        there.clone().any(|seen| seen.other.is_some()) && there.clone().any(|seen| seen.reason == reason)
    };
    let cause = |problem: &Problem| {
        let Problem { code, severity, subject, .. } = problem;
        let AffectedObject::Service(service, Some(cluster)) = subject else { return None };
        let is_own_error = *severity == ProblemSeverity::Error && service == key;
        let reason = match code {
            Code::HighErrorRate | Code::ProxyAtLimit | Code::ProxyRestarting => {
                return is_own_error.then(|| cause_in(cluster, problem));
            }
            Code::SidecarUnreachable => FailureReason::UpstreamUnreachable,
            Code::ApplicationRefuses => FailureReason::ApplicationRefused,
            Code::ApplicationHangs => FailureReason::ApplicationHangs,
            _ => return None,
        };
        (is_own_error && fails(cluster.as_str(), reason)).then(|| cause_in(cluster, problem))
    };
    problems.iter().filter_map(cause).collect()
}

/// The errors of a service's requests that no pod reports, for each exporter at which the importer's requests fail.
pub(super) fn request_failure_causes(
    key: &ServiceKey,
    problems: &[Problem],
    exporters: &[&ClusterName],
    importer: Option<&ClusterObservation>,
) -> Vec<Cause> {
    let subject = AffectedObject::Service(key.clone(), None);
    let problem = problems.iter().find(|problem| {
        (problem.code, problem.severity, &problem.subject)
            == (Code::HighErrorRate, ProblemSeverity::Error, &subject)
    });
    let (Some(problem), Some((summary, _))) = (problem, importer.and_then(|seen| seen.summary.as_ref()))
    else {
        return Vec::new();
    };
    let fails_at = |exporter: &&&ClusterName| {
        summary.requests.edges.iter().any(|(edge, counts)| {
            (edge.side, &edge.backend) == (ConnectionSide::Calling, key)
                && counts.failures() > 0
                && edge.peer_cluster.as_ref().is_none_or(|peer| peer == **exporter)
        })
    };
    exporters.iter().filter(fails_at).map(|exporter| cause_in(exporter, problem)).collect()
}

/// The problems for the importer's ongoing failed calls that have no other cause.
pub(super) fn failed_call_causes(
    key: &ServiceKey,
    problems: &[Problem],
    exporters: &[&ClusterName],
    failures: &[SeenFailure],
) -> Vec<Cause> {
    let fails_at = |cluster: Option<&ClusterName>| {
        failures.iter().any(|seen| {
            (seen.side, seen.other.as_deref()) == (CallSide::Calling, cluster.map(ClusterName::as_str))
                && seen.last_ms <= ONGOING_FAILURE_WINDOW_MS
        })
    };
    let mut causes = Vec::new();
    for problem in problems.iter().filter(|problem| problem.code == Code::CallsFail) {
        let AffectedObject::Service(service, cluster) = &problem.subject else { continue };
        if service == key && fails_at(cluster.as_ref()) {
            let affected =
                exporters.iter().filter(|it| cluster.as_ref().is_none_or(|cluster| cluster == **it));
            causes.extend(affected.map(|exporter| cause_in(exporter, problem)));
        }
    }
    causes
}

/// The problems that make calls to these exporters fail: no endpoints, or gateways that do not work.
pub(super) fn unreachable_causes<'a>(
    key: &ServiceKey,
    problems: &[Problem],
    exporters: impl Iterator<Item = &'a ClusterName>,
) -> Vec<Cause> {
    let exporters: Vec<&ClusterName> = exporters.collect();
    let cause = |problem: &Problem| {
        let cluster = match (problem.code, &problem.subject) {
            (Code::NoEndpoints, AffectedObject::Service(service, _)) if service == key => exporters.first(),
            (
                Code::GatewayUnreachable | Code::AgentClockWrong | Code::ProxyAtLimit | Code::ProxyRestarting,
                AffectedObject::Cluster(cluster),
            ) if problem.code == Code::GatewayUnreachable || problem.severity == ProblemSeverity::Error => {
                exporters.iter().find(|it| **it == cluster)
            }
            _ => None,
        };
        Some(cause_in(cluster?, problem))
    };
    problems.iter().filter_map(cause).collect()
}

fn cause_in(cluster: &ClusterName, problem: &Problem) -> Cause {
    let Problem { code, message, next_step, .. } = problem.clone();
    Cause { cluster: cluster.to_string(), code: code.to_string(), message, next_step }
}

/// One cluster's recent failed calls to a service, as seen by its own proxies and by those of the called clusters.
pub(super) fn failures(
    state: &State,
    key: &ServiceKey,
    importer: &Cluster,
    seen: &BTreeMap<ClusterId, ClusterObservation>,
) -> Vec<SeenFailure> {
    let mut all = Vec::new();
    for (id, seen) in seen {
        let (Some(cluster), Some((summary, age))) = (state.clusters.get(id), &seen.summary) else { continue };
        let is_meant = |failure: &&CallFailure| {
            let is_side = match failure.side {
                ConnectionSide::Calling => cluster.id == importer.id,
                ConnectionSide::Called => {
                    failure.cluster.as_ref().is_none_or(|caller| *caller == importer.name)
                }
            };
            is_side && failure.service == *key
        };
        all.extend(
            summary.failures.iter().filter(is_meant).map(|failure| to_seen_failure(cluster, failure, *age)),
        );
    }
    // Sort failures reported by the calling side first, and the most recent first within each side.
    all.sort_by_key(|failure| (failure.side == CallSide::Called, failure.last_ms));
    all
}

fn to_seen_failure(cluster: &Cluster, failure: &CallFailure, age: u64) -> SeenFailure {
    SeenFailure {
        cluster: cluster.name.to_string(),
        side: match failure.side {
            ConnectionSide::Calling => CallSide::Calling,
            ConnectionSide::Called => CallSide::Called,
        },
        other: failure.cluster.as_ref().map(ToString::to_string),
        reason: reason(failure.reason),
        place: failure.address.clone(),
        message: failure.message.clone(),
        count: failure.count,
        last_ms: failure.last_ms.saturating_add(age),
        first_ms: failure.first_ms.saturating_add(age),
    }
}

fn reason(reason: CallFailureReason) -> FailureReason {
    match reason {
        CallFailureReason::ApplicationRefused => FailureReason::ApplicationRefused,
        CallFailureReason::ApplicationHangs => FailureReason::ApplicationHangs,
        CallFailureReason::NoHealthyUpstream => FailureReason::NoHealthyUpstream,
        CallFailureReason::UpstreamUnreachable => FailureReason::UpstreamUnreachable,
        CallFailureReason::PeerRefused => FailureReason::PeerRefused,
        CallFailureReason::NotAllowed => FailureReason::NotAllowed,
        CallFailureReason::Certificate => FailureReason::Certificate,
        CallFailureReason::Broken => FailureReason::Broken,
        CallFailureReason::OwnLimit => FailureReason::OwnLimit,
    }
}

#[cfg(test)]
mod tests;
