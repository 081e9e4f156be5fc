//! The endpoints of a headless import in other networks. Each gets a local address from its own Service, which routes to
//! this cluster's gateways, which forward to that endpoint only. The import's name resolves to these addresses, never to the
//! endpoint's own, which may belong to another pod here.

use super::ServicePlanner;
use crate::kubernetes::cache::object::{ObjectKey, ObservedObject, SinkKind};
use crate::kubernetes::objects::backends::SliceBackend;
use crate::kubernetes::objects::derived;
use crate::kubernetes::objects::remote_networks::{self, RemoteInstance};
use crate::kubernetes::objects::slices::{DesiredSlice, KUBE_PROXY_SERVICE_LABEL};
use sealane_agent_model::desired::{endpoint_conditions, family_of, slice_name, slice_ports};
use sealane_agent_model::proxy_config::OutboundService;
use sealane_core::labels::{MANAGER_NAME, SLICE_MANAGER, SLICE_SOURCE};
use sealane_core::model::service::{IpFamily, ServiceType};
use sealane_core::name::{EndpointId, PortName};
use sealane_core::view::Import;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The route to one remote endpoint.
struct InstanceRoute<'a> {
    id: &'a EndpointId,
    instance: RemoteInstance<'a>,
    /// The instance's gateway ports, by the import's port names.
    gateway_ports: BTreeMap<PortName, u16>,
    /// The gateways that listen on all of the endpoint's gateway ports.
    gateways: BTreeSet<IpAddr>,
    /// The IP family of the endpoint's local address and of its gateways.
    family: IpFamily,
    /// The Service that gives the endpoint its local address.
    service: ObjectKey,
}

impl ServicePlanner<'_> {
    /// Whether this cluster's gateways accept calls for this import from clients of these IP families.
    pub(super) fn has_open_gateway_ports(&self, import: &Import, families: &[IpFamily]) -> bool {
        match import.service_type {
            ServiceType::ClusterSetIp => {
                self.listening.keys().any(|gateway| families.contains(&family_of(*gateway)))
            }
            ServiceType::Headless => {
                self.instance_routes(import).iter().any(|route| self.address(route).is_some())
            }
        }
    }

    /// The routes to a headless import's endpoints in other networks, for those that have gateway ports.
    fn instance_routes<'a>(&self, import: &'a Import) -> Vec<InstanceRoute<'a>> {
        let Some(first) = self.context.families.first().copied() else { return Vec::new() };
        let route = |(id, instance): (&'a EndpointId, RemoteInstance<'a>)| {
            let service = self.key(SinkKind::Service, &derived::name_of_endpoint(self.service, id));
            // If the endpoint already has a Service, keep the IP family of that Service's address.
            let address = self.derived(&service).and_then(|seen| seen.addresses.first());
            let family = address.map_or(first, |address| family_of(*address));
            let gateway_ports = instance.gateway_ports(import, id, &self.feedback.gateway_ports);
            let all =
                |open: &BTreeSet<u16>| gateway_ports.values().all(|gateway_port| open.contains(gateway_port));
            let gateways = self.listening.iter().filter(|(at, open)| family_of(**at) == family && all(open));
            let gateways = gateways.map(|(gateway, _)| *gateway).collect();
            InstanceRoute { id, instance, gateway_ports, gateways, family, service }
        };
        let routes = remote_networks::instances(import).into_iter().map(route);
        routes.filter(|route| !route.gateway_ports.is_empty()).collect()
    }

    /// An endpoint's local address, while a gateway routes to it.
    fn address(&self, route: &InstanceRoute<'_>) -> Option<IpAddr> {
        let service = self.derived(&route.service).filter(|_| !route.gateways.is_empty())?;
        service.addresses.first().copied()
    }

    /// Plans the Service and slice of each remote endpoint. Returns the endpoints as backends at their local addresses.
    pub(super) fn instances(
        &mut self,
        outbound: &OutboundService,
        seen: &ObservedObject,
    ) -> Vec<SliceBackend> {
        let import = &outbound.import;
        let owner = self.reference(SinkKind::Import, self.service.name.as_str(), &seen.uid);
        let (observed, mut backends) = (self.observed, Vec::new());
        for route in self.instance_routes(import) {
            self.desired_addresses.extend(&route.gateways);
            self.slice(self.slice_of(import, &route), &owner);
            backends.extend(self.address(&route).map(|address| route.instance.backend(address)));
            let service = observed.get(&route.service);
            // Do not use up a Service address before a gateway routes to the endpoint.
            if service.is_none() && route.gateways.is_empty() {
                continue;
            }
            if let Some(message) = self.unmanaged_conflict(&route.service) {
                self.conflict.get_or_insert(message);
                continue;
            }
            let body = derived::body_of_endpoint(
                import,
                route.id,
                route.family,
                owner.clone(),
                &self.context.extra_metadata,
            );
            self.plan_apply(&route.service, service, body);
        }
        backends
    }

    /// The EndpointSlice that lists the local gateways which forward to one remote endpoint. It also records the gateway
    /// ports. It lacks the import's label, so that DNS servers do not take the gateways for the import's endpoints.
    fn slice_of(&self, import: &Import, route: &InstanceRoute<'_>) -> DesiredSlice {
        let text = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let gateway_ports = remote_networks::format_ports_annotation(&import.ports, &route.gateway_ports);
        let endpoint =
            |gateway: &IpAddr| json!({ "addresses": [gateway], "conditions": endpoint_conditions(false) });
        let apart = format!("{}/{}/{gateway_ports}", route.family.as_str(), route.id);
        DesiredSlice {
            name: slice_name(self.service, route.instance.cluster, &apart),
            chosen: true,
            labels: BTreeMap::from([
                text(KUBE_PROXY_SERVICE_LABEL, &route.service.name),
                text(SLICE_SOURCE, route.instance.cluster.as_str()),
                text(SLICE_MANAGER, MANAGER_NAME),
            ]),
            annotations: BTreeMap::from([
                text(remote_networks::GATEWAY_PORTS_ANNOTATION, &gateway_ports),
                text(remote_networks::ENDPOINT_ANNOTATION, route.id.as_str()),
            ]),
            family: route.family,
            endpoints: route.gateways.iter().map(endpoint).collect(),
            ports: slice_ports(&import.ports, &route.gateway_ports).iter().map(|port| json!(port)).collect(),
        }
    }
}
