//! Finds the rate limit of an exported port.
//!
//! Invariant: a limit protects the pods behind its target, through whichever export a call arrives.

use crate::index::ClusterIndex;
use crate::proxy_config::{InboundPort, ProxyConfigRole, SharedProxyConfig};
use crate::routing::RouteTables;
use crate::shared_map;
use sealane_core::model::service::{Port, Protocol};
use sealane_core::name::{Namespace, ServiceKey};
use sealane_proto::agent::v1 as wire;
use sealane_route::object::{Target, TargetKind};
use std::collections::BTreeSet;
use std::net::SocketAddr;

impl SharedProxyConfig {
    /// The rate limit that this cluster's proxies enforce on requests for a port of a Service or of its export.
    #[must_use]
    pub fn rate_limit_of(&self, index: &ClusterIndex, called: &Target, port: u16) -> Option<wire::RateLimit> {
        if called.kind == TargetKind::Service {
            return self.routes.rate_limit(&called.service, port, called.kind);
        }
        let port = self.inbound.get(&called.service)?.ports.iter().find(|other| other.port == port)?;
        export_rate_limit(&self.routes, index, &ProxyConfigRole::Sidecar(None), &called.service, port)
    }
}

/// The rate limit that a proxy enforces on an exported port. An export without its own gets that of the first Service
/// that leads to the same pods and ports. A proxy has one limit for the port, so that Service must have all of them.
pub(super) fn export_rate_limit(
    routes: &RouteTables,
    index: &ClusterIndex,
    role: &ProxyConfigRole,
    export: &ServiceKey,
    port: &InboundPort,
) -> Option<wire::RateLimit> {
    if let Some(own) = routes.rate_limit(export, port.port, TargetKind::Import) {
        return Some(own);
    }
    // A gateway sees only the requests to pods without a sidecar.
    let targets = port
        .targets
        .iter()
        .filter(|target| *role != ProxyConfigRole::Gateway || target.inbound_port.is_none());
    let applications = targets.map(|target| SocketAddr::new(target.address, target.app_port));
    applications.clone().next()?;
    routes.rate_limited_services(&export.namespace).find_map(|service| {
        let ports = &index.services.get(service)?.facts.ports;
        ports.iter().filter(|port| port.protocol == Protocol::Tcp).find_map(|port| {
            let limit = routes.rate_limit(service, port.port, TargetKind::Import)?;
            let limited = application_addresses(index, service, port);
            applications.clone().all(|address| limited.contains(&address)).then_some(limit)
        })
    })
}

/// The addresses behind a Service port, with those of the pods' other IP families.
fn application_addresses(index: &ClusterIndex, service: &ServiceKey, port: &Port) -> BTreeSet<SocketAddr> {
    let mut addresses = BTreeSet::new();
    for (_, slice) in index.slices_of(service) {
        let Some(app_port) = slice.target_port(port) else { continue };
        for endpoint in &slice.endpoints {
            let ips = index.pod_of(&service.namespace, endpoint).into_iter().flat_map(|(_, pod)| &pod.ips);
            addresses.extend(ips.chain([&endpoint.address]).map(|ip| SocketAddr::new(*ip, app_port)));
        }
    }
    addresses
}

/// The namespaces in which a rate limit, or the endpoints of a Service that has one, may differ between two configurations.
pub(super) fn namespaces_with_changed_limits<'a>(
    before: &'a SharedProxyConfig,
    now: &'a SharedProxyConfig,
) -> BTreeSet<&'a Namespace> {
    let (old, new) = (&before.routes, &now.routes);
    let is_limited = |service: &&ServiceKey| {
        new.rate_limited_services(&service.namespace).any(|limited| limited == *service)
    };
    let exports = shared_map::changed(&before.inbound, &now.inbound);
    let endpoints = new.objects().changed_endpoints(old.objects()).chain(exports).filter(is_limited);
    new.changed_rate_limits(old).chain(endpoints).map(|service| &service.namespace).collect()
}
