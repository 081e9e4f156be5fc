//! Problems with whole clusters: withdrawn clusters, silent agents, clock skew and outdated views.

use super::calls::{Calls, Hit};
use super::context::Scene;
use super::formatting::{joined, list};
use super::servers::{common_offset, off};
use super::{Code, Problem, Seen, Severity, Subject};
use crate::compute::liveness::Liveness;
use crate::diagnostics::summary::{Reason, Side};
use crate::identity::ClusterId;
use crate::name::{ClusterName, ServiceKey};
use crate::state::{Cluster, LaneVerdict, Lease};
use crate::time::{Millis, spoken};
use crate::view::Standing;
use std::collections::BTreeSet;

/// How long a new cluster's agent may take to open its first session.
const FIRST_SESSION_MS: u64 = 60_000;
/// The time within which an agent must apply its view before it counts as outdated.
const BEHIND_MS: u64 = 10_000;

pub(super) fn find<'a>(scene: &Scene<'a>, calls: &mut Calls<'a>) -> Vec<Problem> {
    let mut problems: Vec<Problem> = most_silent(scene, calls).into_iter().collect();
    for cluster in scene.facts.state.clusters.values() {
        match (cluster.lease, scene.verdict(cluster.id)) {
            (Lease::Never, _) => problems.extend(waiting(scene, cluster)),
            (Lease::Lapsed { .. }, Some(verdict)) if verdict.standing == Standing::Withdrawn => {
                problems.push(gone(scene, calls, cluster, verdict));
            }
            (Lease::Lapsed { .. }, Some(verdict)) => problems.push(silent(scene, calls, cluster, verdict)),
            _ => {}
        }
    }
    let common = common_offset(scene).unwrap_or(0);
    for (cluster, seen) in scene.heard() {
        problems.extend(clock(cluster, seen.clock_ms.map(|ms| ms.saturating_sub(common))));
        problems.extend(behind(scene, cluster, seen));
    }
    problems
}

/// Takes the calls that fail because a cluster is unreachable. Returns their impact and the services that only this cluster
/// exports.
fn lost<'a>(scene: &Scene<'a>, calls: &mut Calls<'a>, cluster: &Cluster) -> (Hit<'a>, Vec<&'a ServiceKey>) {
    let only = scene.only_of(cluster.id);
    // The cluster's own outgoing calls broke too, which adds no information.
    calls.take_towards(&cluster.name, |told| told.failure.side == Side::Called);
    let mut hit = calls.take_towards(&cluster.name, |_| true);
    for service in &only {
        hit = hit.and(calls.take_of(service, |told| told.failure.reason == Reason::NowhereToGo));
    }
    (hit, only)
}

/// Describes whether other clusters can serve these clusters' services.
pub(super) fn remaining(
    scene: &Scene<'_>,
    clusters: impl IntoIterator<Item = ClusterId>,
    only: &[&ServiceKey],
) -> String {
    let state = scene.facts.state;
    let has_any = clusters.into_iter().any(|cluster| state.services_of(cluster).next().is_some());
    match only {
        [] if !has_any => "no callers in other clusters: it exports no service".to_owned(),
        [] => "calls go to other clusters that export the same services".to_owned(),
        _ => format!("no other cluster has {}", list(only)),
    }
}

fn most_silent<'a>(scene: &Scene<'a>, calls: &mut Calls<'a>) -> Option<Problem> {
    let since = scene.facts.suspected?;
    let state = scene.facts.state;
    let names =
        |ids: &BTreeSet<ClusterId>| list(ids.iter().filter_map(|id| Some(&state.clusters.get(id)?.name)));
    let (mut hit, mut only) = (Hit::default(), Vec::new());
    for cluster in scene.cut.iter().filter_map(|id| state.clusters.get(id)) {
        let (felt, services) = lost(scene, calls, cluster);
        hit = hit.and(felt);
        only.extend(services);
    }
    only.sort_unstable();
    only.dedup();
    let who = match scene.silent.len() {
        0 => "most clusters".to_owned(),
        silent => format!("{silent} of {} clusters ({})", state.clusters.len(), names(&scene.silent)),
    };
    let evidence = match scene.cut.len() {
        0 => "so the cause may be the servers or their network".to_owned(),
        _ => format!("and other clusters do not reach {} either", names(&scene.cut)),
    };
    let is_failing = state.clusters.values().any(|cluster| calls.are_failing(&cluster.name));
    let affects = match scene.cut.len() {
        0 if is_failing => "no cluster is withdrawn".to_owned(),
        0 => {
            "these clusters: they neither send nor receive updates; calls continue, and no cluster is withdrawn".to_owned()
        }
        _ => joined([hit.sentence(), remaining(scene, scene.cut.iter().copied(), &only)]),
    };
    Some(Problem {
        code: Code::MostClustersSilent,
        severity: if hit.is_empty() && only.is_empty() { Severity::Warning } else { Severity::Error },
        subject: Subject::Federation,
        since: Some(since),
        affects,
        message: format!("the servers lost contact with {who} at the same time, {evidence}"),
        next_step: "check the network of the servers. If the clusters really are gone, run `sealane cluster expire-leases`"
            .to_owned(),
    })
}

fn waiting(scene: &Scene<'_>, cluster: &Cluster) -> Option<Problem> {
    let name = &cluster.name;
    (scene.facts.now.since(cluster.joined) > FIRST_SESSION_MS).then(|| Problem {
        code: Code::AgentSilent,
        severity: Severity::Warning,
        subject: Subject::Cluster(name.clone()),
        since: Some(cluster.joined),
        affects: format!("{name}: it exports and imports nothing yet"),
        message: format!("{name} has joined, but its agent has never opened a session"),
        next_step: format!(
            "start the agent of {name}. If it runs, `not_ready` in its /status shows what it waits for"
        ),
    })
}

/// The witnesses that report this lane verdict.
fn witnesses(verdict: &Liveness, says: LaneVerdict) -> Vec<&ClusterName> {
    let all = verdict.witnesses.iter().filter(|w| matches!(w.says, Ok((said, _)) if said == says));
    all.map(|witness| &witness.cluster).collect()
}

fn gone<'a>(scene: &Scene<'a>, calls: &mut Calls<'a>, cluster: &Cluster, verdict: &Liveness) -> Problem {
    let (name, (hit, only)) = (&cluster.name, lost(scene, calls, cluster));
    let others = list(witnesses(verdict, LaneVerdict::Down));
    Problem {
        code: Code::ClusterGone,
        severity: Severity::Error,
        subject: Subject::Cluster(name.clone()),
        since: lapsed(cluster),
        affects: joined([hit.sentence(), remaining(scene, [cluster.id], &only)]),
        message: format!(
            "{name} is gone: neither the servers nor {others} can reach it, so other clusters no longer use it"
        ),
        next_step: format!(
            "start the machines, the network and the agent of {name}: the cluster then recovers \
             automatically. If it is permanently gone, run `sealane cluster remove {name}`{}",
            expired(scene, cluster)
        ),
    }
}

fn silent<'a>(scene: &Scene<'a>, calls: &mut Calls<'a>, cluster: &Cluster, verdict: &Liveness) -> Problem {
    let name = &cluster.name;
    let hit = calls.take_towards(name, |told| told.failure.reason == Reason::PlaceUnreachable);
    let [up, down] = [LaneVerdict::Up, LaneVerdict::Down].map(|says| witnesses(verdict, says));
    let (others, cut) = (list(&up), list(&down));
    let reached = match (up.len(), down.len()) {
        (0, 0) => "no other cluster reports whether it is reachable".to_owned(),
        (_, 0) => format!("its gateways answer {others}"),
        _ => format!("its gateways answer {others}, and not {cut}"),
    };
    let go_on = if calls.are_failing(name) || !down.is_empty() { "" } else { "calls continue, but " };
    let lasting = format!(
        "{go_on}its changes are not published, it receives no updates, and after 12 hours the certificates \
         of its proxies begin to expire"
    );
    Problem {
        code: Code::AgentSilent,
        severity: if hit.is_empty() { Severity::Warning } else { Severity::Error },
        subject: Subject::Cluster(name.clone()),
        since: lapsed(cluster),
        affects: joined([hit.sentence(), lasting]),
        message: format!("the servers receive no heartbeats from the agent of {name}; {reached}"),
        next_step: format!(
            "start the agent of {name}. If it runs, `session` in its /status shows why it does not reach \
             the servers{}",
            expired(scene, cluster)
        ),
    }
}

fn lapsed(cluster: &Cluster) -> Option<Millis> {
    match cluster.lease {
        Lease::Lapsed { since } => Some(since),
        Lease::Live { .. } | Lease::Never => None,
    }
}

/// Extra advice if the agent's certificate has expired in the meantime.
fn expired(scene: &Scene<'_>, cluster: &Cluster) -> String {
    let name = &cluster.name;
    let ended = scene.facts.now.since(cluster.certificate.not_after);
    if ended == 0 || scene.facts.state.admissions.contains_key(name) {
        return String::new();
    }
    format!(
        ". Its certificate expired {} ago: if the agent reports that it cannot renew it, run `sealane \
         token create --cluster {name}` and give it the token",
        spoken(ended / 1_000)
    )
}

fn clock(cluster: &Cluster, clock_ms: Option<i64>) -> Option<Problem> {
    let (name, off) = (&cluster.name, off(clock_ms)?);
    Some(Problem {
        code: Code::AgentClockWrong,
        severity: Severity::Warning,
        subject: Subject::Cluster(name.clone()),
        since: None,
        affects: format!("{name}: other clusters may refuse the certificates that its agent signs"),
        message: format!("the clock of the agent of {name} is {off} the clocks of the servers"),
        next_step: "set the clock of the agent's machine, and enable NTP: `timedatectl set-ntp true`"
            .to_owned(),
    })
}

fn behind(scene: &Scene<'_>, cluster: &Cluster, seen: &Seen) -> Option<Problem> {
    let (name, late) = (&cluster.name, seen.behind_ms.filter(|ms| *ms > BEHIND_MS)?);
    let applied = seen.applied.map_or_else(String::new, |revision| format!("; it has revision {revision}"));
    Some(Problem {
        code: Code::ViewOutdated,
        severity: Severity::Warning,
        subject: Subject::Cluster(name.clone()),
        since: Some(scene.ago(late)),
        affects: format!("{name}: it calls outdated endpoints"),
        message: format!("the agent of {name} is not applying the view from the servers{applied}"),
        next_step: format!("check `view` in the /status of the agent of {name}, and its log"),
    })
}
