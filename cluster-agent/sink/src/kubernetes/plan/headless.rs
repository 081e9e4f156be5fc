//! The endpoints of a headless import in other networks. Each gets a local address from its own Service, which routes to
//! this cluster's gateways, which forward to that endpoint only. The import's name resolves to these addresses, never to the
//! endpoint's own, which may belong to another pod here. An endpoint that is not ready keeps its Service, and leaves only DNS.

use super::ServicePlanner;
use crate::kubernetes::cache::object::{ObjectKey, ObservedObject, SinkKind};
use crate::kubernetes::objects::backends::SliceBackend;
use crate::kubernetes::objects::derived;
use crate::kubernetes::objects::slices::{DesiredSlice, KUBE_PROXY_SERVICE_LABEL};
use crate::kubernetes::objects::{instances, remote_networks};
use sealane_agent_model::desired::{endpoint_conditions, family_of, slice_name, slice_ports};
use sealane_agent_model::proxy_config::OutboundService;
use sealane_core::labels::{MANAGER_NAME, SLICE_MANAGER, SLICE_SOURCE};
use sealane_core::model::service::{IpFamily, Port, ServiceType};
use sealane_core::name::{EndpointId, PortName};
use sealane_core::view::{CandidateRoute, Import, RemoteInstance};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The route to one remote endpoint.
struct InstanceRoute<'a> {
    id: &'a EndpointId,
    instance: RemoteInstance<'a>,
    /// The instance's gateway ports, by the import's port names.
    gateway_ports: BTreeMap<PortName, u16>,
    /// The gateways that forward to the endpoint.
    gateways: BTreeSet<IpAddr>,
    /// The IP family of the endpoint's local address and of its gateways.
    family: IpFamily,
    /// The Service that gives the endpoint its local address.
    service: ObjectKey,
}

impl ServicePlanner<'_> {
    /// Whether this cluster's gateways accept calls for this import from clients of these IP families. For a headless import, it
    /// is enough that a gateway runs: it opens the ports of each endpoint when that needs them.
    pub(super) fn has_gateways_for(&self, import: &Import, families: &[IpFamily]) -> bool {
        let running = self.context.gateways.listening.keys();
        let mut gateways =
            self.listening.keys().chain(running.filter(|_| import.service_type == ServiceType::Headless));
        gateways.any(|gateway| families.contains(&family_of(*gateway)))
    }

    /// Whether all ready endpoints of a headless import are in other networks, and none of them has an address yet.
    pub(super) fn awaits_first_address(&self, import: &Import) -> bool {
        let has_address =
            |route: &InstanceRoute<'_>| route.instance.ready.is_some() && self.address(route).is_some();
        import.service_type == ServiceType::Headless
            && import
                .candidates
                .iter()
                .all(|candidate| matches!(candidate.path, CandidateRoute::Gateway { .. }))
            && !self.instance_routes(import).iter().any(has_address)
    }

    /// Records a Warning when the `Ready` condition begins to name a collision of ports.
    pub(super) fn warn_of_port_collisions(
        &mut self,
        import: &Import,
        key: &ObjectKey,
        current: &ObservedObject,
        ready_message: &str,
    ) {
        for sentence in instances::port_collisions(import) {
            let is_known = current.conditions.iter().any(|condition| condition.message.contains(&sentence));
            if ready_message.contains(&sentence) && !is_known {
                self.record_event(key, current, true, "PortCollision", sentence);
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
            let gateway_ports =
                instances::gateway_ports(import, (id, &instance), &self.feedback.gateway_ports);
            let gateways = self.gateways_with_most_of(&gateway_ports, family);
            InstanceRoute { id, instance, gateway_ports, gateways, family, service }
        };
        let routes = import.remote_instances().into_iter().map(route);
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
            let added = instances::added_ports(&route.instance);
            self.slice(self.slice_of(import, &route, &added), &owner);
            backends.extend(
                self.address(&route).and_then(|address| instances::backend(&route.instance, address)),
            );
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
                &instances::service_ports(import, &added),
                route.family,
                owner.clone(),
                &self.context.extra_metadata,
            );
            self.plan_apply(&route.service, service, body);
        }
        backends
    }

    /// The gateways on which most of an endpoint's ports are open. So the other ports keep working while a new one opens.
    fn gateways_with_most_of(&self, ports: &BTreeMap<PortName, u16>, family: IpFamily) -> BTreeSet<IpAddr> {
        let count = |open: &BTreeSet<u16>| ports.values().filter(|port| open.contains(port)).count();
        let gateways = self.listening.iter().filter(|(gateway, _)| family_of(**gateway) == family);
        let most = gateways.clone().map(|(_, open)| count(open)).max().filter(|most| *most > 0);
        gateways.filter(|(_, open)| Some(count(open)) == most).map(|(gateway, _)| *gateway).collect()
    }

    /// The EndpointSlice that lists the local gateways which forward to one remote endpoint. It also records the gateway
    /// ports. It lacks the import's label, so that DNS servers do not take the gateways for the import's endpoints.
    fn slice_of(
        &self,
        import: &Import,
        route: &InstanceRoute<'_>,
        added: &[(Port, &PortName)],
    ) -> DesiredSlice {
        let (mut ports, mut targets) = (import.ports.clone(), route.gateway_ports.clone());
        for (port, original) in added {
            targets.extend(route.gateway_ports.get(*original).map(|target| (port.name.clone(), *target)));
            ports.push(port.clone());
        }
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
            ports: slice_ports(&ports, &targets).iter().map(|port| json!(port)).collect(),
        }
    }
}
