//! Who owns a service's federation-wide configuration, and which of it is in force.
//!
//! The owner is the oldest valid export, and its routes, TrafficPolicy and required policy are in force. [`ServiceOwnership`]
//! records the exceptions, so most services have no record.
//!
//! Invariant: only an owner brings a version of an object into force. Other clusters can only keep it there, by an equal copy.

use super::{Cluster, Lease, State};
use crate::identity::ClusterId;
use crate::model::routing::{FederatedObject, MAX_FEDERATED_BYTES};
use crate::model::service::ExportSpec;
use crate::name::ServiceKey;

/// How a service's configuration differs from that of its oldest export. It is deleted with the service's last export.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServiceOwnership {
    /// The clusters that rank before the oldest export, in order: owners that have had no valid export, or an administrator's choice.
    pub precedence: Vec<ClusterId>,
    /// The objects that the owner does not send, and that equal copies keep in force.
    pub retained: Vec<FederatedObject>,
    /// The required policy, if the owner does not name one.
    pub requirement: Option<PolicyRequirement>,
}

/// The AccessPolicy that a service requires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyRequirement {
    /// The policy's name.
    pub policy: String,
    /// The owner that named it.
    pub set_by: ClusterId,
}

/// A cluster with a valid export.
#[derive(Debug, Clone, Copy)]
pub struct Exporter<'a> {
    /// The cluster.
    pub cluster: &'a Cluster,
    /// Its export.
    pub spec: &'a ExportSpec,
}

impl<'a> Exporter<'a> {
    /// This cluster's equal copy of an object.
    #[must_use]
    pub fn copy_of(self, object: &FederatedObject) -> Option<&'a FederatedObject> {
        self.spec.routing.iter().find(|own| own.is_copy_of(object))
    }

    /// Whether the lease of the cluster's agent has expired.
    #[must_use]
    pub fn is_silent(self) -> bool {
        !matches!(self.cluster.lease, Lease::Live { .. })
    }
}

/// The configuration of a service that is in force.
#[derive(Debug, Clone, Copy)]
pub struct ServiceConfig<'a> {
    /// The owner; `None` if no export is valid.
    pub owner: Option<Exporter<'a>>,
    record: Option<&'a ServiceOwnership>,
}

impl<'a> ServiceConfig<'a> {
    /// The routes and the TrafficPolicy: the owner's, and then the retained ones.
    pub fn objects(self) -> impl Iterator<Item = &'a FederatedObject> + Clone {
        self.owner.into_iter().flat_map(|owner| &owner.spec.routing).chain(self.retained())
    }

    /// The objects that only equal copies keep in force.
    #[must_use]
    pub fn retained(self) -> &'a [FederatedObject] {
        self.record.map_or(&[], |record| &record.retained)
    }

    /// Whether this version of an object is in force.
    #[must_use]
    pub fn includes(self, object: &FederatedObject) -> bool {
        self.objects().any(|other| other.is_copy_of(object))
    }

    /// The name of the required AccessPolicy.
    #[must_use]
    pub fn required_policy(self) -> Option<&'a str> {
        Some(self.requirement()?.0)
    }

    /// The name of the required AccessPolicy, and the present or former owner that named it.
    #[must_use]
    pub fn requirement(self) -> Option<(&'a str, ClusterId)> {
        let of_owner = self
            .owner
            .and_then(|owner| Some((owner.spec.protection.required_policy.as_deref()?, owner.cluster.id)));
        let recorded = self.record.and_then(|record| record.requirement.as_ref());
        of_owner.or(recorded.map(|requirement| (requirement.policy.as_str(), requirement.set_by)))
    }
}

/// A copy of a [`ServiceConfig`], taken before one cluster's export changes.
#[derive(Debug)]
pub(crate) struct ConfigBeforeChange {
    changed: ClusterId,
    was_owner: bool,
    /// The objects in force, each with whether the changed export had it.
    objects: Vec<(FederatedObject, bool)>,
    requirement: Option<PolicyRequirement>,
}

impl State {
    /// The configuration of a service that is in force.
    #[must_use]
    pub fn service_config(&self, service: &ServiceKey) -> ServiceConfig<'_> {
        let record = self.ownership.get(service).map(AsRef::as_ref);
        let precedence = record.map_or(&[][..], |record| &record.precedence);
        ServiceConfig { owner: self.owner(service, precedence), record }
    }

    /// The valid exports of a service, by cluster id.
    pub fn exporters<'a>(&'a self, service: &ServiceKey) -> impl Iterator<Item = Exporter<'a>> {
        self.shards_of(service).filter_map(|(id, shard)| {
            Some(Exporter { spec: shard.export.spec.as_ref().ok()?, cluster: self.clusters.get(&id)? })
        })
    }

    /// One cluster's valid export of a service.
    #[must_use]
    pub fn exporter(&self, service: &ServiceKey, id: ClusterId) -> Option<Exporter<'_>> {
        Some(Exporter {
            spec: self.shard(service, id)?.export.spec.as_ref().ok()?,
            cluster: self.clusters.get(&id)?,
        })
    }

    fn owner(&self, service: &ServiceKey, precedence: &[ClusterId]) -> Option<Exporter<'_>> {
        precedence.iter().find_map(|id| self.exporter(service, *id)).or_else(|| {
            let valid = self.shards_of(service).filter(|(_, shard)| shard.export.spec.is_ok());
            self.exporter(service, valid.min_by_key(|(_, shard)| shard.observed)?.0)
        })
    }

    pub(crate) fn config_before_change(
        &self,
        service: &ServiceKey,
        changed: ClusterId,
    ) -> ConfigBeforeChange {
        let (config, own) = (self.service_config(service), self.exporter(service, changed));
        let copy =
            |object: &FederatedObject| (object.clone(), own.is_some_and(|own| own.copy_of(object).is_some()));
        ConfigBeforeChange {
            changed,
            was_owner: config.owner.is_some_and(|owner| owner.cluster.id == changed),
            objects: config.objects().map(copy).collect(),
            requirement: config
                .requirement()
                .map(|(policy, set_by)| PolicyRequirement { policy: policy.to_owned(), set_by }),
        }
    }

    /// The record of a service after the change of an export, or the removal of its cluster.
    pub(crate) fn next_ownership(
        &self,
        service: &ServiceKey,
        before: ConfigBeforeChange,
    ) -> ServiceOwnership {
        if self.shards_of(service).next().is_none() {
            return ServiceOwnership::default();
        }
        let mut precedence =
            self.ownership.get(service).map(|record| record.precedence.clone()).unwrap_or_default();
        let has_left = before.was_owner && self.exporter(service, before.changed).is_none();
        if has_left && !precedence.contains(&before.changed) {
            precedence.push(before.changed);
        }
        precedence.retain(|id| self.clusters.contains_key(id));
        let owner = self.owner(service, &precedence);
        let sent = owner.map_or(&[][..], |owner| &owner.spec.routing);
        let is_new = |object| !before.objects.iter().any(|(old, _)| old.is_copy_of(object));
        if let Some(owner) = owner.filter(|owner| !owner.is_silent() && sent.iter().any(is_new)) {
            // A live cluster's objects come into force, so the absent owners before it lose their place.
            let absent = precedence.iter().take_while(|id| **id != owner.cluster.id).count();
            precedence.drain(..absent);
        }
        let is_named = owner.is_some_and(|owner| owner.spec.protection.required_policy.is_some());
        let requirement =
            before.requirement.clone().filter(|old| !is_named && self.keeps_requirement(service, old));
        ServiceOwnership { precedence, retained: self.retained_objects(service, before, sent), requirement }
    }

    /// The objects that were in force, that the owner does not send, and that another cluster still sends.
    fn retained_objects(
        &self,
        service: &ServiceKey,
        before: ConfigBeforeChange,
        of_owner: &[FederatedObject],
    ) -> Vec<FederatedObject> {
        let changed = self.exporter(service, before.changed);
        let mut bytes: usize = of_owner.iter().map(FederatedObject::size).sum();
        let is_retained = |(object, was_sent): &(FederatedObject, bool)| {
            // The copy of a silent cluster outlasts the end of an export. But it must not undo a deletion, which may be a rollback.
            let is_deleted = *was_sent && changed.is_some_and(|changed| changed.copy_of(object).is_none());
            let keeps =
                |other: Exporter<'_>| other.copy_of(object).is_some() && !(is_deleted && other.is_silent());
            let stays = !of_owner.iter().any(|own| own.has_name_of(object))
                && bytes + object.size() <= MAX_FEDERATED_BYTES
                && self.exporters(service).any(keeps);
            bytes += if stays { object.size() } else { 0 };
            stays
        };
        before.objects.into_iter().filter(is_retained).map(|(object, _)| object).collect()
    }

    /// A requirement fails closed: it also stays while the member that set it has no valid export.
    fn keeps_requirement(&self, service: &ServiceKey, requirement: &PolicyRequirement) -> bool {
        let PolicyRequirement { policy, set_by } = requirement;
        (self.clusters.contains_key(set_by) && self.exporter(service, *set_by).is_none())
            || self
                .exporters(service)
                .any(|other| other.spec.protection.required_policy.as_ref() == Some(policy))
    }
}
