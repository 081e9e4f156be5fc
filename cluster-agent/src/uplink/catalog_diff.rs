//! The catalog that this cluster wants the federation servers to store, and the changes that bring their copy up to date.
//! Pure.

use sealane_agent_model::catalog::{ExportShard, LocalCatalog, LocalCluster};
use sealane_agent_model::lanes::LaneVerdicts;
use sealane_agent_model::shared_map;
use sealane_core::apply::MAX_PROBES;
use sealane_core::command::CatalogChange;
use sealane_core::model::endpoint::{Endpoint, Gateway, GatewayAddress};
use sealane_core::model::service::Export;
use sealane_core::name::{ClusterName, EndpointId, ServiceKey};
use sealane_core::reply::{Refusal, RefusalCode};
use sealane_core::state::LaneVerdict;
use sealane_proto::digest;
use sealane_proto::federation::v1 as wire;
use sealane_proto::{InvalidMessage, Wire};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const MAX_ENDPOINTS_PER_CHANGE: usize = 100;

/// Everything that the agent publishes to the servers.
#[derive(Debug, Clone)]
pub struct CatalogUpload {
    /// This cluster's identity and settings.
    pub own: Arc<LocalCluster>,
    /// The cluster's exports.
    pub catalog: Arc<LocalCatalog>,
    /// The health check verdict (up or down) of each lane from this cluster to a peer cluster.
    pub lanes: Arc<LaneVerdicts>,
    /// The cluster's gateways.
    pub gateways: Vec<Gateway>,
    /// The newest command version that the servers are known to store.
    pub command_version: u32,
}

impl CatalogUpload {
    /// An export as the servers store it.
    fn export(&self, shard: &ExportShard) -> Export {
        let mut export = shard.export.clone();
        export.downgrade_to(self.command_version);
        export
    }

    /// The digest of each part of the catalog, which the server compares with its own copy.
    #[must_use]
    pub fn digests(&self) -> wire::Digests {
        let shard = |(service, shard): (&ServiceKey, &Arc<ExportShard>)| wire::ShardDigest {
            service: Some(service.to_wire()),
            digest: digest::shard(&self.export(shard), shard.endpoints()).to_vec(),
        };
        let own = &self.own;
        wire::Digests {
            shards: self.catalog.shards.iter().map(shard).collect(),
            profile: digest::profile(&own.network, &own.locality, self.probes()).to_vec(),
            gateways: digest::gateways(&self.gateways).to_vec(),
            bundle: digest::bundle(Some(&own.bundle)).to_vec(),
            interest: digest::interest(&self.catalog.interest).to_vec(),
        }
    }

    /// The first changes of a session, which answer the server's `Want` (the catalog parts that it requests): the health of
    /// the lanes to peer clusters, each requested part, then `Synced`.
    ///
    /// # Errors
    /// Fails if the server requests an invalid service key.
    pub fn initial_changes(&self, mut want: wire::Want) -> Result<Vec<CatalogChange>, InvalidMessage> {
        let services = sealane_proto::convert::field::list::<ServiceKey>(
            std::mem::take(&mut want.shards),
            "want.shards",
        )?;
        let mut out = self.wanted_changes(&want, services);
        out.push(CatalogChange::Synced { services: self.catalog.shards.keys().cloned().collect() });
        Ok(out)
    }

    /// The health of the lanes, the cluster-wide parts that `want` names, and these services in full.
    pub(super) fn wanted_changes(&self, want: &wire::Want, services: Vec<ServiceKey>) -> Vec<CatalogChange> {
        let own = &self.own;
        // Always send the lane verdicts (whether each peer cluster is reachable) first, even if there are none: this clears
        // those of the last session.
        let mut out = vec![put_lanes(self.lanes.iter())];
        if want.profile {
            out.push(self.put_profile());
        }
        if want.bundle {
            out.push(CatalogChange::PutBundle { bundle: own.bundle.clone() });
        }
        if want.gateways {
            out.push(CatalogChange::PutGateways { gateways: self.gateways.clone() });
        }
        if want.interest {
            out.push(self.put_interest());
        }
        for service in services {
            if let Some(shard) = self.catalog.shards.get(&service) {
                whole_shard(&service, self.export(shard), shard, &mut out);
            }
        }
        out
    }

    /// The gateway addresses that other clusters probe, truncated because the servers refuse a cluster profile with too
    /// many.
    fn probes(&self) -> &[GatewayAddress] {
        &self.own.gateways[..self.own.gateways.len().min(MAX_PROBES)]
    }

    fn put_profile(&self) -> CatalogChange {
        let own = &self.own;
        let (network, locality, probes) = (own.network.clone(), own.locality.clone(), self.probes().to_vec());
        CatalogChange::PutProfile { network, locality, probes }
    }

    /// The catalog changes from `before` to this catalog. A service in `refused` is incomplete on the servers, so it is
    /// resent in full when it changes.
    pub fn changes_since(
        &self,
        before: &CatalogUpload,
        refused: &mut BTreeMap<ServiceKey, Refusal>,
    ) -> Vec<CatalogChange> {
        let mut out = Vec::new();
        let (old, new) = (&before.catalog, &self.catalog);
        if old.interest != new.interest {
            out.push(self.put_interest());
        }
        if before.own.gateways != self.own.gateways {
            out.push(self.put_profile());
        }
        if before.own.bundle != self.own.bundle {
            out.push(CatalogChange::PutBundle { bundle: self.own.bundle.clone() });
        }
        if before.gateways != self.gateways {
            out.push(CatalogChange::PutGateways { gateways: self.gateways.clone() });
        }
        let changed: Vec<&ServiceKey> = shared_map::changed(&old.shards, &new.shards).collect();
        // Send export removals first, to free quota on the servers for the other changes.
        for service in changed.iter().filter(|service| !new.shards.contains_key(**service)) {
            refused.remove(*service);
            out.push(CatalogChange::RemoveExport { service: (*service).clone() });
        }
        for service in changed {
            match new.shards.get(service) {
                Some(shard) if refused.remove(service).is_some() => {
                    whole_shard(service, self.export(shard), shard, &mut out)
                }
                Some(shard) => {
                    let (previous, export) = (old.shards.get(service).map(AsRef::as_ref), self.export(shard));
                    if previous.is_none_or(|previous| before.export(previous) != export) {
                        out.push(CatalogChange::PutExport { service: service.clone(), export });
                    }
                    endpoints_diff(service, previous, shard, &mut out);
                }
                None => {}
            }
        }
        let moved: Vec<_> =
            self.lanes.iter().filter(|(c, l)| before.lanes.get(*c).map(|b| b.0) != Some(l.0)).collect();
        if !moved.is_empty() {
            out.push(put_lanes(moved.into_iter()));
        }
        let gone = before.lanes.keys().filter(|c| !self.lanes.contains_key(*c));
        let targets: BTreeSet<ClusterName> = gone.cloned().collect();
        if !targets.is_empty() {
            out.push(CatalogChange::RemoveLanes { targets });
        }
        out
    }

    /// The catalog change that sets the namespaces that the cluster imports into.
    pub(super) fn put_interest(&self) -> CatalogChange {
        CatalogChange::PutInterest { namespaces: BTreeSet::clone(&self.catalog.interest) }
    }

    /// Returns the catalog changes that resend, in full, each refused service that may now fit the cluster's quota.
    pub fn retry_refused(&self, refused: &mut BTreeMap<ServiceKey, Refusal>) -> Vec<CatalogChange> {
        let mut out = Vec::new();
        for (service, _) in refused.extract_if(.., |_, refusal| is_retryable(refusal)) {
            if let Some(shard) = self.catalog.shards.get(&service) {
                whole_shard(&service, self.export(shard), shard, &mut out);
            }
        }
        out
    }
}

/// Whether the servers may accept a refused catalog change later. One refused as `Forbidden` is never retried.
pub(super) fn is_retryable(refusal: &Refusal) -> bool {
    refusal.code != RefusalCode::Forbidden
}

fn put_lanes<'a>(
    lanes: impl Iterator<Item = (&'a ClusterName, &'a (LaneVerdict, Option<u32>))>,
) -> CatalogChange {
    CatalogChange::PutLanes { lanes: lanes.map(|(c, (verdict, rtt))| (c.clone(), *verdict, *rtt)).collect() }
}

fn whole_shard(service: &ServiceKey, export: Export, shard: &ExportShard, out: &mut Vec<CatalogChange>) {
    out.push(CatalogChange::PutExport { service: service.clone(), export });
    // Remove stale endpoints before adding new ones, so that the service stays within its endpoint limit.
    out.push(CatalogChange::RetainEndpoints {
        service: service.clone(),
        ids: shard.backends.keys().cloned().collect(),
    });
    put_endpoints(service, shard.endpoints(), out);
}

fn endpoints_diff(
    service: &ServiceKey,
    old: Option<&ExportShard>,
    new: &ExportShard,
    out: &mut Vec<CatalogChange>,
) {
    let previous = |id: &EndpointId| old.and_then(|o| o.backends.get(id)).map(|b| &b.endpoint);
    let gone = old.into_iter().flat_map(|o| o.backends.keys()).filter(|id| !new.backends.contains_key(*id));
    let ids: BTreeSet<EndpointId> = gone.cloned().collect();
    if !ids.is_empty() {
        out.push(CatalogChange::RemoveEndpoints { service: service.clone(), ids });
    }
    put_endpoints(service, new.endpoints().filter(|e| previous(&e.id) != Some(e)), out);
}

fn put_endpoints<'a>(
    service: &ServiceKey,
    endpoints: impl Iterator<Item = &'a Endpoint>,
    out: &mut Vec<CatalogChange>,
) {
    let endpoints: Vec<Endpoint> = endpoints.cloned().collect();
    for chunk in endpoints.chunks(MAX_ENDPOINTS_PER_CHANGE) {
        out.push(CatalogChange::PutEndpoints { service: service.clone(), endpoints: chunk.to_vec() });
    }
}

/// The service whose endpoints a change removes. The replacement endpoints should go in the same write.
pub(super) fn removes_endpoints_of(change: &CatalogChange) -> Option<&ServiceKey> {
    match change {
        CatalogChange::RemoveEndpoints { service, .. } | CatalogChange::RetainEndpoints { service, .. } => {
            Some(service)
        }
        _ => None,
    }
}

/// What a catalog change applies to: one service, or a cluster-wide part of the catalog.
#[derive(Debug, Clone)]
pub(super) enum ChangeSubject {
    Service(ServiceKey),
    /// A cluster-wide part of the catalog, such as the trust bundle or the gateways.
    Cluster(&'static str),
}

impl ChangeSubject {
    pub(super) fn of(change: &CatalogChange) -> Self {
        let part = match change {
            CatalogChange::PutExport { service, .. }
            | CatalogChange::RemoveExport { service }
            | CatalogChange::PutEndpoints { service, .. }
            | CatalogChange::RemoveEndpoints { service, .. }
            | CatalogChange::RetainEndpoints { service, .. } => {
                return ChangeSubject::Service(service.clone());
            }
            CatalogChange::PutProfile { .. } => "profile",
            CatalogChange::PutBundle { .. } => "bundle",
            CatalogChange::PutGateways { .. } => "gateways",
            CatalogChange::PutInterest { .. } => "namespaces",
            CatalogChange::PutLanes { .. } | CatalogChange::RemoveLanes { .. } => "lanes",
            CatalogChange::Synced { .. } => "exports",
        };
        ChangeSubject::Cluster(part)
    }

    pub(super) fn service(&self) -> Option<&ServiceKey> {
        match self {
            ChangeSubject::Service(service) => Some(service),
            ChangeSubject::Cluster(_) => None,
        }
    }
}
