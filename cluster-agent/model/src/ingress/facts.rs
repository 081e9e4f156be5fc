//! Answers a translation's questions about the cluster and its imports.

use crate::index::ClusterIndex;
use crate::proxy_config::OutboundService;
use crate::shared_map::SharedMap;
use sealane_agent_ingress::inputs::{ClusterFacts, CrossNamespaceRef};
use sealane_core::model::service::{Port, ServiceKind};
use sealane_core::name::{Namespace, ServiceKey};
use sealane_route::object::{ObjectKey, RoutingObject, Target, TargetKind};
use sealane_route::rule_policy::RulePolicy;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) type Imports = SharedMap<ServiceKey, OutboundService>;

pub(super) struct IndexFacts<'a> {
    pub(super) index: &'a ClusterIndex,
    pub(super) imports: &'a Imports,
    /// Simulated routes, which replace those with the same key.
    pub(super) assumed: &'a [Arc<RoutingObject>],
}

/// The ports of an import. A ForeignService is not a ServiceImport.
pub(super) fn import_ports<'a>(imports: &'a Imports, service: &ServiceKey) -> Option<&'a [Port]> {
    Some(&imports.get(service).filter(|outbound| outbound.foreign.is_none())?.import.ports)
}

impl ClusterFacts for IndexFacts<'_> {
    fn routes(&self) -> Vec<Arc<RoutingObject>> {
        let routes = self.index.ingress.routes.values().map(|route| &route.object);
        let kept = routes.filter(|route| self.assumed.iter().all(|new| new.meta.key != route.meta.key));
        kept.chain(self.assumed).filter(|route| !route.gateway_parents.is_empty()).cloned().collect()
    }

    fn rule_policies(&self, route: &ObjectKey) -> Vec<(Option<String>, RulePolicy)> {
        let policies = self.index.routing.traffic_policies(&route.namespace);
        let of_route = policies
            .filter(|object| object.route_target.as_ref().is_some_and(|target| target.route == *route));
        of_route
            .filter_map(|object| object.rule_policy())
            .map(|(target, policy)| (target.rule.clone(), policy))
            .collect()
    }

    fn namespace_labels(&self, namespace: &str) -> BTreeMap<String, String> {
        let found = Namespace::parse(namespace).ok().and_then(|name| self.index.namespaces.get(&name));
        let mut labels = found.map(|found| found.labels.clone()).unwrap_or_default();
        labels.insert("kubernetes.io/metadata.name".to_owned(), namespace.to_owned());
        labels
    }

    fn is_granted(&self, reference: CrossNamespaceRef<'_>) -> bool {
        self.index.routing.permits(reference)
    }

    fn ports(&self, backend: &Target) -> Option<&[Port]> {
        match backend.kind {
            TargetKind::Import => import_ports(self.imports, &backend.service),
            TargetKind::Service => {
                let facts = &self.index.services.get(&backend.service)?.facts;
                // An ExternalName Service has no endpoints, so none of its ports can be a backend.
                Some(if facts.kind == ServiceKind::ExternalName { &[] } else { &facts.ports })
            }
        }
    }
}
