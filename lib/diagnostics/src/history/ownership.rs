//! History entries for a service's owner and its required policy.

use super::{CommandChanges, Kind};
use crate::problem::AffectedObject;
use sealane_core::apply::events::StateEvents;
use sealane_core::command::{Action, AdminAction};
use sealane_core::compute::RoutingOwnerChange;
use sealane_core::name::ServiceKey;
use sealane_core::state::State;
use std::collections::BTreeSet;

/// Describes each service whose exports or ownership record changed, once.
pub(super) fn describe_services(
    described: &mut CommandChanges,
    (before, after): (&State, &State),
    action: &Action,
    events: &StateEvents,
) {
    let is_transfer = matches!(action, Action::Admin { action: AdminAction::TransferOwnership { .. }, .. });
    let exports = events.shards.iter().filter(|(_, event)| event.export).map(|((service, _), _)| service);
    for service in exports.chain(&events.ownership).collect::<BTreeSet<_>>() {
        let Some(owner) = after.service_config(service).owner else { continue };
        let owner_change = if is_transfer {
            transferred(before, after, service)
        } else {
            owner_changed(before, after, service)
        };
        let policy_change = required_policy_changed(before, after, service);
        for (kind, message) in
            [(Kind::RouteOwnerChanged, owner_change), (Kind::RequiredPolicyChanged, policy_change)]
        {
            if let Some(message) = message {
                described.push(
                    kind,
                    AffectedObject::Service(service.clone(), Some(owner.cluster.name.clone())),
                    message,
                );
            }
        }
    }
}

fn owner_changed(before: &State, after: &State, service: &ServiceKey) -> Option<String> {
    let change = RoutingOwnerChange::between(before, after, service)?;
    let effect = effect(change.objects_before, change.objects_after);
    Some(format!("{} is now the owner of {service}, instead of {}; {effect}", change.after, change.before))
}

/// An administrator's transfer is recorded even for a service without routes. A transfer to the present owner can end objects
/// that only equal copies kept in force.
fn transferred(before: &State, after: &State, service: &ServiceKey) -> Option<String> {
    let (old, new) = (before.service_config(service), after.service_config(service));
    let (from, to) = (&old.owner?.cluster.name, &new.owner?.cluster.name);
    let ended = old.objects().filter(|object| !new.includes(object)).count();
    let effect = effect(ended, new.objects().filter(|object| !old.includes(object)).count());
    (from != to || ended > 0)
        .then(|| format!("the ownership of {service} was transferred from {from} to {to}; {effect}"))
}

fn effect(ended: usize, begun: usize) -> String {
    match (ended, begun) {
        (0, 0) => "the same routes and policies stay in force".to_owned(),
        _ => format!("routes and policies in force: {ended} removed, {begun} added"),
    }
}

fn required_policy_changed(before: &State, after: &State, service: &ServiceKey) -> Option<String> {
    match [before, after].map(|state| state.service_config(service).required_policy()) {
        [None, Some(new)] => Some(format!("{service} now requires the AccessPolicy {new} of every exporter")),
        [Some(old), None] => Some(format!("{service} no longer requires the AccessPolicy {old}")),
        [Some(old), Some(new)] if old != new => {
            Some(format!("{service} now requires the AccessPolicy {new} of every exporter, instead of {old}"))
        }
        _ => None,
    }
}
