//! What a service would lose of its federation-wide configuration, with a cluster or with a transfer of its ownership.

use sealane_core::identity::ClusterId;
use sealane_core::model::routing::FederatedObject;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::{Exporter, State};
use std::collections::BTreeSet;

/// The most services in one transfer, which keeps its log entry below 128 KiB.
pub const MAX_TRANSFERRED_SERVICES: usize = 1_000;
/// The most dropped and replaced objects that a transfer lists.
const MAX_LISTED_OBJECTS: usize = 1_000;

fn object_name(service: &ServiceKey, object: &FederatedObject) -> String {
    format!("{} {}/{}", object.kind, service.namespace, object.name)
}

/// Objects in force that no remaining exporter of their service has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OnlyCopy {
    /// The service.
    pub service: ServiceKey,
    /// The objects, such as `HTTPRoute shop/cart`.
    pub objects: Vec<String>,
}

impl OnlyCopy {
    /// The objects that would leave with the exports that `is_leaving` selects. `None` if there are none, or no exporter remains.
    #[must_use]
    pub fn of(state: &State, service: &ServiceKey, is_leaving: impl Fn(ClusterId) -> bool) -> Option<Self> {
        let remaining = Vec::from_iter(state.exporters(service).filter(|it| !is_leaving(it.cluster.id)));
        let is_lost = |object: &&FederatedObject| remaining.iter().all(|it| it.copy_of(object).is_none());
        let lost = state.service_config(service).objects().filter(is_lost);
        let objects = Vec::from_iter(lost.map(|object| object_name(service, object)));
        (!objects.is_empty() && !remaining.is_empty()).then(|| OnlyCopy { service: service.clone(), objects })
    }

    /// The objects and required policies that only one cluster has, of the services that others export too.
    #[must_use]
    pub fn in_cluster(state: &State, cluster: ClusterId) -> Vec<Self> {
        // A requirement outlasts the export of the cluster that set it.
        let services = BTreeSet::from_iter(state.services_of(cluster).chain(state.ownership.keys()));
        let of_service = |service: &ServiceKey| {
            let copies =
                state.exporter(service, cluster).and_then(|_| Self::of(state, service, |id| id == cluster));
            let objects = copies.into_iter().flat_map(|copies| copies.objects);
            let objects = Vec::from_iter(objects.chain(only_requirement(state, service, cluster)));
            (!objects.is_empty()).then(|| OnlyCopy { service: service.clone(), objects })
        };
        services.into_iter().filter_map(of_service).collect()
    }
}

/// The requirement that would end with the removal of `cluster`, while others still export the service.
fn only_requirement(state: &State, service: &ServiceKey, cluster: ClusterId) -> Option<String> {
    let (policy, set_by) = state.service_config(service).requirement()?;
    let is_kept_by_absent = set_by != cluster
        && state.clusters.contains_key(&set_by)
        && state.exporter(service, set_by).is_none();
    let mut others = state.exporters(service).filter(|it| it.cluster.id != cluster).peekable();
    let is_lost = others.peek().is_some() && !others.any(|it| requires(it, policy));
    (is_lost && !is_kept_by_absent).then(|| requirement_name(service, policy))
}

fn requires(exporter: Exporter<'_>, policy: &str) -> bool {
    exporter.spec.protection.required_policy.as_deref() == Some(policy)
}

fn requirement_name(service: &ServiceKey, policy: &str) -> String {
    format!("the requirement of the AccessPolicy {}/{policy}", service.namespace)
}

/// Why ownership cannot be transferred.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// A cluster is not a member.
    #[error("there is no cluster {0}: `sealane clusters` lists the members")]
    NoCluster(ClusterName),
    /// Both clusters are the same, and no service is named.
    #[error(
        "{0} is both the present and the new owner: name two clusters, or a service whose other copies should end"
    )]
    SameCluster(ClusterName),
    /// The request names too many services.
    #[error("one transfer may name at most {MAX_TRANSFERRED_SERVICES} services: split the list")]
    TooManyServices,
    /// The new owner does not export a named service.
    #[error("{cluster} has no valid export of {service}, and only an exporter can own a service")]
    NotExported {
        /// The new owner.
        cluster: ClusterName,
        /// The service.
        service: ServiceKey,
    },
    /// A third cluster owns a named service.
    #[error("{owner} owns {service}: name it as the present owner")]
    OtherOwner {
        /// The owner.
        owner: ClusterName,
        /// The service.
        service: ServiceKey,
    },
}

/// The effect of one transfer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TransferPlan {
    /// The services that get the new owner.
    pub services: BTreeSet<ServiceKey>,
    /// How many more need another transfer.
    pub remaining: usize,
    /// How many services keep their owner, because the new one does not export them.
    pub not_exported: usize,
    /// The objects and required policies that end, because the new owner does not have them.
    pub dropped: Vec<String>,
    /// The objects and required policies of which the new owner has a different version.
    pub replaced: Vec<String>,
    /// How many more are dropped or replaced than the two lists may have.
    pub omitted: usize,
}

impl TransferPlan {
    /// Plans the transfer of the `named` services, or without any, of all that `from` owns and `to` exports.
    ///
    /// # Errors
    /// Fails if a cluster is unknown, or a named service cannot be transferred between the two.
    pub fn new(
        state: &State,
        from: &ClusterName,
        to: &ClusterName,
        named: BTreeSet<ServiceKey>,
    ) -> Result<Self, TransferError> {
        Self::build(state, from, to, named, MAX_TRANSFERRED_SERVICES)
    }

    /// Like [`Self::new`], but also lists what the remaining services lose, so that one confirmation covers all transfers.
    ///
    /// # Errors
    /// Fails like [`Self::new`].
    pub fn preview(
        state: &State,
        from: &ClusterName,
        to: &ClusterName,
        named: BTreeSet<ServiceKey>,
    ) -> Result<Self, TransferError> {
        Self::build(state, from, to, named, usize::MAX)
    }

    /// Lists what is dropped or replaced for the first `max_compared` selected services.
    fn build(
        state: &State,
        from: &ClusterName,
        to: &ClusterName,
        named: BTreeSet<ServiceKey>,
        max_compared: usize,
    ) -> Result<Self, TransferError> {
        let id = |name: &ClusterName| {
            state.cluster_named(name).map(|it| it.id).ok_or_else(|| TransferError::NoCluster(name.clone()))
        };
        let (old, new) = (id(from)?, id(to)?);
        if old == new && named.is_empty() {
            return Err(TransferError::SameCluster(to.clone()));
        }
        if named.len() > MAX_TRANSFERRED_SERVICES {
            return Err(TransferError::TooManyServices);
        }
        let owner = |service: &ServiceKey| state.service_config(service).owner.map(|owner| owner.cluster);
        for service in &named {
            if state.exporter(service, new).is_none() {
                return Err(TransferError::NotExported { cluster: to.clone(), service: service.clone() });
            }
            // The new owner may own it already, so that a retry succeeds.
            if let Some(other) = owner(service).filter(|owner| ![old, new].contains(&owner.id)) {
                return Err(TransferError::OtherOwner {
                    owner: other.name.clone(),
                    service: service.clone(),
                });
            }
        }
        let (selected, not_exported): (Vec<_>, Vec<_>) = if named.is_empty() {
            let owned = state.services_of(old).filter(|it| owner(it).is_some_and(|owner| owner.id == old));
            owned.cloned().partition(|it| state.exporter(it, new).is_some())
        } else {
            (Vec::from_iter(named), Vec::new())
        };
        let mut plan = TransferPlan {
            remaining: selected.len().saturating_sub(MAX_TRANSFERRED_SERVICES),
            not_exported: not_exported.len(),
            ..TransferPlan::default()
        };
        for service in selected.iter().take(max_compared) {
            if let Some(new_owner) = state.exporter(service, new) {
                plan.compare(state, service, new_owner);
            }
        }
        plan.services = selected.into_iter().take(MAX_TRANSFERRED_SERVICES).collect();
        Ok(plan)
    }

    /// Lists the configuration in force of which the new owner has no equal copy.
    fn compare(&mut self, state: &State, service: &ServiceKey, new_owner: Exporter<'_>) {
        let config = state.service_config(service);
        let objects = config.objects().filter(|object| new_owner.copy_of(object).is_none()).map(|object| {
            (object_name(service, object), new_owner.spec.routing.iter().any(|own| own.has_name_of(object)))
        });
        let policy = config.required_policy().filter(|policy| !requires(new_owner, policy)).map(|policy| {
            (requirement_name(service, policy), new_owner.spec.protection.required_policy.is_some())
        });
        for (name, is_replaced) in objects.chain(policy) {
            if self.dropped.len() + self.replaced.len() == MAX_LISTED_OBJECTS {
                self.omitted += 1;
            } else {
                let list = if is_replaced { &mut self.replaced } else { &mut self.dropped };
                list.push(format!("{name} for {service}"));
            }
        }
    }
}
