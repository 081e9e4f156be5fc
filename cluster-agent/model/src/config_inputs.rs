//! What the proxies' configuration and the route tables are computed from.

use crate::catalog::{LocalCatalog, LocalCluster};
use crate::foreign::ForeignConfig;
use crate::lanes::LaneVerdicts;
use crate::view::CachedView;
use sealane_core::model::service::Tier;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::LaneVerdict;
use sealane_core::view::Import;
use sealane_route::drain::DrainedCluster;
use std::sync::Arc;

/// The inputs of the configuration that all proxies share.
#[derive(Debug)]
pub struct ProxyConfigInputs<'a> {
    /// The local cluster's settings.
    pub own: &'a LocalCluster,
    /// The cluster's current view.
    pub cached_view: &'a CachedView,
    /// The cluster's current catalog.
    pub catalog: &'a Arc<LocalCatalog>,
    /// Whether each other cluster is reachable from this one, according to the probes.
    pub verdicts: &'a Arc<LaneVerdicts>,
    /// The accepted ForeignMeshes and ForeignServices.
    pub foreign: &'a Arc<ForeignConfig>,
}

impl<'a> ProxyConfigInputs<'a> {
    /// The import of a service, unless a ForeignService hides it.
    pub(crate) fn import(&self, service: &ServiceKey) -> Option<&'a Arc<Import>> {
        self.cached_view.import(service).filter(|_| !self.foreign.hidden_imports.contains(service))
    }

    /// The drain of this cluster or of a partner.
    pub(crate) fn drain(&self, cluster: &ClusterName) -> Option<DrainedCluster> {
        self.cached_view.peer(cluster)?.drain.as_deref().map(DrainedCluster::from)
    }
}

/// Applies this cluster's probe results to an import: endpoints and gateways in an unreachable cluster become a last resort
/// immediately, even if the servers are unreachable. The servers compute the same result from the same probe results.
#[must_use]
pub fn apply_lane_verdicts(import: &Arc<Import>, verdicts: &LaneVerdicts) -> Arc<Import> {
    let tier =
        |cluster: &ClusterName, tier: Tier| match (tier, verdicts.get(cluster).map(|(verdict, _)| verdict)) {
            (Tier::Remote, Some(LaneVerdict::Down)) => Tier::Avoided,
            (Tier::Avoided, Some(LaneVerdict::Up)) => Tier::Remote,
            (same, _) => same,
        };
    if import.candidates.iter().all(|c| tier(&c.cluster, c.tier) == c.tier) {
        return import.clone();
    }
    let mut import = Import::clone(import);
    for candidate in &mut import.candidates {
        candidate.tier = tier(&candidate.cluster, candidate.tier);
    }
    import.candidates.sort();
    Arc::new(import)
}
