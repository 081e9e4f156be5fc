//! The backends of an import for clients without a proxy, and the subset that kube-proxy may use.
//!
//! kube-proxy balances evenly over all endpoints it sees and has no priorities. So for each port and IP family only the
//! best priority is selected. With the `local` traffic policy the order is: this cluster's endpoints, other clusters',
//! draining ones, those behind a down lane. With zone preference, hints mark the endpoints of each zone. Unselected
//! backends are still published, for DNS and for operators. For [another network](super::remote_networks), the backends
//! are the local gateways that lead there.

use super::remote_networks::RemoteClusterRoute;
use sealane_agent_model::catalog::EXIT_ADDRESS;
use sealane_agent_model::desired::{DesiredInputs, family_of};
use sealane_agent_model::proxy_config::OutboundService;
use sealane_core::model::endpoint::Locality;
use sealane_core::model::service::{
    FailoverPriority, InternalTrafficPolicy, IpFamily, ServiceType, Tier, TrafficPolicy,
};
use sealane_core::name::{ClusterName, EndpointId, Hostname, PortName, TopologyName};
use sealane_core::view::{Candidate, CandidateRoute};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// One backend of an import's EndpointSlices.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SliceBackend {
    /// The backend's failover tier.
    pub tier: Tier,
    /// Whether the backend's pod is terminating but still serving.
    pub draining: bool,
    /// The backend's cluster.
    pub cluster: ClusterName,
    /// The backend's IP address.
    pub address: IpAddr,
    /// The target port for each import port that its cluster serves.
    pub ports: BTreeMap<PortName, u16>,
    /// The backend's zone.
    pub zone: Option<TopologyName>,
    /// Whether this cluster has nodes in the backend's zone.
    pub in_local_zone: bool,
    /// The backend's hostname.
    pub hostname: Option<Hostname>,
    /// The backend's node, for local endpoints only.
    pub node: Option<String>,
    /// Whether the backend is a gateway of this cluster, whose gateway ports lead to `cluster`.
    pub is_gateway: bool,
}

/// The sorted backends of an import that are reached without a gateway. Local ones get their node from the catalog.
#[must_use]
pub fn direct_backends(
    sources: &DesiredInputs,
    outbound: &OutboundService,
    own: &ClusterName,
) -> Vec<SliceBackend> {
    let import = outbound.marked_import();
    let shard = sources.common.catalog.shards.get(&import.service);
    let node =
        |id: &EndpointId| shard.and_then(|shard| shard.backends.get(id)?.node.as_deref().map(str::to_owned));
    let zones = &sources.common.catalog.zones;
    let made = import.candidates.iter().filter_map(|candidate| {
        let (id, backend) = direct_backend(candidate, zones)?;
        let node = if candidate.cluster == *own { node(id) } else { None };
        Some(SliceBackend { node, ..backend })
    });
    let mut backends: Vec<SliceBackend> = made.collect();
    backends.sort();
    backends.dedup();
    backends
}

fn direct_backend<'a>(
    candidate: &'a Candidate,
    zones: &BTreeSet<Locality>,
) -> Option<(&'a EndpointId, SliceBackend)> {
    match &candidate.path {
        CandidateRoute::Direct { id, address, ports, locality, hostname, .. } => {
            let backend = SliceBackend {
                tier: candidate.tier,
                draining: candidate.draining,
                cluster: candidate.cluster.clone(),
                address: *address,
                ports: ports.clone(),
                zone: locality.zone.clone(),
                in_local_zone: zones.contains(locality),
                hostname: hostname.clone(),
                node: None,
                is_gateway: false,
            };
            (*address != EXIT_ADDRESS).then_some((id, backend))
        }
        CandidateRoute::Gateway { .. } => None,
    }
}

/// The best failover priority among an import's backends, by port and IP family. kube-proxy gets only the backends with that
/// priority.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ActivePriorities {
    traffic: TrafficPolicy,
    /// Whether the import's `internalTrafficPolicy` is `Local`, which restricts clients to endpoints in their own cluster.
    local_only: bool,
    best: BTreeMap<(PortName, IpFamily), FailoverPriority>,
}

impl ActivePriorities {
    /// Selects the best failover priority for each port and IP family. kube-proxy does not serve headless imports, and with
    /// `internalTrafficPolicy: Local` it gets only this cluster's endpoints.
    #[must_use]
    pub fn of(outbound: &OutboundService, backends: &[SliceBackend]) -> Self {
        let import = &outbound.import;
        let local_only = import.internal_traffic_policy == InternalTrafficPolicy::Local;
        let mut chosen = ActivePriorities { traffic: outbound.traffic, local_only, best: BTreeMap::new() };
        if import.service_type == ServiceType::Headless {
            return chosen;
        }
        for backend in backends {
            let Some(priority) = chosen.priority(backend.tier, backend.draining) else { continue };
            for port in backend.ports.keys() {
                let best = chosen.best.entry((port.clone(), family_of(backend.address))).or_insert(priority);
                *best = priority.min(*best);
            }
        }
        chosen
    }

    /// The failover priority of a backend; `None` if it is never used. It ignores zones, because topology hints handle them
    /// per node.
    fn priority(&self, tier: Tier, draining: bool) -> Option<FailoverPriority> {
        let excluded = self.local_only && tier != Tier::Local;
        let priority = self.traffic.priority(tier, true);
        (!excluded).then_some(if draining { priority.of_draining() } else { priority })
    }

    /// Splits a backend's ports into those for which kube-proxy may use it (`true`) and the others (`false`).
    #[must_use]
    pub fn split(&self, backend: &SliceBackend) -> [(bool, BTreeMap<PortName, u16>); 2] {
        let (family, priority) = (family_of(backend.address), self.priority(backend.tier, backend.draining));
        let (chosen, rest) =
            backend.ports.iter().map(|(name, port)| (name.clone(), *port)).partition(|(name, _)| {
                priority.is_some() && self.best.get(&(PortName::clone(name), family)).copied() == priority
            });
        [(true, chosen), (false, rest)]
    }

    /// Splits gateway ports on which no gateway listens yet into those that kube-proxy may use (`true`) and the others. A
    /// port counts as usable unless another priority is active for it, so that gateways are later added to the slice where
    /// they will be used.
    #[must_use]
    pub fn split_without_gateways(
        &self,
        route: &RemoteClusterRoute,
        gateway_ports: BTreeMap<PortName, u16>,
    ) -> [(bool, BTreeMap<PortName, u16>); 2] {
        let priority = self.priority(route.tier, route.draining);
        let is_next = |name: &PortName| {
            let best = self.best.get(&(name.clone(), route.family));
            priority.is_some_and(|priority| best.is_none_or(|best| *best == priority))
        };
        let (chosen, rest) = gateway_ports.into_iter().partition(|(name, _)| is_next(name));
        [(true, chosen), (false, rest)]
    }
}
