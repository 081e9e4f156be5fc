//! Merges a local Service with the import of the same name, for `sealane.dev/local-name: clusterset`. Proxies and `explain` both use it.
//!
//! A port that both have gets the Service's own endpoints, and the import's endpoints in other clusters. So the local pods need no
//! export, no sidecar and no gateway.

use crate::policy::{ClusterEntry, LOCAL_CLUSTER, TrafficPolicySpec};
use crate::table::{ActivePolicy, Backend, PortRoutes, Routing};
use sealane_core::model::service::TrafficPolicy;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::view::{Import, UnreachableReason};
use std::net::SocketAddr;

/// The place of the local pods among the import's endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalPods {
    /// The cluster exports the Service, so the import's settings rank them.
    Exported,
    /// It does not. They come first, and the import is their failover.
    Preferred,
    /// The export is invalid or lacks its required policy, and another cluster exports the service. They get no calls.
    Excluded,
}

impl LocalPods {
    /// The place of the pods in the cluster `own`.
    #[must_use]
    pub fn of(import: &Import, own: &ClusterName, is_export_invalid: bool) -> Self {
        let lacks_policy = import.unreached.get(own) == Some(&UnreachableReason::MissingPolicy);
        if (is_export_invalid || lacks_policy) && import.clusters.iter().any(|cluster| cluster != own) {
            LocalPods::Excluded
        } else if import.clusters.contains(own) {
            LocalPods::Exported
        } else {
            LocalPods::Preferred
        }
    }

    /// The traffic policy for the merged endpoints, given the import's.
    #[must_use]
    pub fn traffic(self, of_import: TrafficPolicy) -> TrafficPolicy {
        if self == LocalPods::Preferred { TrafficPolicy::Local } else { of_import }
    }

    /// The TrafficPolicy that orders the clusters of the merged endpoints, given the import's.
    #[must_use]
    pub fn cluster_order(self, of_import: &ActivePolicy) -> ActivePolicy {
        let mut policy = of_import.clone();
        let entries = &mut policy.spec.clusters;
        if self == LocalPods::Preferred && !entries.is_empty() {
            entries.iter_mut().for_each(|entry| entry.priority = entry.priority.saturating_add(1));
            entries
                .insert(0, ClusterEntry { name: Some(LOCAL_CLUSTER.to_owned()), ..ClusterEntry::default() });
        }
        policy
    }
}

/// The TrafficPolicy for requests to the local name: the Service's own, unless it only limits the called pods. The import's
/// `failoverOnErrors` holds either way.
fn merge_policies(own: Option<&ActivePolicy>, import: Option<&ActivePolicy>) -> Option<ActivePolicy> {
    let has_caller_settings = |policy: &&ActivePolicy| {
        let for_callers = TrafficPolicySpec { rate_limit: None, ..policy.spec.clone() };
        for_callers != TrafficPolicySpec::default()
    };
    let mut policy = own.filter(has_caller_settings).or(import).or(own)?.clone();
    let of_import = import.and_then(|import| import.spec.failover_on_errors);
    policy.spec.failover_on_errors = of_import.or(policy.spec.failover_on_errors);
    Some(policy)
}

/// The routes and the policy for calls to the local name. A port without routes of its own gets the import's.
///
/// `shared_port` gives the local address of a port that both have. In the import's routes, the import itself becomes that address,
/// so that they too reach all local pods.
#[must_use]
pub fn merge_routing(
    service: &ServiceKey,
    own: Option<&Routing>,
    import: Option<&Routing>,
    shared_port: impl Fn(u16) -> Option<SocketAddr>,
) -> Routing {
    let mut localize = |backend: &Backend| match backend {
        Backend::Import { service: named, port, cluster: None } if named == service => shared_port(*port)
            .map_or_else(|| backend.clone(), |address| Backend::Local { service: service.clone(), address }),
        _ => backend.clone(),
    };
    let mut ports = own.map(|own| own.ports.clone()).unwrap_or_default();
    for (port, routes) in import.iter().flat_map(|import| &import.ports) {
        if shared_port(*port).is_some() && !ports.contains_key(port) {
            let rules = routes.rules.iter().map(|rule| rule.map(&mut localize)).collect();
            ports.insert(*port, PortRoutes { kind: routes.kind, rules });
        }
    }
    let [own, import] = [own, import].map(|routing| routing?.policy.as_ref());
    Routing { ports, policy: merge_policies(own, import) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kind::ObjectKind;
    use crate::priority::EndpointPlace;
    use crate::table::{Rule, WeightedBackend};
    use serde_json::{Value, json};

    fn policy(name: &str, spec: Value) -> ActivePolicy {
        let spec = serde_json::from_value(spec).unwrap();
        ActivePolicy { name: name.to_owned(), spec, http_ports: vec![80], unready: Default::default() }
    }

    fn import(service: &str, port: u16) -> Backend {
        Backend::Import { service: service.parse().unwrap(), port, cluster: None }
    }

    fn routing(ports: &[(u16, Backend)]) -> Routing {
        let routes = |backend: &Backend| {
            let rule = Rule {
                route: "shop/cart".to_owned(),
                index: 0,
                name: None,
                matches: Vec::new(),
                server_names: Vec::new(),
                filters: Default::default(),
                backends: vec![WeightedBackend {
                    backend: backend.clone(),
                    weight: 1,
                    filters: Default::default(),
                }],
                timeouts: Default::default(),
                retry: None,
                policies: Vec::new(),
                session_persistence: None,
            };
            PortRoutes { kind: ObjectKind::HttpRoute, rules: vec![rule] }
        };
        Routing {
            ports: ports.iter().map(|(port, backend)| (*port, routes(backend))).collect(),
            policy: None,
        }
    }

    #[test]
    fn a_shared_port_without_own_routes_gets_those_of_the_import() {
        let service: ServiceKey = "shop/cart".parse().unwrap();
        let shared = |port: u16| (port < 90).then(|| SocketAddr::from(([10, 96, 0, 1], port)));
        let (own, other) = ((81, import("shop/cart", 81)), (82, import("shop/v2", 80)));
        let of_import = routing(&[
            (80, import("shop/cart", 80)),
            (81, import("shop/v2", 80)),
            other.clone(),
            (90, import("shop/cart", 80)),
        ]);
        let local = (80, Backend::Local { service: service.clone(), address: shared(80).unwrap() });
        assert_eq!(
            merge_routing(&service, Some(&routing(std::slice::from_ref(&own))), Some(&of_import), shared),
            routing(&[local, own, other])
        );
    }

    #[test]
    fn an_own_policy_wins_unless_it_is_only_a_rate_limit() {
        let of_import = policy("import", json!({"failoverOnErrors": false}));
        for (spec, expected) in [
            (json!({"affinity": {"header": "user"}}), "own"),
            (json!({"rateLimit": {"perCaller": 1}}), "import"),
        ] {
            let merged = merge_policies(Some(&policy("own", spec)), Some(&of_import)).unwrap();
            assert_eq!((merged.name.as_str(), merged.spec.failover_on_errors), (expected, Some(false)));
        }
    }

    #[test]
    fn unexported_pods_come_before_the_clusters_of_the_policy() {
        let of_import =
            policy("import", json!({"clusters": [{"name": "west"}, {"name": "north", "priority": 1}]}));
        let priorities = |pods: LocalPods| {
            let spec = pods.cluster_order(&of_import).spec;
            ["east", "west", "north"].map(|cluster| {
                spec.group_of(EndpointPlace { cluster, region: None, is_local: cluster == "east" }).priority
            })
        };
        assert_eq!(priorities(LocalPods::Preferred), [0, 1, 2]);
        assert_eq!(priorities(LocalPods::Exported), [u16::MAX, 0, 1]);
    }
}
