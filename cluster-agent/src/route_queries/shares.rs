//! Computes each backend's and each cluster's share of a rule's traffic, from the ready endpoints.
//!
//! It does not model what differs between callers: their zone, and the endpoints that they have ejected.

use sealane_agent_model::index::ClusterIndex;
use sealane_agent_model::proxy_config::{OutboundService, SharedProxyConfig};
use sealane_agent_model::routing::RouteTables;
use sealane_api::routes::{BackendShare, ClusterShare};
use sealane_core::model::service::{FailoverPriority, Port, Protocol};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::view::{CandidateRoute, MILLI_WEIGHT};
use sealane_route::kind::ObjectKind;
use sealane_route::object::{Target, TargetKind};
use sealane_route::priority::{ClusterGroup, EndpointPlace, GroupHealth};
use sealane_route::table::{ActivePolicy, Backend, Rule};
use std::collections::BTreeMap;

/// One cluster's routes and endpoints.
#[derive(Clone, Copy)]
pub(super) struct TrafficModel<'a> {
    pub(super) cluster: &'a ClusterName,
    pub(super) config: &'a SharedProxyConfig,
    pub(super) index: &'a ClusterIndex,
    /// The real tables, or simulated ones.
    pub(super) tables: &'a RouteTables,
}

/// The ready endpoints of one cluster.
#[derive(Debug, Clone, Copy)]
struct ReadyEndpoints<'a> {
    place: EndpointPlace<'a>,
    priority: FailoverPriority,
    count: f64,
}

pub(super) fn rule_name(kind: ObjectKind, rule: &Rule<Backend>) -> String {
    let name = rule.name.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
    format!("{} {} rules[{}]{name}", kind.as_str(), rule.route, rule.index)
}

fn percent(fraction: f64) -> f64 {
    (fraction * 1000.0).round() / 10.0
}

fn share(backend: String, fraction: f64, clusters: Vec<(&str, f64)>) -> BackendShare {
    let cluster = |(name, part): (&str, f64)| ClusterShare {
        cluster: name.to_owned(),
        percent: percent(part * fraction),
    };
    BackendShare {
        backend,
        percent: percent(fraction),
        clusters: clusters.into_iter().map(cluster).collect(),
    }
}

impl<'a> TrafficModel<'a> {
    /// The TCP ports of a Service or an import; `None` if it does not exist.
    pub(super) fn ports(self, parent: &Target) -> Option<impl Iterator<Item = &'a Port> + use<'a>> {
        let ports = match parent.kind {
            TargetKind::Import => &self.config.outbound.get(&parent.service)?.import.ports,
            TargetKind::Service => &self.index.services.get(&parent.service)?.facts.ports,
        };
        Some(ports.iter().filter(|port| port.protocol == Protocol::Tcp))
    }

    pub(super) fn of_rule(self, rule: &Rule<Backend>) -> Vec<BackendShare> {
        let total: f64 = rule.backends.iter().map(|backend| f64::from(backend.weight)).sum();
        let shares = rule.backends.iter().map(|weighted| {
            let clusters = match &weighted.backend {
                Backend::Import { service, port, cluster } => {
                    self.of_import(service, *port, cluster.as_ref())
                }
                Backend::Local { service, .. } => self.of_service(service),
                Backend::Invalid(_) => Vec::new(),
            };
            share(weighted.backend.to_string(), f64::from(weighted.weight) / total.max(1.0), clusters)
        });
        shares.collect()
    }

    /// The share of a port without routes.
    pub(super) fn of_parent(self, parent: &Target, port: u16) -> BackendShare {
        let clusters = match parent.kind {
            TargetKind::Import => self.of_import(&parent.service, port, None),
            TargetKind::Service => self.of_service(&parent.service),
        };
        share(format!("{parent}:{port}"), 1.0, clusters)
    }

    fn of_service(self, service: &ServiceKey) -> Vec<(&'a str, f64)> {
        let is_ready =
            self.index.slices_of(service).any(|(_, slice)| slice.endpoints.iter().any(|e| e.ready));
        is_ready.then(|| (self.cluster.as_str(), 1.0)).into_iter().collect()
    }

    fn of_import(self, service: &ServiceKey, port: u16, only: Option<&ClusterName>) -> Vec<(&'a str, f64)> {
        let parent = Target { kind: TargetKind::Import, service: service.clone() };
        let port = self.ports(&parent).and_then(|mut ports| ports.find(|other| other.port == port));
        let Some((outbound, port)) = self.config.outbound.get(service).zip(port) else { return Vec::new() };
        let mut ready = self.ready_endpoints(outbound, port);
        ready.retain(|endpoints| only.is_none_or(|only| only.as_str() == endpoints.place.cluster));
        let policy = self.tables.routing_for(&parent, None).and_then(|routing| routing.policy.as_ref());
        match policy.filter(|policy| only.is_none() && policy.spec.orders_clusters()) {
            Some(policy) => by_policy(policy, self.cluster.as_str(), &ready),
            None => by_failover_priority(&ready),
        }
    }

    fn ready_endpoints(self, outbound: &'a OutboundService, port: &Port) -> Vec<ReadyEndpoints<'a>> {
        let mut clusters: BTreeMap<&ClusterName, ReadyEndpoints<'a>> = BTreeMap::new();
        for candidate in &outbound.import.candidates {
            let (locality, count) = match &candidate.path {
                CandidateRoute::Direct { locality, ports, .. } => {
                    (locality, ports.get(&port.name).map(|_| 1.0))
                }
                CandidateRoute::Gateway { locality, weights, milli_weights, .. } => {
                    let exact = milli_weights
                        .get(&port.name)
                        .map(|milli| f64::from(*milli) / f64::from(MILLI_WEIGHT));
                    (locality, exact.or(weights.get(&port.name).map(|weight| f64::from(*weight))))
                }
            };
            let priority = outbound.traffic.priority(candidate.tier, true);
            let Some(count) = count.filter(|_| !candidate.draining && priority < FailoverPriority::Draining)
            else {
                continue;
            };
            let (cluster, region) =
                (&candidate.cluster, locality.region.as_ref().map(|region| region.as_str()));
            let place =
                EndpointPlace { cluster: cluster.as_str(), region, is_local: cluster == self.cluster };
            clusters.entry(cluster).or_insert(ReadyEndpoints { place, priority, count: 0.0 }).count += count;
        }
        clusters.into_values().collect()
    }
}

/// Divides by the number of endpoints within the best priority.
fn by_failover_priority<'a>(ready: &[ReadyEndpoints<'a>]) -> Vec<(&'a str, f64)> {
    let best = ready.iter().map(|endpoints| endpoints.priority).min();
    let used = || ready.iter().filter(|endpoints| Some(endpoints.priority) == best);
    let total: f64 = used().map(|endpoints| endpoints.count).sum();
    used().map(|endpoints| (endpoints.place.cluster, endpoints.count / total)).collect()
}

/// Divides between the policy's groups, and within a group by the number of endpoints.
fn by_policy<'a>(policy: &ActivePolicy, own: &str, ready: &[ReadyEndpoints<'a>]) -> Vec<(&'a str, f64)> {
    let mut groups: BTreeMap<ClusterGroup, GroupHealth> = BTreeMap::new();
    for endpoints in ready {
        let health = groups.entry(policy.spec.group_of(endpoints.place)).or_default();
        (health.healthy, health.total) = (health.healthy + endpoints.count, health.total + endpoints.count);
    }
    for (cluster, count) in &policy.unready {
        let region = ready.iter().find(|e| e.place.cluster == cluster).and_then(|e| e.place.region);
        let place = EndpointPlace { cluster, region, is_local: cluster == own };
        groups.entry(policy.spec.group_of(place)).or_default().total += f64::from(*count);
    }
    let groups: Vec<_> = groups.into_iter().collect();
    let shares = policy.spec.shares(&groups);
    let part = |endpoints: &ReadyEndpoints<'a>| {
        let at = groups.iter().position(|(group, _)| *group == policy.spec.group_of(endpoints.place))?;
        (shares[at] > 0.0)
            .then(|| (endpoints.place.cluster, shares[at] * endpoints.count / groups[at].1.healthy))
    };
    ready.iter().filter_map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn shares_follow_the_failover_priority_or_the_policy() {
        let ready = [("east", 1.0), ("north", 1.0), ("west", 3.0)].map(|(cluster, count)| {
            let is_local = cluster == "east";
            let priority = if is_local { FailoverPriority::First } else { FailoverPriority::Next };
            ReadyEndpoints { place: EndpointPlace { cluster, region: None, is_local }, priority, count }
        });
        assert_eq!(by_failover_priority(&ready), [("east", 1.0)]);
        assert_eq!(by_failover_priority(&ready[1..]), [("north", 0.25), ("west", 0.75)]);
        let spec = serde_json::from_value(json!({"spillBelowHealthyPercent": 50})).unwrap();
        let unready = [("east".to_owned(), 3)].into();
        let policy = ActivePolicy { name: String::new(), spec, http_ports: Vec::new(), unready };
        assert_eq!(by_policy(&policy, "east", &ready), [("east", 0.5), ("north", 0.125), ("west", 0.375)]);
    }
}
