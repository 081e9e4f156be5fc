//! What should be in the cluster because of the federation: ServiceImports, EndpointSlices and the conditions of
//! ServiceExports. Pure: the view and the catalog go in, parts of objects come out, and the sinks shape them further
//! (one writes files, the other asks the API server for addresses and chooses tiers for kube-proxy).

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

/// What the objects are made of.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// What proxies run by: the imports with their addresses and avoided lanes, and the catalog.
    pub common: Arc<Common>,
    /// The view, of which the standing of exports is shown.
    pub exports: OrdMap<ViewKey, ViewItem>,
    /// Exports that the store refused.
    pub refused: Arc<BTreeMap<ServiceKey, Refusal>>,
    /// The editions of exports that the view is about.
    pub confirmed: Editions,
}

/// What objects are about: those of one subject are made together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// An import: its ServiceImport and EndpointSlices.
    Import(ServiceKey),
    /// An export: the conditions of its ServiceExport.
    Export(ServiceKey),
}

impl Subject {
    /// The service.
    #[must_use]
    pub fn service(&self) -> &ServiceKey {
        match self {
            Subject::Import(service) | Subject::Export(service) => service,
        }
    }
}

impl Sources {
    /// An import that should be here. A namespace that does not exist here is not ours to make.
    #[must_use]
    pub fn import(&self, service: &ServiceKey) -> Option<&Arc<Outbound>> {
        let here = self.common.catalog.interest.contains(&service.namespace);
        self.common.outbound.get(service).filter(|_| here)
    }

    /// Whether what the view says of an export is about this edition of it. One that states no generation has no others.
    #[must_use]
    pub fn confirms(&self, service: &ServiceKey, shard: &Shard) -> bool {
        shard.generation.is_none() || self.confirmed.get(service) == Some(&Edition::of(shard))
    }

    /// What may differ from what was made of former sources.
    #[must_use]
    pub fn changed_since(&self, before: &Sources) -> BTreeSet<Subject> {
        let imports = shared_map::changed(&before.common.outbound, &self.common.outbound);
        let mut changed: BTreeSet<Subject> = imports.cloned().map(Subject::Import).collect();
        if before.common.catalog.interest != self.common.catalog.interest {
            // A namespace that came or went may hold any of them.
            changed.extend(self.common.outbound.keys().cloned().map(Subject::Import));
        }
        if before.common.catalog.zones != self.common.catalog.zones {
            // Where clients may stay near is told by these.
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
            // Whether clients get to its endpoints may turn with it.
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
