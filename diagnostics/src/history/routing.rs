//! History entries for the routes and TrafficPolicies that travel with exports.

use super::{CommandChanges, Kind};
use crate::problem::AffectedObject;
use sealane_core::compute::{RoutingOwnerChange, routing_owner};
use sealane_core::identity::ClusterId;
use sealane_core::model::routing::FederatedObject;
use sealane_core::name::ServiceKey;
use sealane_core::state::State;
use std::collections::BTreeMap;

/// The most objects of one export that get an entry in one command. One more entry counts the rest.
const MAX_ENTRIES_PER_EXPORT: usize = 20;

type ObjectsByName<'a> = BTreeMap<(&'a str, &'a str), &'a FederatedObject>;

fn objects<'a>(state: &'a State, service: &ServiceKey, cluster: ClusterId) -> ObjectsByName<'a> {
    let objects = state.shard(service, cluster).map(|shard| shard.export.routing()).unwrap_or_default();
    objects.iter().map(|object| ((object.kind.as_str(), object.name.as_str()), object)).collect()
}

/// Describes how the objects of one changed export differ.
pub(super) fn describe_objects(
    described: &mut CommandChanges,
    (before, after): (&State, &State),
    service: &ServiceKey,
    id: ClusterId,
) {
    let Some(cluster) = after.clusters.get(&id).map(|cluster| &cluster.name) else { return };
    let (old, new) = (objects(before, service, id), objects(after, service, id));
    let other_owner = routing_owner(after, service).filter(|owner| owner.cluster.id != id);
    let note = other_owner.map_or_else(String::new, |owner| {
        format!("; it has no effect, because {} has the oldest export", owner.cluster.name)
    });
    let name = |object: &FederatedObject| format!("{} {}/{}", object.kind, service.namespace, object.name);
    let written = new.iter().filter_map(|(key, now)| {
        let (name, summary) = (name(now), &now.summary);
        let (kind, verb, previous) = match old.get(key) {
            None => (Kind::RouteAdded, "added", String::new()),
            Some(then) if then.spec == now.spec => return None,
            Some(then) if then.summary == *summary => (Kind::RouteChanged, "changed", String::new()),
            Some(then) => (Kind::RouteChanged, "changed", format!(" (before: {})", then.summary)),
        };
        Some((kind, format!("{cluster} {verb} {name} for {service}: {summary}{previous}{note}")))
    });
    let removed = old.iter().filter(|(key, _)| !new.contains_key(*key));
    let removed = removed
        .map(|(_, then)| (Kind::RouteRemoved, format!("{cluster} removed {} for {service}", name(then))));
    let subject = || AffectedObject::Service(service.clone(), Some(cluster.clone()));
    let mut entries = written.chain(removed);
    for (kind, message) in entries.by_ref().take(MAX_ENTRIES_PER_EXPORT) {
        described.push(kind, subject(), message);
    }
    let more = entries.count();
    if more > 0 {
        let message = format!("{cluster} changed {more} more routes or policies for {service}");
        described.push(Kind::RouteChanged, subject(), message);
    }
}

/// Describes a move of the right to send a service's routes.
pub(super) fn describe_owner(
    described: &mut CommandChanges,
    (before, after): (&State, &State),
    service: &ServiceKey,
) {
    if let Some(RoutingOwnerChange { before, after, .. }) =
        RoutingOwnerChange::between(before, after, service)
    {
        let message = format!(
            "{after} now has the oldest export of {service}, so its routes and policies replace those of {before}"
        );
        described.push(
            Kind::RouteOwnerChanged,
            AffectedObject::Service(service.clone(), Some(after)),
            message,
        );
    }
}
