//! What routing needs to know of an import or an export. Most endpoint changes leave it equal, so nothing is compiled again.

use super::federated::ReceivedObjects;
use crate::config_inputs::{ProxyConfigInputs, apply_lane_verdicts};
use sealane_core::model::service::{Port, ServiceType, Tier};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::LaneVerdict;
use sealane_core::view::{CandidateRoute, ExportStatus, Import, Standing, UnreachableReason};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ImportFacts {
    pub(super) is_headless: bool,
    pub(super) ports: Vec<Port>,
    /// The exporting clusters.
    pub(super) clusters: BTreeSet<ClusterName>,
    /// This cluster, and those whose endpoints are dialed directly. This cluster's gateways forward to none of them.
    pub(super) direct_clusters: BTreeSet<ClusterName>,
    /// The objects that another cluster sent.
    pub(super) received: Option<Arc<ReceivedObjects>>,
    /// Whether that cluster is withdrawn, or unreachable from here.
    pub(super) is_sender_down: bool,
    /// The endpoints that are not ready, by cluster, as far as the servers report them.
    pub(super) unready: BTreeMap<ClusterName, u32>,
}

impl ImportFacts {
    /// The facts of an import; `None` if the service is not imported. Objects that `before` has are not parsed again.
    pub(super) fn of(
        config: &ProxyConfigInputs<'_>,
        service: &ServiceKey,
        before: Option<&Self>,
    ) -> Option<Self> {
        let (import, own) = (config.import(service)?, &config.own.cluster);
        let sent =
            import.routing.as_ref().filter(|r| r.cluster != *own && import.clusters.contains(&r.cluster));
        let received = sent.map(|sent| match before.and_then(|before| before.received.as_ref()) {
            Some(parsed) if parsed.is_parsed_from(sent) => parsed.clone(),
            _ => Arc::new(ReceivedObjects::parse(service, sent.clone())),
        });
        let is_direct = |cluster: &&ClusterName| {
            let mut paths = import.candidates.iter().filter(|c| c.cluster == **cluster).peekable();
            *cluster == own
                || (paths.peek().is_some() && paths.all(|c| matches!(c.path, CandidateRoute::Direct { .. })))
        };
        Some(ImportFacts {
            is_headless: import.service_type == ServiceType::Headless,
            ports: import.ports.clone(),
            clusters: import.clusters.clone(),
            direct_clusters: import.clusters.iter().filter(is_direct).cloned().collect(),
            received,
            is_sender_down: sent.is_some_and(|sent| is_down(config, import, &sent.cluster)),
            unready: import.routing.as_ref().map(|routing| routing.unready.clone()).unwrap_or_default(),
        })
    }

    /// The other cluster that sent routes or a policy.
    pub(super) fn sender(&self) -> Option<&ClusterName> {
        self.received.as_ref().map(|received| received.sender())
    }
}

fn is_down(config: &ProxyConfigInputs<'_>, import: &Arc<Import>, cluster: &ClusterName) -> bool {
    use UnreachableReason::{ClusterWithdrawn, NoBundle, NoGateway};
    let import = apply_lane_verdicts(import, config.verdicts);
    let mut candidates = import.candidates.iter().filter(|c| c.cluster == *cluster).peekable();
    config.cached_view.peer(cluster).is_some_and(|peer| peer.standing == Standing::Withdrawn)
        || matches!(config.verdicts.get(cluster), Some((LaneVerdict::Down, _)))
        || matches!(import.unreached.get(cluster), Some(ClusterWithdrawn | NoBundle | NoGateway))
        || (candidates.peek().is_some() && candidates.all(|candidate| candidate.tier == Tier::Avoided))
}

/// A valid export of this cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ExportFacts {
    /// This cluster.
    pub(super) cluster: ClusterName,
    pub(super) is_headless: bool,
    pub(super) ports: Vec<Port>,
    /// The number of endpoints that are not ready.
    pub(super) unready: u32,
    /// What the servers say of the export.
    pub(super) status: Option<Arc<ExportStatus>>,
}

impl ExportFacts {
    pub(super) fn of(config: &ProxyConfigInputs<'_>, service: &ServiceKey) -> Option<Self> {
        let shard = config.catalog.shards.get(service)?;
        let spec = shard.export.spec.as_ref().ok()?;
        Some(ExportFacts {
            cluster: config.own.cluster.clone(),
            is_headless: spec.service_type == ServiceType::Headless,
            ports: spec.ports.clone(),
            unready: shard.endpoints().map(|endpoint| u32::from(!endpoint.ready)).sum(),
            status: config.cached_view.export(service).cloned(),
        })
    }

    /// The other cluster that has the right to send routes for this service.
    pub(super) fn other_owner(&self) -> Option<&ClusterName> {
        self.status.as_ref()?.routing_owner.as_ref().filter(|owner| **owner != self.cluster)
    }
}
