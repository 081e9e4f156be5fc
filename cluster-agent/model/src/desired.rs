//! The desired state of the cluster: ServiceImports, EndpointSlices and the conditions of ServiceExports. Pure: it maps the
//! view and the catalog to object fragments. The file sink writes them; the Kubernetes sink also allocates addresses and
//! selects tiers for kube-proxy.

mod condition;
mod exports;
mod imports;
mod observed_generation;
mod slices;

pub use condition::{Condition, Draft};
pub use condition::{shorten, with_notes};
pub use exports::{conditions, refusal, validities};
pub use imports::{ImportSpec, ImportStatus, crossing, family_of};
pub use observed_generation::{Acknowledged, Confirmed, Edition, Editions};
pub use slices::{endpoint_conditions, slice_name, slice_ports, slices};

use crate::catalog::Shard;
use crate::proxy_config::{Common, Outbound};
use crate::shared_map;
use imbl::OrdMap;
use sealane_core::model::service::Traffic;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::reply::Refusal;
use sealane_core::view::{ViewItem, ViewKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The inputs of the desired objects.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The shared proxy configuration: the imports with their addresses and avoided lanes, and the catalog.
    pub common: Arc<Common>,
    /// The view, which holds the status of exports.
    pub exports: OrdMap<ViewKey, ViewItem>,
    /// Exports that the servers rejected.
    pub refused: Arc<BTreeMap<ServiceKey, Refusal>>,
    /// The export versions that the view reflects.
    pub confirmed: Editions,
}

/// The unit of reconciliation. The objects of one key are built together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// An import: its ServiceImport and EndpointSlices.
    Import(ServiceKey),
    /// An export: the conditions of its ServiceExport.
    Export(ServiceKey),
}

impl Subject {
    /// The service to reconcile.
    #[must_use]
    pub fn service(&self) -> &ServiceKey {
        match self {
            Subject::Import(service) | Subject::Export(service) => service,
        }
    }
}

impl Sources {
    /// The import, if it should exist here. The agent never creates a missing namespace.
    #[must_use]
    pub fn import(&self, service: &ServiceKey) -> Option<&Arc<Outbound>> {
        let here = self.common.catalog.interest.contains(&service.namespace);
        self.common.outbound.get(service).filter(|_| here)
    }

    /// Whether the view's status of an export reflects this version of it. Always true for an export without a generation.
    #[must_use]
    pub fn confirms(&self, service: &ServiceKey, shard: &Shard) -> bool {
        shard.generation.is_none() || self.confirmed.get(service) == Some(&Edition::of(shard))
    }

    /// The keys whose objects may differ from those built from `before`.
    #[must_use]
    pub fn changed_since(&self, before: &Sources) -> BTreeSet<Subject> {
        let imports = shared_map::changed(&before.common.outbound, &self.common.outbound);
        let mut changed: BTreeSet<Subject> = imports.cloned().map(Subject::Import).collect();
        if before.common.catalog.interest != self.common.catalog.interest {
            // An added or removed namespace may affect any import.
            changed.extend(self.common.outbound.keys().cloned().map(Subject::Import));
        }
        if before.common.catalog.zones != self.common.catalog.zones {
            // Topology hints depend on the zones.
            let by_zone =
                |o: &Outbound| o.traffic == Traffic::Zone || o.import.traffic_distribution.is_some();
            let near = self.common.outbound.iter().filter(|(_, o)| by_zone(o));
            changed.extend(near.map(|(service, _)| Subject::Import(service.clone())));
        }
        let turned =
            |cluster: &&ClusterName| before.common.stands_in(cluster) != self.common.stands_in(cluster);
        let peers = shared_map::changed(&before.common.peers, &self.common.peers);
        let turned: BTreeSet<&ClusterName> = peers.filter(turned).collect();
        if !turned.is_empty() {
            // Whether a cluster has gateways affects whether clients can reach its endpoints.
            let theirs = self
                .common
                .outbound
                .iter()
                .filter(|(_, o)| o.import.clusters.iter().any(|c| turned.contains(c)));
            changed.extend(theirs.map(|(service, _)| Subject::Import(service.clone())));
        }
        let shards = shared_map::changed(&before.common.catalog.shards, &self.common.catalog.shards);
        changed.extend(shards.cloned().map(Subject::Export));
        let standings = shared_map::changed(&before.exports, &self.exports).filter_map(|key| match key {
            ViewKey::Export(service) => Some(service.clone()),
            _ => None,
        });
        changed.extend(standings.map(Subject::Export));
        let refused = before.refused.keys().chain(self.refused.keys());
        let refused = refused.filter(|service| before.refused.get(*service) != self.refused.get(*service));
        changed.extend(refused.cloned().map(Subject::Export));
        let confirmed = shared_map::changed(&before.confirmed, &self.confirmed);
        changed.extend(confirmed.cloned().map(Subject::Export));
        changed
    }
}
