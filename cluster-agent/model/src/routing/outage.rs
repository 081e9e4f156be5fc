//! The [`RouteTables`] as they would be during an outage or a drain, for `sealane what-if`.

use super::facts::{Availability, ExportFacts, ImportFacts};
use super::{RouteTables, import_target};
use crate::shared_map;
use sealane_core::name::{ClusterName, Namespace, ServiceKey};
use sealane_route::kind::ObjectKind;
use sealane_route::object::{Target, TargetKind};
use std::collections::BTreeSet;

/// What one cluster's export of a service loses.
#[derive(Debug, Clone, Copy)]
pub struct ExportLoss {
    /// Whether the cluster is down, or no longer exports the service.
    pub is_gone: bool,
    /// Whether the cluster has no ready gateway left.
    pub without_gateways: bool,
    /// How many more endpoints are not ready.
    pub not_ready: u32,
}

impl RouteTables {
    /// The imports to which a route or a TrafficPolicy applies.
    pub fn routed_imports(&self) -> impl Iterator<Item = &Target> {
        self.parents.keys().filter(|parent| {
            parent.kind == TargetKind::Import
                && (self.routing_for(parent, None).is_some()
                    || self.consumer_namespaces(parent).next().is_some())
        })
    }

    /// The namespaces whose callers have routes of their own for a parent.
    pub fn consumer_namespaces<'a>(
        &'a self,
        parent: &Target,
    ) -> impl Iterator<Item = &'a Namespace> + use<'a> {
        self.parents.get(parent).into_iter().flat_map(|routes| routes.consumer_namespaces())
    }

    /// The tables after the losses of one cluster.
    #[must_use]
    pub fn with_losses(
        &self,
        cluster: &ClusterName,
        loss_of: impl Fn(&ServiceKey) -> ExportLoss,
    ) -> RouteTables {
        let mut inputs = self.inputs.clone();
        for service in self.routed_services().collect::<BTreeSet<_>>() {
            let Some(mut import) = self.inputs.imports.get(service).map(|facts| ImportFacts::clone(facts))
            else {
                continue;
            };
            let ExportLoss { is_gone, without_gateways, not_ready } = loss_of(service);
            if let Some(lost) = import
                .exporters
                .get_mut(cluster)
                .filter(|facts| is_gone || without_gateways && !facts.is_direct)
            {
                lost.availability = Availability::Lost;
            }
            if let Some(own) = self.inputs.exports.get(service).filter(|own| own.cluster == *cluster) {
                let export =
                    ExportFacts { unready: own.unready.saturating_add(not_ready), ..ExportFacts::clone(own) };
                shared_map::set(&mut inputs.exports, service, Some(export));
            } else if not_ready > 0 && self.has_federated_policy(service, &import) {
                let unready = import.unready.entry(cluster.clone()).or_default();
                *unready = unready.saturating_add(not_ready);
            }
            shared_map::set(&mut inputs.imports, service, Some(import));
        }
        self.recompile(inputs)
    }

    /// The tables while a cluster is drained, and `keep_percent` of its calls stay.
    #[must_use]
    pub fn with_drain(&self, cluster: &ClusterName, keep_percent: u8) -> RouteTables {
        let mut inputs = self.inputs.clone();
        for service in self.routed_services() {
            let mut import = self.inputs.imports.get(service).map(|facts| ImportFacts::clone(facts));
            import
                .iter_mut()
                .filter_map(|import| import.exporters.get_mut(cluster))
                .for_each(|facts| facts.keep_percent = keep_percent);
            shared_map::set(&mut inputs.imports, service, import);
        }
        self.recompile(inputs)
    }

    /// The servers report the unready endpoints of other clusters only with such a policy.
    fn has_federated_policy(&self, service: &ServiceKey, import: &ImportFacts) -> bool {
        let parent = import_target(service);
        let own = self.inputs.objects.of_parent(&parent).filter(|object| object.is_federated());
        let mut all = own.chain(import.received.iter().flat_map(|received| received.objects.iter()));
        all.any(|object| object.meta.key.kind == ObjectKind::TrafficPolicy)
    }
}
