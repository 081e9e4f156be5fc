//! History entries for routes and policies.
//!
//! Agents report every change. The entries that commands yield here cover federation-wide objects of older agents, and objects that
//! start or stop being federation-wide with their export.

use super::{CommandChanges, HistoryChange, Kind, truncated_list};
use crate::problem::AffectedObject;
use sealane_core::identity::ClusterId;
use sealane_core::model::routing::FederatedObject;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::State;
use sealane_route::kind::ObjectKind;
use sealane_route::redact::describe_difference;
use serde_json::Value;
use std::collections::BTreeMap;

/// The most objects of one export that get an entry in one command. One more entry counts the rest.
const MAX_ENTRIES_PER_EXPORT: usize = 20;

/// What happened to a route or a policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectAction {
    /// It was created.
    Added,
    /// Its fields changed.
    Changed,
    /// It was deleted.
    Removed,
}

/// The parts of an entry about a route or a policy.
#[derive(Debug, Clone, Copy)]
pub struct ObjectChangeText<'a> {
    /// The object's cluster.
    pub cluster: &'a ClusterName,
    /// What happened to the object.
    pub action: ObjectAction,
    /// The object's kind, such as `HTTPRoute`.
    pub kind: &'a str,
    /// The object's `namespace/name`.
    pub name: &'a str,
    /// The services that the object applies to.
    pub services: &'a [ServiceKey],
    /// The redacted difference.
    pub details: &'a str,
    /// Whether the object is federation-wide.
    pub is_federated: bool,
}

impl ObjectChangeText<'_> {
    /// Builds the entry for an agent's report. `state` names the service's owner, but may not have this version of the object yet.
    #[must_use]
    pub fn to_change(&self, state: &State) -> HistoryChange {
        self.describe(state, None)
    }

    /// `is_in_force` is `None` if it is unknown whether this version of the object is in force.
    fn describe(&self, state: &State, is_in_force: Option<bool>) -> HistoryChange {
        let ObjectChangeText { cluster, action, kind, name, services, details, is_federated } = *self;
        let (verb, of_route, of_access_policy, of_egress_policy) = match action {
            ObjectAction::Added => {
                ("added", Kind::RouteAdded, Kind::AccessPolicyAdded, Kind::EgressPolicyAdded)
            }
            ObjectAction::Changed => {
                ("changed", Kind::RouteChanged, Kind::AccessPolicyChanged, Kind::EgressPolicyChanged)
            }
            ObjectAction::Removed => {
                ("removed", Kind::RouteRemoved, Kind::AccessPolicyRemoved, Kind::EgressPolicyRemoved)
            }
        };
        let object = format!("{kind} {name}");
        let mut message = format!("{cluster} {verb} {object}");
        if !services.is_empty() {
            message.extend([" for ", &truncated_list(services)]);
        }
        if !details.is_empty() {
            message.extend([": ", details]);
        }
        if let [service] = services
            && is_federated
            && action != ObjectAction::Removed
            && state.cluster_named(cluster).is_some_and(|own| state.shard(service, own.id).is_some())
            && let Some(owner) =
                state.service_config(service).owner.filter(|owner| owner.cluster.name != *cluster)
        {
            let owner = &owner.cluster.name;
            message.push_str(&match is_in_force {
                Some(true) => format!("; it is an equal copy, and {owner} is the owner"),
                Some(false) => format!("; it has no effect, because {owner} is the owner"),
                None => format!("; {owner} is the owner, so it counts only if it is an equal copy"),
            });
        }
        let subject = match services {
            [service] => AffectedObject::Service(service.clone(), Some(cluster.clone())),
            _ => AffectedObject::Cluster(cluster.clone()),
        };
        let kind = match kind {
            "EgressPolicy" => of_egress_policy,
            _ if ObjectKind::parse(kind).is_some() => of_route,
            _ => of_access_policy,
        };
        HistoryChange { kind, subject, message, object: Some(object) }
    }
}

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
    let keys = new.keys().chain(old.keys().filter(|key| !new.contains_key(*key)));
    let mut entries = keys.filter(|key| old.get(*key).map(|o| &o.spec) != new.get(*key).map(|o| &o.spec));
    for key @ (kind, name) in entries.by_ref().take(MAX_ENTRIES_PER_EXPORT) {
        let spec =
            |object: &&FederatedObject| serde_json::from_str::<Value>(&object.spec).unwrap_or_default();
        let is_in_force = new.get(key).map(|object| after.service_config(service).includes(object));
        let (old, new) = (old.get(key).map(spec), new.get(key).map(spec));
        let text = ObjectChangeText {
            cluster,
            action: match (&old, &new) {
                (None, _) => ObjectAction::Added,
                (_, None) => ObjectAction::Removed,
                _ => ObjectAction::Changed,
            },
            kind,
            name: &format!("{}/{name}", service.namespace),
            services: std::slice::from_ref(service),
            details: &describe_difference(old.as_ref(), new.as_ref()),
            is_federated: true,
        };
        described.changes.push(text.describe(after, is_in_force));
    }
    let more = entries.count();
    if more > 0 {
        let message = format!("{cluster} changed {more} more routes or policies for {service}");
        described.push(
            Kind::RouteChanged,
            AffectedObject::Service(service.clone(), Some(cluster.clone())),
            message,
        );
    }
}
