//! Adds the objects that other clusters sent to the table of an import, and says what became of each.

use super::copies::CopyRole;
use super::federated::own_backends;
use super::findings;
use super::parent::ParentCompiler;
use sealane_core::diagnostics::findings::ConfigFinding;
use sealane_core::diagnostics::report::{ObjectReport, ReportEffect, ReportReason};
use sealane_core::name::ClusterName;
use sealane_route::compile::{CompiledRouting, ParentStatus, compile};
use sealane_route::kind::ObjectKind;
use sealane_route::object::{ObjectKey, RoutingObject, Target};
use std::collections::BTreeMap;

/// Whether an object that another cluster sent applies here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReceivedEffect {
    /// It applies.
    Applied,
    /// The namespace refuses objects from other clusters.
    Refused,
    /// An object of this cluster replaces it.
    Replaced,
    /// It is invalid here, or conflicts with another object.
    NotAccepted,
}

/// What became of the objects that another cluster sent.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ReceivedOutcome {
    pub(super) sender: ClusterName,
    pub(super) effects: BTreeMap<ObjectKey, ReceivedEffect>,
    /// For each route that applies, its first backend or mirror that this cluster does not import.
    pub(super) missing_backends: BTreeMap<ObjectKey, Target>,
    /// Why they do not apply as written.
    pub(super) problems: Vec<String>,
    /// The findings in their fields and conditions.
    pub(super) findings: Vec<ConfigFinding>,
}

fn is_policy(key: &ObjectKey) -> bool {
    key.kind == ObjectKind::TrafficPolicy
}

fn accepted(statuses: &[ParentStatus]) -> impl Iterator<Item = &ObjectKey> {
    statuses.iter().filter(|status| status.conditions[0].is_true).map(|status| &status.object)
}

impl ParentCompiler<'_> {
    /// Adds the received routes unless a local route replaces them, and likewise the policy. `own` are the objects in `compiled`.
    pub(super) fn add_received(
        &self,
        compiled: &mut CompiledRouting,
        own: &[&RoutingObject],
    ) -> Option<ReceivedOutcome> {
        let (ParentCompiler { inputs, parent, copies }, received) = (self, self.copies.received()?);
        let is_refused = inputs.objects.refuses_federated(&parent.service.namespace);
        let has_copy = |key: &ObjectKey| copies.role(key).is_in_force();
        let local: Vec<&ObjectKey> =
            accepted(&compiled.statuses).filter(|key| copies.role(key) == CopyRole::Local).collect();
        let is_replaced = |key: &ObjectKey| local.iter().any(|local| is_policy(local) == is_policy(key));
        // The servers learn later what the owner has changed or deleted.
        let is_current =
            |object: &&RoutingObject| match own.iter().find(|own| own.meta.key == object.meta.key) {
                Some(own) if has_copy(&own.meta.key) => copies.equals_received(own),
                _ => received.has_other_sender(&object.meta.key),
            };
        let current: Vec<&RoutingObject> = received.objects.iter().filter(is_current).collect();
        let effect = |key: &ObjectKey| match has_copy(key) {
            true if accepted(&compiled.statuses).any(|own| own == key) => ReceivedEffect::Applied,
            false if is_refused => ReceivedEffect::Refused,
            false if is_replaced(key) => ReceivedEffect::Replaced,
            _ => ReceivedEffect::NotAccepted,
        };
        let mut effects: BTreeMap<_, _> =
            current.iter().map(|object| (object.meta.key.clone(), effect(&object.meta.key))).collect();
        let is_new = |object: &&RoutingObject| {
            !has_copy(&object.meta.key) && effects[&object.meta.key] == ReceivedEffect::NotAccepted
        };
        let added: Vec<&RoutingObject> = current.iter().copied().filter(is_new).collect();
        // Own copies are merged with the received objects of their kind.
        let is_merged = |key: &ObjectKey| {
            has_copy(key) && added.iter().any(|other| is_policy(&other.meta.key) == is_policy(key))
        };
        let objects =
            own.iter().copied().filter(|object| is_merged(&object.meta.key)).chain(added.iter().copied());
        let resolve = |object: &RoutingObject, backend: &Target, port| match has_copy(&object.meta.key) {
            true => self.resolve(object, backend, port),
            false => self.resolve_received(object, backend, port),
        };
        let CompiledRouting { routing, mut statuses } =
            compile(parent, self.ports().as_deref(), objects, resolve);
        statuses.retain(|status| !has_copy(&status.object));
        effects.extend(accepted(&statuses).map(|key| (key.clone(), ReceivedEffect::Applied)));
        compiled.routing.ports.extend(routing.ports);
        compiled.routing.policy = routing.policy.or(compiled.routing.policy.take());

        let unread = received.parse_problem().filter(|_| !is_refused);
        let unread_finding = unread.clone().and_then(|problem| {
            let (reason, effect) = (ReportReason::ReceivedUnreadable, ReportEffect::ImporterLacksObjects);
            ObjectReport::new(&parent.to_string(), "spec", reason, effect, problem).finding()
        });
        let failed = statuses.iter().flat_map(|status| {
            let failed = status.conditions.iter().filter(|condition| condition.is_problem());
            failed.map(|condition| format!("{}: {}", status.object, condition.message))
        });
        let missing_backend = |object: &&RoutingObject| {
            let backend = own_backends(object).find(|backend| !self.is_imported(object, backend))?;
            Some((object.meta.key.clone(), backend.clone()))
        };
        let applied = added.iter().filter(|object| effects[&object.meta.key] == ReceivedEffect::Applied);
        Some(ReceivedOutcome {
            sender: received.sender().clone(),
            missing_backends: applied.filter_map(missing_backend).collect(),
            problems: unread.into_iter().chain(failed).collect(),
            findings: unread_finding
                .into_iter()
                .chain(added.iter().flat_map(|object| findings::of_object(object, &statuses)))
                .collect(),
            effects,
        })
    }
}
