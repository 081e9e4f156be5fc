//! What routing needs to know of an import or an export. Most endpoint changes leave it equal, so nothing is compiled again.

use super::federated::ReceivedObjects;
use crate::config_inputs::ProxyConfigInputs;
use crate::drain::{Drains, region_of};
use sealane_core::model::routing::FederatedRouting;
use sealane_core::model::service::{Port, ServiceType, Tier, allows_tcp_failover};
use sealane_core::name::{ClusterName, ServiceKey, ServiceName};
use sealane_core::state::LaneVerdict;
use sealane_core::view::{CandidateRoute, ExportStatus, Import, UnreachableReason};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Whether an exporting cluster can take calls from this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Availability {
    Serving,
    /// It has no ready endpoint.
    Empty,
    /// It is withdrawn or unreachable, or its identity grant does not cover the service.
    Lost,
}

/// One exporting cluster of an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ExporterFacts {
    pub(super) availability: Availability,
    /// The share of its calls that stays; 100 unless it is drained.
    pub(super) keep_percent: u8,
    /// Whether it is this cluster, or its endpoints are dialed directly. This cluster's gateways forward to no such cluster.
    pub(super) is_direct: bool,
    pub(super) is_local: bool,
    pub(super) region: Option<Box<str>>,
}

/// An import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ImportFacts {
    pub(super) is_headless: bool,
    pub(super) allows_tcp_failover: bool,
    pub(super) ports: Vec<Port>,
    /// The exporting clusters.
    pub(super) exporters: BTreeMap<ClusterName, ExporterFacts>,
    /// The objects in force, unless this cluster owns the service and is their only sender.
    pub(super) received: Option<Arc<ReceivedObjects>>,
    /// The endpoints that are not ready, by cluster, as far as the servers report them.
    pub(super) unready: BTreeMap<ClusterName, u32>,
}

impl ImportFacts {
    /// The facts of an import with this cluster's own endpoints and probe results. Objects that `before` has are not parsed again.
    pub(super) fn of(
        config: &ProxyConfigInputs<'_>,
        import: &Import,
        drains: &Drains,
        before: Option<&Self>,
    ) -> Self {
        let (service, own) = (&import.service, &config.own.cluster);
        let owner = config.cached_view.export(service).and_then(|status| status.routing_owner.as_ref());
        let is_only_own = |sent: &FederatedRouting| {
            sent.cluster == *own && sent.senders.len() <= 1 && owner.is_none_or(|owner| owner == own)
        };
        let received = import.routing.as_ref().filter(|sent| !is_only_own(sent)).map(|sent| {
            ReceivedObjects::of(
                service,
                own,
                sent.clone(),
                before.and_then(|before| before.received.as_ref()),
            )
        });
        ImportFacts {
            is_headless: import.service_type == ServiceType::Headless,
            allows_tcp_failover: allows_tcp_failover(&import.annotations),
            ports: import.ports.clone(),
            exporters: exporters(config, import, drains),
            received,
            unready: import.routing.as_ref().map(|routing| routing.unready.clone()).unwrap_or_default(),
        }
    }
}

fn exporters(
    config: &ProxyConfigInputs<'_>,
    import: &Import,
    drains: &Drains,
) -> BTreeMap<ClusterName, ExporterFacts> {
    use UnreachableReason::{ClusterWithdrawn, NoBundle, NoGateway, OutsideIdentityGrant};
    let without_candidates = |cluster: &ClusterName| {
        let is_lost = matches!(config.verdicts.get(cluster), Some((LaneVerdict::Down, _)))
            || matches!(
                import.unreached.get(cluster),
                Some(ClusterWithdrawn | NoBundle | NoGateway | OutsideIdentityGrant)
            );
        let is_local = *cluster == config.own.cluster;
        let facts = ExporterFacts {
            availability: if is_lost { Availability::Lost } else { Availability::Empty },
            keep_percent: drains.get(cluster).map_or(100, |drain| drain.keep_percent),
            is_direct: is_local,
            is_local,
            region: None,
        };
        (cluster.clone(), facts)
    };
    let mut exporters: BTreeMap<_, _> = import.clusters.iter().map(without_candidates).collect();
    let mut behind_gateways = BTreeSet::new();
    for candidate in &import.candidates {
        let Some(exporter) = exporters.get_mut(&candidate.cluster) else { continue };
        if candidate.tier == Tier::Avoided {
            exporter.availability = Availability::Lost;
        } else if !candidate.draining {
            exporter.availability = Availability::Serving;
        }
        if matches!(candidate.path, CandidateRoute::Gateway { .. }) {
            behind_gateways.insert(&candidate.cluster);
        }
        exporter.is_direct = !behind_gateways.contains(&candidate.cluster);
        exporter.region = exporter.region.take().or_else(|| region_of(candidate).map(Box::from));
    }
    exporters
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
    /// The Service backends of its routes that select only its own pods.
    pub(super) parent_subsets: BTreeSet<ServiceName>,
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
            parent_subsets: spec
                .routing
                .iter()
                .flat_map(|object| object.parent_subsets.iter().cloned())
                .collect(),
            status: config.cached_view.export(service).cloned(),
        })
    }

    /// The owner of the service, if it is another cluster.
    pub(super) fn other_owner(&self) -> Option<&ClusterName> {
        self.status.as_ref()?.routing_owner.as_ref().filter(|owner| **owner != self.cluster)
    }
}
