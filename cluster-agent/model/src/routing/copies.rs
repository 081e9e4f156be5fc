//! How the cluster's own federation-wide objects relate to those that are in force. Equal copies are one object.

use super::RoutingInputs;
use super::facts::{ExportFacts, ImportFacts};
use super::federated::{self, ReceivedObjects, travels_with};
use super::reason::RouteReason;
use sealane_core::name::ClusterName;
use sealane_route::compile::RouteCondition;
use sealane_route::object::{ObjectKey, RoutingObject, Target, TargetKind};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// What one of the cluster's own objects is for a parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyRole {
    /// It holds only here: it is not federation-wide, or this cluster does not export the parent and the object is not in force.
    Local,
    /// This cluster owns the service, or has not heard of another owner.
    Owned,
    /// It equals an object that is in force.
    Equal,
    /// This cluster exports the parent, another one owns it, and the object is not in force. It has no effect.
    Conflicted,
}

impl CopyRole {
    /// Whether the object stands for the one in force.
    pub(super) fn is_in_force(self) -> bool {
        matches!(self, CopyRole::Owned | CopyRole::Equal)
    }
}

/// The own and the received objects of one parent.
pub(super) struct Copies<'a> {
    inputs: &'a RoutingInputs,
    parent: &'a Target,
    export: Option<&'a ExportFacts>,
    /// The parent, if it is an import that exists.
    pub(super) import: Option<&'a ImportFacts>,
    /// The roles of the own objects that ask to travel with the parent.
    roles: BTreeMap<&'a ObjectKey, CopyRole>,
}

impl<'a> Copies<'a> {
    pub(super) fn of(inputs: &'a RoutingInputs, parent: &'a Target) -> Self {
        let import = inputs
            .imports
            .get(&parent.service)
            .filter(|_| parent.kind == TargetKind::Import)
            .map(AsRef::as_ref);
        let export = inputs.exports.get(&parent.service).map(AsRef::as_ref);
        let mut copies = Copies { inputs, parent, export, import, roles: BTreeMap::new() };
        let travelling = inputs.objects.of_parent(parent).filter(|object| travels_with(object, parent));
        copies.roles = travelling.map(|object| (&object.meta.key, copies.find_role(object))).collect();
        copies
    }

    pub(super) fn received(&self) -> Option<&'a ReceivedObjects> {
        self.import?.received.as_deref()
    }

    /// Whether an object has the text of the received one with its key.
    pub(super) fn equals_received(&self, object: &RoutingObject) -> bool {
        let sent = self.received().and_then(|received| received.sent(&object.meta.key));
        sent.is_some_and(|sent| sent.spec == object.spec || sent.spec == object.canonical_spec())
    }

    fn find_role(&self, object: &RoutingObject) -> CopyRole {
        // A cluster that does not import the service has only the word of the servers.
        let by_status = |export: &ExportFacts| {
            self.import.is_none() && export.status.as_ref().is_some_and(|status| status.is_routing_in_force)
        };
        match self.export {
            Some(export) if export.other_owner().is_none() => CopyRole::Owned,
            _ if self.equals_received(object) || self.export.is_some_and(by_status) => CopyRole::Equal,
            Some(_) => CopyRole::Conflicted,
            None => CopyRole::Local,
        }
    }

    /// The role of the own object with this key.
    pub(super) fn role(&self, key: &ObjectKey) -> CopyRole {
        self.roles.get(key).copied().unwrap_or(CopyRole::Local)
    }

    /// Gives an equal copy the age of the object in force, so that precedence is the same in every cluster.
    pub(super) fn with_common_age(&self, object: &'a RoutingObject) -> Cow<'a, RoutingObject> {
        let (key, mut object) = (&object.meta.key, Cow::Borrowed(object));
        let sent = self
            .received()
            .and_then(|received| received.sent(key))
            .filter(|_| self.role(key) == CopyRole::Equal);
        if let Some(sent) = sent.filter(|sent| sent.created != object.meta.created) {
            object.to_mut().meta.created = sent.created;
        }
        object
    }

    /// The clusters whose Services the backends of a federation-wide object mean, in their order.
    pub(super) fn senders(&self, key: &ObjectKey) -> Vec<&'a ClusterName> {
        let mut senders: Vec<_> =
            self.received().into_iter().flat_map(|received| received.senders(key)).collect();
        match self.export.map(|export| &export.cluster) {
            Some(own) if self.role(key) == CopyRole::Owned => {
                // The servers may not have this version yet, and the others' copies are then not equal to it.
                let is_stored =
                    self.inputs.objects.get(key).is_some_and(|object| self.equals_received(object));
                senders.retain(|sender| is_stored && *sender != own);
                senders.insert(0, own);
            }
            _ if senders.is_empty() => senders.extend(self.received().map(ReceivedObjects::sender)),
            _ => {}
        }
        senders
    }

    /// Why an object with the role [`CopyRole::Conflicted`] has no effect.
    pub(super) fn conflict_message(&self) -> Option<String> {
        let (service, owner) = (&self.parent.service, self.export?.other_owner()?);
        Some(format!(
            "{owner} owns the routes and policies of {service}, and has no equal copy of this object. It takes effect when it is \
             applied there too"
        ))
    }

    /// The condition of a valid object that asks to travel with the parent. `of_export` caches what all such objects share.
    pub(super) fn condition(
        &self,
        object: &RoutingObject,
        of_export: &mut Option<RouteCondition>,
    ) -> RouteCondition {
        let (Copies { inputs, parent, .. }, key) = (self, &object.meta.key);
        let sender =
            self.received().filter(|received| received.sent(key).is_some()).map(ReceivedObjects::sender);
        match (self.role(key), sender) {
            (CopyRole::Conflicted, _) => {
                federated::federated(RouteReason::Conflicted, self.conflict_message().unwrap_or_default())
            }
            (CopyRole::Local, Some(sender)) => federated::federated(
                RouteReason::Conflicted,
                format!("Holds only in this cluster: it differs from the copy of {sender}"),
            ),
            (CopyRole::Equal, Some(sender)) if self.export.is_none() => {
                federated::federated(RouteReason::Federated, format!("Equals the copy that {sender} sends"))
            }
            _ => {
                let condition =
                    &*of_export.get_or_insert_with(|| federated::export_condition(inputs, parent));
                let of_backends = federated::backend_condition(inputs, parent, object, &self.senders(key));
                of_backends.filter(|_| condition.is_true).unwrap_or_else(|| condition.clone())
            }
        }
    }
}
