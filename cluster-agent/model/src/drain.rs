//! Applies the drains of clusters to an import, for the callers in this cluster. `sealane_route::drain` decides.

use sealane_core::compute::reachability::{ImportDataplane, ReachContext, access};
use sealane_core::model::endpoint::Locality;
use sealane_core::model::service::{Port, Protocol, ServiceType, Tier, TrafficPolicy, allows_tcp_failover};
use sealane_core::name::ClusterName;
use sealane_core::view::{Candidate, CandidateRoute, Import};
use sealane_route::drain::{DrainObstacle, DrainPlace, DrainedCluster, PortDrain};
use sealane_route::local_name::LocalPods;
use sealane_route::table::Routing;
use std::collections::{BTreeMap, BTreeSet};

/// The drains of this cluster and its partners.
pub type Drains = BTreeMap<ClusterName, DrainedCluster>;

/// What the drains do to one import.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ImportDrain {
    /// The TCP ports whose calls move or whose pinned connections may close, by number.
    pub ports: BTreeMap<u16, PortDrain>,
    /// The drained clusters that keep the calls of a port, each with the reason.
    pub obstacles: BTreeMap<(ClusterName, u16), DrainObstacle>,
    /// The clusters that lose all calls of all ports. Only these drains can be expressed without a proxy that knows drains.
    pub complete: BTreeSet<ClusterName>,
}

/// The facts besides the import that its drain depends on.
#[derive(Clone, Copy)]
pub struct DrainInputs<'a> {
    /// This cluster.
    pub own: &'a ClusterName,
    /// The real drains, or simulated ones.
    pub drains: &'a Drains,
    /// Whether a cluster has gateways.
    pub has_gateways: &'a dyn Fn(&ClusterName) -> bool,
}

impl ImportDrain {
    /// Plans the drains of an import, with its routes and policy; `None` if none of its exporters is drained.
    #[must_use]
    pub fn plan(
        inputs: DrainInputs<'_>,
        import: &Import,
        traffic: TrafficPolicy,
        routing: Option<&Routing>,
    ) -> Option<Self> {
        inputs.drains.keys().find(|cluster| import.clusters.contains(*cluster))?;
        Some(Self::plan_ports(inputs, import, traffic, routing, None))
    }

    /// Plans the drains for calls to the local name of a Service that this cluster does not export; `None` unless it is drained.
    #[must_use]
    pub fn plan_unexported(
        inputs: DrainInputs<'_>,
        import: &Import,
        routing: Option<&Routing>,
    ) -> Option<Self> {
        let drain = Some(*inputs.drains.get(inputs.own)?);
        let own = DrainPlace {
            cluster: inputs.own,
            region: None,
            is_local: true,
            is_serving: true,
            zones: BTreeSet::new(),
            drain,
        };
        let routing = routing.map(|routing| Routing {
            ports: routing.ports.clone(),
            policy: routing.policy.as_ref().map(|policy| LocalPods::Preferred.cluster_order(policy)),
        });
        Some(Self::plan_ports(inputs, import, TrafficPolicy::Local, routing.as_ref(), Some(&own)))
    }

    /// `unexported` is a place besides the import's exporters.
    fn plan_ports(
        inputs: DrainInputs<'_>,
        import: &Import,
        traffic: TrafficPolicy,
        routing: Option<&Routing>,
        unexported: Option<&DrainPlace<'_>>,
    ) -> Self {
        let policy = routing.and_then(|routing| routing.policy.as_ref()).map(|policy| &policy.spec);
        let context = ReachContext::of(import, ImportDataplane::KubeProxy, inputs.has_gateways);
        let mut drain = ImportDrain::default();
        for port in &import.ports {
            let mut places = places(inputs, import, port, &context);
            places.extend(unexported.cloned());
            let restriction = DrainObstacle::restriction(
                policy,
                is_http(port, routing),
                allows_tcp_failover(&import.annotations),
            );
            let (plan, obstacles) = match import.service_type {
                ServiceType::ClusterSetIp => PortDrain::plan(&places, policy, traffic, restriction),
                ServiceType::Headless => {
                    let drained = places.iter().filter(|place| place.drain.is_some());
                    (
                        PortDrain::default(),
                        drained.map(|place| (place.cluster.clone(), DrainObstacle::Headless)).collect(),
                    )
                }
            };
            drain.obstacles.extend(obstacles.into_iter().map(|(cluster, why)| ((cluster, port.port), why)));
            let emptied = plan.clusters.iter().filter(|(_, drained)| drained.keep_percent == 0);
            drain.complete.extend(emptied.map(|(cluster, _)| cluster.clone()));
            // Routes pin calls to an import, never to a local name.
            let closes_pinned = unexported.is_none() && !plan.pinned_only.is_empty();
            if port.protocol == Protocol::Tcp && (!plan.clusters.is_empty() || closes_pinned) {
                drain.ports.insert(port.port, plan);
            }
        }
        drain.complete.retain(|cluster| drain.obstacles.keys().all(|(kept, _)| kept != cluster));
        drain
    }

    /// The import for kube-proxy and for proxies that do not know drains. A cluster that loses all calls is marked as draining,
    /// and another cluster that must not get them as avoided.
    #[must_use]
    pub fn mark(&self, import: &Import) -> Import {
        let mut marked = import.clone();
        for candidate in marked.candidates.iter_mut().filter(|_| !self.complete.is_empty()) {
            candidate.draining |= self.complete.contains(&candidate.cluster);
            if candidate.tier == Tier::Remote
                && self.ports.values().any(|port| port.excluded.contains(&candidate.cluster))
            {
                candidate.tier = Tier::Avoided;
            }
        }
        marked.candidates.sort();
        marked
    }
}

/// Whether calls to a port are requests. A route's kind takes precedence over the port's declaration.
fn is_http(port: &Port, routing: Option<&Routing>) -> bool {
    let has_routes = routing.is_some_and(|routing| routing.ports.contains_key(&port.port));
    port.protocol == Protocol::Tcp
        && (routing.is_some_and(|routing| routing.declares_http(port.port))
            || (port.is_http() && !has_routes))
}

fn locality_of(candidate: &Candidate) -> &Locality {
    let (CandidateRoute::Direct { locality, .. } | CandidateRoute::Gateway { locality, .. }) =
        &candidate.path;
    locality
}

/// The region of a candidate.
pub(crate) fn region_of(candidate: &Candidate) -> Option<&str> {
    Some(locality_of(candidate).region.as_ref()?.as_str())
}

/// The clusters that have a candidate for a port.
fn places<'a>(
    inputs: DrainInputs<'_>,
    import: &'a Import,
    port: &Port,
    context: &ReachContext,
) -> Vec<DrainPlace<'a>> {
    let has_port = |candidate: &&Candidate| match &candidate.path {
        CandidateRoute::Direct { ports, .. } => ports.contains_key(&port.name),
        CandidateRoute::Gateway { weights, .. } => weights.contains_key(&port.name),
    };
    let mut places = BTreeMap::new();
    for candidate in import.candidates.iter().filter(has_port) {
        let cluster = &candidate.cluster;
        let place = places.entry(cluster).or_insert_with(|| DrainPlace {
            cluster,
            region: region_of(candidate),
            is_local: cluster == inputs.own,
            is_serving: false,
            zones: BTreeSet::new(),
            drain: inputs.drains.get(cluster).copied(),
        });
        let access = access(import, candidate, context);
        let is_serving = !candidate.draining
            && candidate.tier != Tier::Avoided
            && (access.with_sidecar.is_ok() || access.without_sidecar.is_ok());
        place.is_serving |= is_serving;
        place
            .zones
            .extend(Some(locality_of(candidate)).filter(|locality| is_serving && locality.zone.is_some()));
    }
    places.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy_config::testing::{gateway_candidate, import, name};

    #[test]
    fn the_drain_of_a_sole_exporter_moves_no_call_but_may_close_pinned_connections() {
        let import = import("shop/v1", vec![gateway_candidate("west", Tier::Remote)]);
        for (close_after_ms, planned_ports) in [(None, 0), (Some(1_000), 1)] {
            let drain = DrainedCluster { close_after_ms, ..DrainedCluster::default() };
            let (own, drains) = (name("east"), Drains::from([(name("west"), drain)]));
            let inputs = DrainInputs { own: &own, drains: &drains, has_gateways: &|_| true };
            let plan = ImportDrain::plan(inputs, &import, TrafficPolicy::Local, None).unwrap();
            let expected = PortDrain { pinned_only: drains, ..PortDrain::default() };
            assert_eq!(Vec::from_iter(plan.ports.values()), vec![&expected; planned_ports]);
            assert_eq!(plan.mark(&import), *import);
        }
    }
}
