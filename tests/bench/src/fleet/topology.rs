//! What each simulated cluster exports and imports, and which service changes next. Pure.
//!
//! A cluster's services are spread over namespaces of its own. Its first few namespaces each have five importers. The first
//! ten clusters each export one popular service with a route, which every cluster imports.

use crate::agents::{catalog, key};
use anyhow::Result;
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::{Endpoint, Locality};
use sealane_core::model::routing::FederatedObject;
use sealane_core::model::service::Export;
use sealane_core::name::{ServiceKey, TrustDomain};
use sealane_core::state::LaneVerdict;
use sealane_core::time::Millis;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

const SERVICES_PER_NAMESPACE: usize = 10;
const IMPORTERS_PER_NAMESPACE: usize = 5;
const POPULAR_NAMESPACE: &str = "platform";
const POPULAR_SERVICES: usize = SERVICES_PER_NAMESPACE;
/// One change in this many is to a popular service.
const CHANGES_PER_POPULAR_CHANGE: u64 = 1_000;
/// One cluster in this many is reported as unreachable.
const CLUSTERS_PER_UNREACHABLE_CLUSTER: usize = 10;
/// The cluster that is drained. It exports a popular service, so every view has it.
pub(super) const DRAINED_CLUSTER: usize = 0;
const ZONES: [&str; 3] = ["eu-central-1a", "eu-central-1b", "eu-central-1c"];

/// The size and shape of a fleet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Topology {
    pub(super) clusters: usize,
    /// The exports of each cluster.
    pub(super) services: usize,
    /// The endpoints of each export.
    pub(super) endpoints: usize,
    /// The imports of each cluster, apart from its own services.
    pub(super) imports: usize,
    /// Whether each cluster also imports its own services.
    pub(super) own_imports: bool,
}

/// A service, by its exporter's number and its own number in that cluster.
pub(super) type ServiceNumber = (usize, usize);

pub(super) fn cluster_name(cluster: usize) -> String {
    format!("cluster-{cluster}")
}

fn namespace((cluster, number): (usize, usize)) -> String {
    format!("team-{number}-of-{cluster}")
}

impl Topology {
    /// Whether every cluster finds its imports among the other clusters' exports.
    pub(super) fn is_valid(&self) -> bool {
        let partners = self.imports / SERVICES_PER_NAMESPACE;
        self.endpoints > 0
            && self.imports >= 2 * SERVICES_PER_NAMESPACE
            && self.clusters >= partners.max(POPULAR_SERVICES)
            && self.services > self.shared_services()
    }

    pub(super) fn total_endpoints(&self) -> u64 {
        (self.clusters * self.services * self.endpoints) as u64
    }

    /// The number of namespaces that a cluster imports, apart from the popular one.
    fn imported_namespaces(&self) -> usize {
        self.imports / SERVICES_PER_NAMESPACE - 1
    }

    /// How many of a cluster's first services other clusters import.
    fn shared_services(&self) -> usize {
        self.imported_namespaces().div_ceil(IMPORTERS_PER_NAMESPACE) * SERVICES_PER_NAMESPACE
    }

    fn is_popular(&self, (cluster, number): ServiceNumber) -> bool {
        cluster < POPULAR_SERVICES && number == self.services - 1
    }

    /// The namespaces of other clusters that a cluster imports, by exporter and number.
    fn imported(&self, cluster: usize) -> impl Iterator<Item = (usize, usize)> {
        (0..self.imported_namespaces())
            .map(move |step| ((cluster + 1 + step) % self.clusters, step / IMPORTERS_PER_NAMESPACE))
    }

    pub(super) fn interest(&self, cluster: usize) -> Vec<String> {
        let own = if self.own_imports { self.services.div_ceil(SERVICES_PER_NAMESPACE) } else { 0 };
        let own = (0..own).map(|number| (cluster, number));
        self.imported(cluster).chain(own).map(namespace).chain([POPULAR_NAMESPACE.to_owned()]).collect()
    }

    /// The other clusters that a cluster imports from.
    pub(super) fn exporters(&self, cluster: usize) -> BTreeSet<usize> {
        let all = self.imported(cluster).map(|(exporter, _)| exporter).chain(0..POPULAR_SERVICES);
        all.filter(|exporter| *exporter != cluster).collect()
    }

    /// The clusters whose view has the service.
    pub(super) fn importers(&self, service: ServiceNumber) -> Vec<usize> {
        if self.is_popular(service) {
            return (0..self.clusters).collect();
        }
        let (exporter, number) = service;
        let first_step = number / SERVICES_PER_NAMESPACE * IMPORTERS_PER_NAMESPACE;
        let steps = (first_step..self.imported_namespaces()).take(IMPORTERS_PER_NAMESPACE);
        let others = steps.map(|step| (exporter + self.clusters - 1 - step) % self.clusters);
        others.chain(self.own_imports.then_some(exporter)).collect()
    }

    /// What all importers report about their lane to a cluster. If it is down, an expired lease withdraws the cluster.
    /// Until then its endpoints stay in their views, with the lowest priority.
    pub(super) fn lane_to(&self, exporter: usize) -> LaneVerdict {
        match self.cluster_to_stop().abs_diff(exporter) % CLUSTERS_PER_UNREACHABLE_CLUSTER {
            0 => LaneVerdict::Down,
            _ => LaneVerdict::Up,
        }
    }

    /// The cluster that dies when all servers restart.
    pub(super) fn cluster_to_stop(&self) -> usize {
        self.clusters - 1
    }

    pub(super) fn key(&self, service: ServiceNumber) -> Result<ServiceKey> {
        let (cluster, number) = service;
        match self.is_popular(service) {
            true => key(POPULAR_NAMESPACE, &format!("popular-{cluster}")),
            false => {
                key(&namespace((cluster, number / SERVICES_PER_NAMESPACE)), &format!("service-{number}"))
            }
        }
    }

    /// The service of the change with this number. Half of the changes are to services that other clusters import.
    pub(super) fn changed_service(&self, change: u64) -> ServiceNumber {
        let hash = sealane_trust::sha256(&change.to_le_bytes());
        let draw = |at: usize| u32::from_le_bytes(std::array::from_fn(|byte| hash[at + byte])) as usize;
        if change.is_multiple_of(CHANGES_PER_POPULAR_CHANGE) {
            return (draw(0) % POPULAR_SERVICES, self.services - 1);
        }
        let among = if change.is_multiple_of(2) { self.shared_services() } else { self.services };
        (draw(0) % self.clusters, draw(4) % among)
    }

    pub(super) fn export(&self, service: ServiceNumber) -> Result<Export> {
        let mut spec = catalog::spec()?;
        if self.is_popular(service) {
            let name = self.key(service)?.name.to_string();
            let import = serde_json::json!({"group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": name, "port": 80});
            let route =
                serde_json::json!({"parentRefs": [import], "rules": [{"timeouts": {"request": "5s"}}]});
            let (kind, summary) = ("HTTPRoute".to_owned(), "timeout 5s".to_owned());
            let route = route.to_string().into();
            spec.routing.push(FederatedObject {
                parent_subsets: Default::default(),
                kind,
                name,
                generation: 1,
                created: Millis(1),
                spec: route,
                summary,
            });
        }
        Ok(Export { spec: Ok(spec), importers: None, created: Millis(1) })
    }
}

/// The endpoints that every service has, without their SPIFFE ID. Cloning them is cheaper than parsing their names again.
#[derive(Debug)]
pub(super) struct EndpointTemplates(Vec<Endpoint>);

impl EndpointTemplates {
    pub(super) fn new(count: usize) -> Result<Self> {
        (0..count).map(endpoint_template).collect::<Result<_>>().map(EndpointTemplates)
    }

    /// The endpoints of a service's meshed pods. The address of the first tells the service's `version`.
    pub(super) fn of(
        &self,
        domain: &TrustDomain,
        service: &ServiceKey,
        version: u16,
    ) -> Result<impl Iterator<Item = Endpoint>> {
        let spiffe_id = SpiffeId::workload(domain, &service.namespace, &service.name.as_str().parse()?);
        let [high, low] = version.to_be_bytes();
        Ok(self.0.iter().enumerate().map(move |(number, template)| Endpoint {
            address: if number == 0 { Ipv4Addr::new(10, 0, high, low).into() } else { template.address },
            spiffe_id: Some(spiffe_id.clone()),
            ..template.clone()
        }))
    }
}

fn endpoint_template(number: usize) -> Result<Endpoint> {
    let letter = |place: u32| char::from(b'a' + (number / 26_usize.pow(place) % 26) as u8);
    let [high, low] = u16::try_from(number)?.to_be_bytes();
    Ok(Endpoint {
        id: format!("e-aaaaaaaaaa{}{}{}", letter(2), letter(1), letter(0)).parse()?,
        address: Ipv4Addr::new(10, 1, high, low).into(),
        ports: BTreeMap::from([(catalog::PORT.parse()?, 8080)]).into(),
        ready: true,
        draining: false,
        locality: Locality {
            region: Some("eu-central-1".parse()?),
            zone: Some(ZONES[number % ZONES.len()].parse()?),
        },
        spiffe_id: None,
        inbound_port: Some(15_008),
        hostname: None,
        network: None,
        stray: false,
    })
}

/// The version that an endpoint's address tells, if it is a service's first endpoint.
pub(super) fn version_in(address: &[u8]) -> Option<u16> {
    match address {
        [10, 0, high, low] => Some(u16::from_be_bytes([*high, *low])),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn importers_match_the_clusters_interests() {
        for own_imports in [false, true] {
            let topology = Topology { clusters: 21, services: 55, endpoints: 2, imports: 200, own_imports };
            assert!(topology.is_valid());
            let interests: Vec<_> = (0..21).map(|cluster| topology.interest(cluster)).collect();
            for service in (0..21).flat_map(|cluster| (0..55).map(move |number| (cluster, number))) {
                let namespace = topology.key(service).unwrap().namespace.to_string();
                let expected: Vec<usize> =
                    (0..21).filter(|at: &usize| interests[*at].contains(&namespace)).collect();
                let mut importers = topology.importers(service);
                importers.sort_unstable();
                assert_eq!(importers, expected, "{service:?}");
            }
        }
    }
}
