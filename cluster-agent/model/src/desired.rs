//! The desired state of the cluster: ServiceImports, EndpointSlices and the conditions of ServiceExports. Pure: it maps the
//! view and the catalog to object fragments. The file sink writes them; the Kubernetes sink also allocates addresses and
//! selects tiers for kube-proxy.

mod exports;
mod imports;
mod observed_generation;
mod slices;

pub use crate::condition::{Condition, ConditionDraft, shorten, with_notes};
pub use exports::{conditions, refusal, validities};
pub use imports::{ImportSpec, ImportStatus, family_of, importable_metadata};
pub use observed_generation::{AcknowledgedExports, ConfirmedExports, ExportVersion, ExportVersions};
pub use slices::{endpoint_conditions, slice_name, slice_ports, slices};

use crate::catalog::ExportShard;
use crate::proxy_config::{OutboundService, SharedProxyConfig};
use crate::shared_map;
use imbl::OrdMap;
use sealane_core::model::service::TrafficPolicy;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::reply::Refusal;
use sealane_core::view::{ViewItem, ViewKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The inputs from which the desired ServiceImports, EndpointSlices and ServiceExport conditions are built.
#[derive(Debug, Clone, Default)]
pub struct DesiredInputs {
    /// The configuration that all proxies share: the imports with their addresses and the routes to avoid, and the catalog
    /// of this cluster's exports.
    pub common: Arc<SharedProxyConfig>,
    /// The items of the servers' view for this cluster, which include the status of its exports.
    pub exports: OrdMap<ViewKey, ViewItem>,
    /// Exports that the servers rejected.
    pub refused: Arc<BTreeMap<ServiceKey, Refusal>>,
    /// For each export, the ServiceExport generation that its status from the servers refers to.
    pub confirmed: ExportVersions,
}

/// The key of one unit of reconciliation: an import or an export. All Kubernetes objects of one key are built together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReconcileKey {
    /// The key for reconciling an import: its ServiceImport and EndpointSlices.
    Import(ServiceKey),
    /// The key for reconciling an export: the status conditions of its ServiceExport.
    Export(ServiceKey),
}

impl ReconcileKey {
    /// The service to reconcile.
    #[must_use]
    pub fn service(&self) -> &ServiceKey {
        match self {
            ReconcileKey::Import(service) | ReconcileKey::Export(service) => service,
        }
    }
}

impl DesiredInputs {
    /// The imported service, if its namespace exists in this cluster and is selected for imports. The agent never creates a
    /// missing namespace. A ForeignService counts in every namespace.
    #[must_use]
    pub fn import(&self, service: &ServiceKey) -> Option<&Arc<OutboundService>> {
        let here = self.common.catalog.interest.contains(&service.namespace);
        self.common.outbound.get(service).filter(|outbound| here || outbound.foreign.is_some())
    }

    /// Whether the export's status from the servers refers to the ServiceExport generation in `shard` (the local copy of the
    /// export). Always true for an export without a generation.
    #[must_use]
    pub fn confirms(&self, service: &ServiceKey, shard: &ExportShard) -> bool {
        shard.generation.is_none() || self.confirmed.get(service) == Some(&ExportVersion::of(shard))
    }

    /// The imports and exports whose desired objects may differ from those built from the earlier inputs `before`.
    #[must_use]
    pub fn changed_since(&self, before: &DesiredInputs) -> BTreeSet<ReconcileKey> {
        let imports = shared_map::changed(&before.common.outbound, &self.common.outbound);
        let mut changed: BTreeSet<ReconcileKey> = imports.cloned().map(ReconcileKey::Import).collect();
        if before.common.catalog.interest != self.common.catalog.interest {
            // Reconcile all imports when a namespace was added or removed, since any of them may be affected.
            changed.extend(self.common.outbound.keys().cloned().map(ReconcileKey::Import));
        }
        if before.common.catalog.zones != self.common.catalog.zones {
            // The cluster's zones changed, so reconcile the imports with zone-aware routing: their topology hints depend on
            // the zones.
            let by_zone = |o: &OutboundService| {
                o.traffic == TrafficPolicy::Zone || o.import.traffic_distribution.is_some()
            };
            let zonal = self.common.outbound.iter().filter(|(_, o)| by_zone(o));
            changed.extend(zonal.map(|(service, _)| ReconcileKey::Import(service.clone())));
        }
        let flipped =
            |cluster: &&ClusterName| before.common.has_gateways(cluster) != self.common.has_gateways(cluster);
        let peers = shared_map::changed(&before.common.peers, &self.common.peers);
        let flipped: BTreeSet<&ClusterName> = peers.filter(flipped).collect();
        if !flipped.is_empty() {
            // Reconcile the imports from clusters that gained or lost their gateways, since that affects whether clients can
            // reach those clusters' endpoints.
            let affected = self
                .common
                .outbound
                .iter()
                .filter(|(_, o)| o.import.clusters.iter().any(|c| flipped.contains(c)));
            changed.extend(affected.map(|(service, _)| ReconcileKey::Import(service.clone())));
        }
        let shards = shared_map::changed(&before.common.catalog.shards, &self.common.catalog.shards);
        changed.extend(shards.cloned().map(ReconcileKey::Export));
        let standings = shared_map::changed(&before.exports, &self.exports).filter_map(|key| match key {
            ViewKey::Export(service) => Some(service.clone()),
            _ => None,
        });
        changed.extend(standings.map(ReconcileKey::Export));
        let refused = before.refused.keys().chain(self.refused.keys());
        let refused = refused.filter(|service| before.refused.get(*service) != self.refused.get(*service));
        changed.extend(refused.cloned().map(ReconcileKey::Export));
        let confirmed = shared_map::changed(&before.confirmed, &self.confirmed);
        changed.extend(confirmed.cloned().map(ReconcileKey::Export));
        changed
    }
}
