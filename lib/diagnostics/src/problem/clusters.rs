//! Problems with whole clusters: withdrawn clusters, silent agents and outdated views.

use super::calls::{FailureImpact, FailureIndex};
use super::context::DiagnosisContext;
use super::formatting::{join_nonempty, list};
use super::{AffectedObject, ClusterObservation, Code, Problem, ProblemSeverity};
use sealane_core::compute::liveness::Liveness;
use sealane_core::diagnostics::summary::{CallFailureReason, ConnectionSide};
use sealane_core::identity::ClusterId;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::{Cluster, LaneVerdict, Lease};
use sealane_core::time::{Millis, humanize_seconds};
use sealane_core::view::Standing;
use std::collections::BTreeSet;

/// How long a new cluster's agent may take to open its first session.
const FIRST_SESSION_GRACE_PERIOD_MS: u64 = 60_000;
/// The time within which an agent must apply its view before it counts as outdated.
const VIEW_LAG_GRACE_PERIOD_MS: u64 = 10_000;

pub(super) fn find<'a>(context: &DiagnosisContext<'a>, calls: &mut FailureIndex<'a>) -> Vec<Problem> {
    let mut problems: Vec<Problem> = most_silent(context, calls).into_iter().collect();
    // `servers-overloaded` explains a late first session and a late view. It does not explain an expired lease, because a
    // waiting agent keeps its lease.
    let report_delays = context.overload.waiting_agents == 0;
    for cluster in context.facts.state.clusters.values() {
        match (cluster.lease, context.verdict(cluster.id)) {
            (Lease::Never, _) if report_delays => problems.extend(never_connected(context, cluster)),
            (Lease::Lapsed { .. }, Some(verdict)) if verdict.standing == Standing::Withdrawn => {
                problems.push(gone(context, calls, cluster, verdict));
            }
            (Lease::Lapsed { .. }, Some(verdict)) => problems.push(silent(context, calls, cluster, verdict)),
            _ => {}
        }
    }
    if report_delays {
        for (cluster, observation) in context.observations() {
            problems.extend(view_outdated(context, cluster, observation));
        }
    }
    problems
}

/// Marks the calls that fail because a cluster is unreachable as explained. Returns their impact and the services that only
/// this cluster exports.
fn take_unreachable_failures<'a>(
    context: &DiagnosisContext<'a>,
    calls: &mut FailureIndex<'a>,
    cluster: &Cluster,
) -> (FailureImpact<'a>, Vec<&'a ServiceKey>) {
    let only = context.exclusive_services(cluster.id);
    // Calls from the unreachable cluster failed too. Attribute them to this problem, but leave them out of its failure
    // count: they add no information.
    calls.take_towards(&cluster.name, |report| report.failure.side == ConnectionSide::Called);
    let mut impact = calls.take_towards(&cluster.name, |_| true);
    for service in &only {
        impact =
            impact
                .merge(calls.take_of(service, |report| {
                    report.failure.reason == CallFailureReason::NoHealthyUpstream
                }));
    }
    (impact, only)
}

/// Describes whether calls can fail over from these clusters to other exporters. `only` lists the services that no other
/// cluster has.
pub(super) fn failover_text(
    context: &DiagnosisContext<'_>,
    clusters: impl IntoIterator<Item = ClusterId>,
    only: &[&ServiceKey],
) -> String {
    let state = context.facts.state;
    let has_any = clusters.into_iter().any(|cluster| state.services_of(cluster).next().is_some());
    match only {
        [] if !has_any => "no callers in other clusters: it exports no service".to_owned(),
        [] => "traffic goes to other clusters that export the same services".to_owned(),
        _ => format!("no other cluster has {}", list(only)),
    }
}

fn most_silent<'a>(context: &DiagnosisContext<'a>, calls: &mut FailureIndex<'a>) -> Option<Problem> {
    let since = context.facts.self_suspicion_since?;
    let state = context.facts.state;
    // The servers have not lost contact with agents that wait for them.
    let waiting = context.overload.waiting_agents;
    let unexplained = context.silent.len().saturating_sub(waiting);
    if waiting > 0 && unexplained <= state.clusters.len() / 2 && context.cut_off.is_empty() {
        return None;
    }
    let names =
        |ids: &BTreeSet<ClusterId>| list(ids.iter().filter_map(|id| Some(&state.clusters.get(id)?.name)));
    let (mut impact, mut only) = (FailureImpact::default(), Vec::new());
    for cluster in context.cut_off.iter().filter_map(|id| state.clusters.get(id)) {
        let (felt, services) = take_unreachable_failures(context, calls, cluster);
        impact = impact.merge(felt);
        only.extend(services);
    }
    only.sort_unstable();
    only.dedup();
    let who = match context.silent.len() {
        0 => "most clusters".to_owned(),
        silent => format!("{silent} of {} clusters ({})", state.clusters.len(), names(&context.silent)),
    };
    let evidence = match context.cut_off.len() {
        0 => "so the cause may be overloaded servers or their network".to_owned(),
        _ => format!("and other clusters do not reach {} either", names(&context.cut_off)),
    };
    let is_failing = state.clusters.values().any(|cluster| calls.are_failing(&cluster.name));
    let affects = match context.cut_off.len() {
        0 if is_failing => "no cluster is withdrawn".to_owned(),
        0 => {
            "these clusters: they neither send nor receive updates; no failed connection was reported, and no cluster is withdrawn".to_owned()
        }
        _ => join_nonempty([impact.describe(), failover_text(context, context.cut_off.iter().copied(), &only)]),
    };
    Some(Problem {
        code: Code::MostClustersSilent,
        severity: if impact.is_empty() && only.is_empty() { ProblemSeverity::Warning } else { ProblemSeverity::Error },
        subject: AffectedObject::Federation,
        since: Some(since),
        affected_services: impact.services(),
        affects,
        message: format!("the servers lost contact with {who} at the same time, {evidence}"),
        next_step: "check that the servers have enough CPU, and check their network. If the clusters really are gone, \
                    run `sealane cluster expire-leases`"
            .to_owned(),
    })
}

fn never_connected(context: &DiagnosisContext<'_>, cluster: &Cluster) -> Option<Problem> {
    let name = &cluster.name;
    (context.facts.now.since(cluster.joined) > FIRST_SESSION_GRACE_PERIOD_MS).then(|| Problem {
        code: Code::AgentSilent,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Cluster(name.clone()),
        since: Some(cluster.joined),
        affected_services: Default::default(),
        affects: format!("{name}: it exports and imports nothing yet"),
        message: format!("{name} has joined, but its agent has never opened a session"),
        next_step: format!(
            "start the agent of {name}. If it runs, `not_ready` in its /status shows what it waits for"
        ),
    })
}

/// The importing clusters whose health checks report the cluster with the verdict `reported` (up or down).
fn witnesses(verdict: &Liveness, reported: LaneVerdict) -> Vec<&ClusterName> {
    let all = verdict.witnesses.iter().filter(|w| matches!(w.report, Ok((state, _)) if state == reported));
    all.map(|witness| &witness.cluster).collect()
}

fn gone<'a>(
    context: &DiagnosisContext<'a>,
    calls: &mut FailureIndex<'a>,
    cluster: &Cluster,
    verdict: &Liveness,
) -> Problem {
    let (name, (impact, only)) = (&cluster.name, take_unreachable_failures(context, calls, cluster));
    let others = list(witnesses(verdict, LaneVerdict::Down));
    Problem {
        code: Code::ClusterGone,
        severity: ProblemSeverity::Error,
        subject: AffectedObject::Cluster(name.clone()),
        since: lease_expired_at(cluster),
        affected_services: impact.services(),
        affects: join_nonempty([impact.describe(), failover_text(context, [cluster.id], &only)]),
        message: format!(
            "{name} is gone: neither the servers nor {others} can reach it, so other clusters no longer use it"
        ),
        next_step: format!(
            "start the machines, the network and the agent of {name}: the cluster then recovers \
             automatically. If it is permanently gone, run `sealane cluster remove {name}`{}",
            expired_certificate_advice(context, cluster)
        ),
    }
}

fn silent<'a>(
    context: &DiagnosisContext<'a>,
    calls: &mut FailureIndex<'a>,
    cluster: &Cluster,
    verdict: &Liveness,
) -> Problem {
    let name = &cluster.name;
    let impact =
        calls.take_towards(name, |report| report.failure.reason == CallFailureReason::UpstreamUnreachable);
    let [up, down] = [LaneVerdict::Up, LaneVerdict::Down].map(|reported| witnesses(verdict, reported));
    let (others, cut) = (list(&up), list(&down));
    let reached = match (up.len(), down.len()) {
        (0, 0) => "no other cluster reports whether it is reachable".to_owned(),
        (_, 0) => format!("its gateways answer {others}"),
        _ => format!("its gateways answer {others}, and not {cut}"),
    };
    let go_on = if calls.are_failing(name) || !down.is_empty() {
        ""
    } else {
        "no failed connection was reported, but "
    };
    let lasting = format!(
        "{go_on}its changes are not published, it receives no updates, and after 12 hours the certificates \
         of its proxies begin to expire"
    );
    Problem {
        code: Code::AgentSilent,
        severity: if impact.is_empty() { ProblemSeverity::Warning } else { ProblemSeverity::Error },
        subject: AffectedObject::Cluster(name.clone()),
        since: lease_expired_at(cluster),
        affected_services: impact.services(),
        affects: join_nonempty([impact.describe(), lasting]),
        message: format!("the servers receive no heartbeats from the agent of {name}; {reached}"),
        next_step: format!(
            "start the agent of {name}. If it runs, `session` in its /status shows why it does not reach \
             the servers{}",
            expired_certificate_advice(context, cluster)
        ),
    }
}

fn lease_expired_at(cluster: &Cluster) -> Option<Millis> {
    match cluster.lease {
        Lease::Lapsed { since } => Some(since),
        Lease::Live { .. } | Lease::Never => None,
    }
}

/// Extra advice for a disconnected agent whose certificate has expired.
fn expired_certificate_advice(context: &DiagnosisContext<'_>, cluster: &Cluster) -> String {
    let name = &cluster.name;
    let ended = context.facts.now.since(cluster.certificate.not_after);
    if ended == 0 || context.facts.state.admissions.contains_key(name) {
        return String::new();
    }
    format!(
        ". Its certificate expired {} ago: if the agent reports that it cannot renew it, run `sealane \
         token create --cluster {name}` and give it the token",
        humanize_seconds(ended / 1_000)
    )
}

fn view_outdated(
    context: &DiagnosisContext<'_>,
    cluster: &Cluster,
    observation: &ClusterObservation,
) -> Option<Problem> {
    let (name, late) = (&cluster.name, observation.behind_ms.filter(|ms| *ms > VIEW_LAG_GRACE_PERIOD_MS)?);
    let applied =
        observation.applied.map_or_else(String::new, |revision| format!("; it has revision {revision}"));
    Some(Problem {
        code: Code::ViewOutdated,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Cluster(name.clone()),
        since: Some(context.ago(late)),
        affected_services: Default::default(),
        affects: format!("{name}: it calls outdated endpoints"),
        message: format!("the agent of {name} is not applying the view from the servers{applied}"),
        next_step: format!("check `view` in the /status of the agent of {name}, and its log"),
    })
}
