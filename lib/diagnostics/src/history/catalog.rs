//! History entries for exports and their endpoints.

use super::{CommandChanges, HistoryChange, Kind, count, truncated_list};
use crate::problem::AffectedObject;
use sealane_core::apply::events::ShardEvent;
use sealane_core::identity::ClusterId;
use sealane_core::model::service::{Export, ExportSpec};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::{EndpointSet, Shard, State};

/// A change to the endpoints of a service in one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointChange {
    /// The service whose endpoints changed.
    pub service: ServiceKey,
    /// The cluster that exports the service.
    pub cluster: ClusterName,
    /// The number of added endpoints.
    pub added: u32,
    /// The number of removed endpoints.
    pub removed: u32,
    /// The number of endpoint updates, such as readiness changes.
    pub changed: u32,
    /// The number of ready endpoints after the change.
    pub ready: u32,
    /// The total number of endpoints after the change.
    pub all: u32,
    /// Whether the cluster lost its last ready endpoint of the service, or got its first.
    pub availability_changed: bool,
}

impl EndpointChange {
    /// Merges a later change of the same service and cluster into this one.
    pub fn add(&mut self, later: &EndpointChange) {
        self.added = self.added.saturating_add(later.added);
        self.removed = self.removed.saturating_add(later.removed);
        self.changed = self.changed.saturating_add(later.changed);
        (self.ready, self.all) = (later.ready, later.all);
        self.availability_changed |= later.availability_changed;
    }

    /// Converts these endpoint change counts into a history entry.
    #[must_use]
    pub fn to_change(&self) -> HistoryChange {
        let Self { service, cluster, added, removed, changed, ready, all, .. } = self;
        let counts = [(added, "added"), (removed, "removed"), (changed, "changed")];
        let counts = counts.into_iter().filter(|(n, _)| **n > 0).map(|(n, what)| format!("{n} {what}"));
        let counts = counts.collect::<Vec<_>>().join(", ");
        HistoryChange {
            kind: Kind::EndpointsChanged,
            object: None,
            subject: AffectedObject::Service(service.clone(), Some(cluster.clone())),
            message: format!("endpoints of {service} in {cluster}: {counts}; {ready} of {all} are ready"),
        }
    }
}

pub(super) fn describe_shard(
    described: &mut CommandChanges,
    (before, after): (&State, &State),
    service: &ServiceKey,
    id: ClusterId,
    event: ShardEvent,
) {
    // A removed cluster's exports get no history entries: the cluster's removal covers them.
    let Some(cluster) = after.clusters.get(&id).map(|cluster| &cluster.name) else { return };
    let subject = || AffectedObject::Service(service.clone(), Some(cluster.clone()));
    match (before.shard(service, id), after.shard(service, id)) {
        (None, Some(now)) => {
            let what = format!("{cluster} exports {service}{}", export_summary(&now.export));
            described.push(Kind::ExportAdded, subject(), what);
            described.endpoints.extend(endpoints(service, cluster, &EndpointSet::default(), now));
        }
        (Some(_), None) => {
            described.push(Kind::ExportRemoved, subject(), format!("{cluster} no longer exports {service}"));
        }
        (Some(then), Some(now)) => {
            let mut differences =
                if event.export { differences(&then.export, &now.export) } else { Vec::new() };
            if event.export {
                differences.extend(policy_difference((before, after), service, id));
            }
            if !differences.is_empty() {
                let what = format!("{cluster} changed its export of {service}: {}", differences.join("; "));
                described.push(Kind::ExportChanged, subject(), what);
            }
            described.endpoints.extend(endpoints(service, cluster, &then.endpoints, now));
        }
        (None, None) => {}
    }
}

fn endpoints(
    service: &ServiceKey,
    cluster: &ClusterName,
    then: &EndpointSet,
    now: &Shard,
) -> Option<EndpointChange> {
    let (mut added, mut changed) = (0, 0);
    for endpoint in now.endpoints.iter() {
        match then.get(&endpoint.id) {
            None => added += 1,
            Some(before) => changed += u32::from(before != endpoint),
        }
    }
    let removed = count(then.len()) + added - count(now.endpoints.len());
    (added + removed + changed > 0).then(|| EndpointChange {
        service: service.clone(),
        cluster: cluster.clone(),
        added,
        removed,
        changed,
        ready: count(now.endpoints.ready().count()),
        all: count(now.endpoints.len()),
        availability_changed: then.has_ready() != now.endpoints.has_ready(),
    })
}

/// Summarizes a new export.
fn export_summary(export: &Export) -> String {
    let ports = match &export.spec {
        Ok(spec) => format!(", ports {}", truncated_list(&spec.ports)),
        Err(why) => format!(", which is not valid ({})", why.reason()),
    };
    let importers =
        if export.importers.is_some() { format!("; {}", importers(export)) } else { String::new() };
    ports + &importers
}

fn importers(export: &Export) -> String {
    match &export.importers {
        None => "every cluster may import it".to_owned(),
        Some(names) if names.is_empty() => "no other cluster may import it".to_owned(),
        Some(names) => format!("only {} may import it", truncated_list(names)),
    }
}

/// Says that an export began or ceased to lack a required AccessPolicy.
fn policy_difference(
    (before, after): (&State, &State),
    service: &ServiceKey,
    id: ClusterId,
) -> Option<String> {
    let missing = |state: &State| {
        let protection = &state.exporter(service, id)?.spec.protection;
        Some(protection.missing_policy(state.service_config(service).required_policy()).map(str::to_owned))
    };
    match (missing(before).flatten(), missing(after)?) {
        (None, Some(policy)) => {
            Some(format!("it lacks the required AccessPolicy {policy}, and gets no calls"))
        }
        (Some(policy), None) => {
            Some(format!("it gets calls again, which the missing AccessPolicy {policy} prevented"))
        }
        _ => None,
    }
}

/// Describes how an export changed.
fn differences(then: &Export, now: &Export) -> Vec<String> {
    let mut all = match (&then.spec, &now.spec) {
        (Ok(then), Ok(now)) => specs(then, now),
        (Err(_), Ok(now)) => vec![format!("it is now valid, with the ports {}", truncated_list(&now.ports))],
        (then, Err(why)) if then.as_ref().err() != Some(why) => {
            vec![format!("it is not valid ({})", why.reason())]
        }
        (_, Err(_)) => Vec::new(),
    };
    if then.importers != now.importers {
        all.push(importers(now));
    }
    all
}

fn specs(then: &ExportSpec, now: &ExportSpec) -> Vec<String> {
    let mut all = Vec::new();
    if then.ports != now.ports {
        all.push(format!("its ports are {} now", truncated_list(&now.ports)));
    }
    if then.service_type != now.service_type {
        all.push(format!("its type is now {}", now.service_type.as_str()));
    }
    let affinity = |spec: &ExportSpec| (spec.session_affinity, spec.session_affinity_timeout_s);
    // A Service without explicit IP families takes those of its endpoints. Families that appear or vanish with the endpoints
    // are covered by the `EndpointsChanged` history entry.
    let has_families = !then.ip_families.is_empty() && !now.ip_families.is_empty();
    let others = [
        (affinity(then) != affinity(now), "its session affinity"),
        (then.internal_traffic_policy != now.internal_traffic_policy, "its internalTrafficPolicy"),
        (then.traffic_distribution != now.traffic_distribution, "its trafficDistribution"),
        (has_families && then.ip_families != now.ip_families, "its IP families"),
        (then.labels != now.labels, "its exported labels"),
        (then.annotations != now.annotations, "its exported annotations"),
    ];
    let others = others.into_iter().filter(|(differ, _)| *differ).map(|(_, what)| format!("{what} changed"));
    all.extend(others);
    all
}
