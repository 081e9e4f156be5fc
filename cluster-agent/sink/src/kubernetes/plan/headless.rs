//! The endpoints of a headless import in other networks. Each gets a local address from its own Service, which routes to
//! this cluster's gateways, which forward to that endpoint only. The import's name resolves to these addresses, never to the
//! endpoint's own, which may belong to another pod here.

use super::Planner;
use crate::kubernetes::cache::object::{Kind, ObjectKey, Seen};
use crate::kubernetes::objects::backends::Place;
use crate::kubernetes::objects::derived;
use crate::kubernetes::objects::remote_networks::{self, Instance};
use crate::kubernetes::objects::slices::{KUBE_PROXY, Slice};
use sealane_agent_model::desired::{endpoint_conditions, family_of, slice_name, slice_ports};
use sealane_agent_model::proxy_config::Outbound;
use sealane_core::labels::{MANAGER, SLICE_MANAGER, SLICE_SOURCE};
use sealane_core::model::service::{IpFamily, ServiceType};
use sealane_core::name::{EndpointId, PortName};
use sealane_core::view::Import;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The route to one remote endpoint.
struct Way<'a> {
    id: &'a EndpointId,
    instance: Instance<'a>,
    /// Its gateway ports, by the import's port names.
    doors: BTreeMap<PortName, u16>,
    /// The gateways that listen on all of those ports.
    gateways: BTreeSet<IpAddr>,
    /// The IP family of its local address and of these gateways.
    family: IpFamily,
    /// The Service that gives the endpoint its local address.
    service: ObjectKey,
}

impl Planner<'_> {
    /// Whether this cluster's gateways accept calls for this import from clients of these IP families.
    pub(super) fn is_opened(&self, import: &Import, families: &[IpFamily]) -> bool {
        match import.service_type {
            ServiceType::ClusterSetIp => {
                self.heard.keys().any(|gateway| families.contains(&family_of(*gateway)))
            }
            ServiceType::Headless => self.ways(import).iter().any(|way| self.address(way).is_some()),
        }
    }

    /// The routes to the endpoints that have gateway ports.
    fn ways<'a>(&self, import: &'a Import) -> Vec<Way<'a>> {
        let Some(first) = self.setting.families.first().copied() else { return Vec::new() };
        let way = |(id, instance): (&'a EndpointId, Instance<'a>)| {
            let service = self.key(Kind::Service, &derived::name_of_endpoint(self.service, id));
            // An existing Service keeps its IP family.
            let address = self.derived(&service).and_then(|seen| seen.addresses.first());
            let family = address.map_or(first, |address| family_of(*address));
            let doors = instance.doors(import, id, &self.learnt.doors);
            let all = |open: &BTreeSet<u16>| doors.values().all(|door| open.contains(door));
            let gateways = self.heard.iter().filter(|(at, open)| family_of(**at) == family && all(open));
            let gateways = gateways.map(|(gateway, _)| *gateway).collect();
            Way { id, instance, doors, gateways, family, service }
        };
        let ways = remote_networks::instances(import).into_iter().map(way);
        ways.filter(|way| !way.doors.is_empty()).collect()
    }

    /// An endpoint's local address, while a gateway routes to it.
    fn address(&self, way: &Way<'_>) -> Option<IpAddr> {
        let service = self.derived(&way.service).filter(|_| !way.gateways.is_empty())?;
        service.addresses.first().copied()
    }

    /// Plans the Service and slice of each remote endpoint. Returns the endpoints as backends at their local addresses.
    pub(super) fn instances(&mut self, outbound: &Outbound, seen: &Seen) -> Vec<Place> {
        let import = &outbound.import;
        let owner = self.reference(Kind::Import, self.service.name.as_str(), &seen.uid);
        let (scene, mut places) = (self.scene, Vec::new());
        for way in self.ways(import) {
            self.wanted.extend(&way.gateways);
            self.slice(self.slice_of(import, &way), &owner);
            places.extend(self.address(&way).map(|address| way.instance.place(address)));
            let service = scene.objects.get(&way.service);
            // Do not spend a Service address before a gateway routes there.
            if service.is_none() && way.gateways.is_empty() {
                continue;
            }
            if let Some(message) = self.stranger(&way.service) {
                self.in_the_way.get_or_insert(message);
                continue;
            }
            let body =
                derived::body_of_endpoint(import, way.id, way.family, owner.clone(), &self.setting.marks);
            self.main(&way.service, service, body);
        }
        places
    }

    /// The slice of the gateways that lead to an endpoint; it also records the gateway ports. It lacks the import's label,
    /// so that DNS servers do not take the gateways for the import's endpoints.
    fn slice_of(&self, import: &Import, way: &Way<'_>) -> Slice {
        let text = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let doors = remote_networks::write(&import.ports, &way.doors);
        let endpoint =
            |gateway: &IpAddr| json!({ "addresses": [gateway], "conditions": endpoint_conditions(false) });
        let apart = format!("{}/{}/{doors}", way.family.as_str(), way.id);
        Slice {
            name: slice_name(self.service, way.instance.cluster, &apart),
            chosen: true,
            labels: BTreeMap::from([
                text(KUBE_PROXY, &way.service.name),
                text(SLICE_SOURCE, way.instance.cluster.as_str()),
                text(SLICE_MANAGER, MANAGER),
            ]),
            annotations: BTreeMap::from([
                text(remote_networks::RECORD, &doors),
                text(remote_networks::ENDPOINT, way.id.as_str()),
            ]),
            family: way.family,
            endpoints: way.gateways.iter().map(endpoint).collect(),
            ports: slice_ports(&import.ports, &way.doors).iter().map(|port| json!(port)).collect(),
        }
    }
}
