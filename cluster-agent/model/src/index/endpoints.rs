//! Mirrors Endpoints objects to EndpointSlices for manifest clusters, which have no API server to do it.

use super::{FieldError, Flaws, Index, Slice, SliceKey, Touched, good_ones, name_of, namespace_of};
use k8s_openapi::api::core::v1 as core_v1;
use k8s_openapi::api::discovery::v1 as discovery_v1;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_core::name::{ServiceKey, ServiceName};
use std::collections::BTreeMap;

/// The label that disables mirroring.
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
/// The annotation of Endpoints objects that are leader election locks.
const ELECTION: &str = "control-plane.alpha.kubernetes.io/leader";

/// An Endpoints object, converted to EndpointSlices.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointsPart {
    pub(super) slices: Vec<Slice>,
}

impl EndpointsPart {
    /// Reduces an Endpoints object and drops invalid entries; `None` if it must not be mirrored.
    ///
    /// # Errors
    /// Fails if a field violates the API's rules or the federation's naming rules.
    pub fn reduce(
        object: core_v1::Endpoints,
        flaws: &mut Flaws,
    ) -> Result<Option<(ServiceKey, Self)>, FieldError> {
        let meta = &object.metadata;
        let name = ServiceName::parse(name_of(meta)?).map_err(|e| FieldError::new("metadata.name", e))?;
        let key = ServiceKey { namespace: namespace_of(meta)?, name };
        let skips =
            meta.labels.as_ref().and_then(|labels| labels.get(SKIP)).is_some_and(|said| said == "true");
        if skips || meta.annotations.as_ref().is_some_and(|all| all.contains_key(ELECTION)) {
            return Ok(None);
        }
        let subsets = object.subsets.unwrap_or_default().into_iter().enumerate();
        let mirrored = subsets.flat_map(|(at, subset)| {
            mirror(&key, subset).into_iter().map(move |(slice, places)| (at, slice, places))
        });
        let slices = good_ones(mirrored, flaws, |_, (at, slice, places), flaws| {
            let within = |e: FieldError| {
                FieldError::new(format!("subsets[{at}].{}", own(&e.field, &places)), e.reason)
            };
            let mut inner = Flaws::new();
            let reduced = Slice::reduce(slice, &mut inner).map_err(within)?;
            // Report a port error once, not once per IP family.
            let news = inner.into_iter().map(within).filter(|flaw| !flaws.contains(flaw));
            let news: Flaws = news.collect();
            flaws.extend(news);
            Ok(reduced.map(|(_, slice)| slice))
        })?;
        let slices = slices.into_iter().flatten().collect();
        Ok(Some((key, EndpointsPart { slices })))
    }
}

/// Maps a slice's field path back to the Endpoints object. `paths` holds the original path of each endpoint.
fn own(field: &str, places: &[String]) -> String {
    let of = |(at, place): (usize, &String)| {
        let rest = field.strip_prefix(&format!("endpoints[{at}]"))?;
        Some(format!("{place}{}", if rest.starts_with(".addresses") { ".ip" } else { rest }))
    };
    places.iter().enumerate().find_map(of).unwrap_or_else(|| field.to_owned())
}

/// The slices of a subset, one per IP family, each with the original paths of its endpoints.
fn mirror(
    service: &ServiceKey,
    subset: core_v1::EndpointSubset,
) -> Vec<(discovery_v1::EndpointSlice, Vec<String>)> {
    let port = |port: core_v1::EndpointPort| discovery_v1::EndpointPort {
        name: port.name,
        port: Some(port.port),
        protocol: port.protocol,
        app_protocol: port.app_protocol,
    };
    let ports: Vec<_> = subset.ports.unwrap_or_default().into_iter().map(port).collect();
    let labels =
        BTreeMap::from([(super::endpoint_slice::SERVICE_LABEL.to_owned(), service.name.to_string())]);
    let metadata = ObjectMeta {
        name: Some(service.name.to_string()),
        namespace: Some(service.namespace.to_string()),
        labels: Some(labels),
        ..ObjectMeta::default()
    };
    let ready = subset.addresses.unwrap_or_default().into_iter().enumerate().map(|address| (address, true));
    let unready = subset.not_ready_addresses.unwrap_or_default().into_iter().enumerate();
    let unready = unready.map(|address| (address, false));
    let mut by_family: BTreeMap<&str, (Vec<discovery_v1::Endpoint>, Vec<String>)> = BTreeMap::new();
    for ((at, address), ready) in ready.chain(unready) {
        let family = if address.ip.contains(':') { "IPv6" } else { "IPv4" };
        let conditions = discovery_v1::EndpointConditions { ready: Some(ready), ..Default::default() };
        let (endpoints, places) = by_family.entry(family).or_default();
        places.push(format!("{}[{at}]", if ready { "addresses" } else { "notReadyAddresses" }));
        endpoints.push(discovery_v1::Endpoint {
            addresses: vec![address.ip],
            conditions: Some(conditions),
            hostname: address.hostname,
            node_name: address.node_name,
            target_ref: address.target_ref,
            ..Default::default()
        });
    }
    let slice = |(family, (endpoints, places)): (&str, (Vec<_>, _))| {
        let slice = discovery_v1::EndpointSlice {
            address_type: family.to_owned(),
            endpoints: Some(endpoints),
            metadata: metadata.clone(),
            ports: Some(ports.clone()),
        };
        (slice, places)
    };
    by_family.into_iter().map(slice).collect()
}

/// The name prefix of mirrored slices. No real object can have such a name.
const OF_ENDPOINTS: &str = "Endpoints/";

impl SliceKey {
    fn of_endpoints(service: &ServiceKey, at: usize) -> Self {
        let name = format!("{OF_ENDPOINTS}{}/{at}", service.name);
        SliceKey { namespace: service.namespace.clone(), name }
    }

    /// Whether the slice is mirrored from an Endpoints object.
    pub(super) fn is_of_endpoints(&self) -> bool {
        self.name.starts_with(OF_ENDPOINTS)
    }
}

impl Index {
    /// Replaces the mirrored slices of an Endpoints object.
    pub(super) fn put_endpoints(&mut self, service: &ServiceKey, slices: Vec<Slice>) -> Touched {
        let mut touched = Touched::default();
        let more = (slices.len()..).map(|at| SliceKey::of_endpoints(service, at));
        let gone: Vec<SliceKey> = more.take_while(|key| self.slices.contains_key(key)).collect();
        for (at, slice) in slices.into_iter().enumerate() {
            touched.merge(self.put_slice(SliceKey::of_endpoints(service, at), slice));
        }
        gone.iter().for_each(|key| touched.merge(self.remove_slice(key)));
        touched
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{services, slice};
    use super::super::{Change, Part, PartKey};
    use super::*;
    use serde_json::json;

    fn endpoints(metadata: &serde_json::Value, subsets: &serde_json::Value) -> Option<Part> {
        let object = json!({ "metadata": metadata, "subsets": subsets });
        let reduced =
            EndpointsPart::reduce(serde_json::from_value(object).unwrap(), &mut Flaws::new()).unwrap();
        reduced.map(|(key, endpoints)| Part::Endpoints(key, endpoints))
    }

    /// The endpoint addresses of a service, each with its readiness.
    fn addresses(index: &Index) -> Vec<(String, bool)> {
        let service = ServiceKey::parse("shop/db").unwrap();
        let endpoints = index.slices_of(&service).flat_map(|(_, slice)| &slice.endpoints);
        endpoints.map(|endpoint| (endpoint.address.to_string(), endpoint.ready)).collect()
    }

    #[test]
    fn an_endpoints_object_is_as_its_mirrored_slices_and_gives_way_to_real_ones() {
        let named = json!({ "name": "db", "namespace": "shop" });
        let both = json!([
            { "addresses": [{ "ip": "10.0.0.1" }, { "ip": "fd00::1" }], "notReadyAddresses": [{ "ip": "10.0.0.2" }],
              "ports": [{ "name": "sql", "port": 5432 }] },
            { "addresses": [{ "ip": "10.0.0.3" }] },
        ]);
        let mut index = Index::default();
        let put = |index: &mut Index, part: Option<Part>| index.apply(Change::Put(part.unwrap()));
        assert_eq!(put(&mut index, endpoints(&named, &both)), services(&["db"]));
        assert_eq!(put(&mut index, endpoints(&named, &both)), services(&[]), "the same again");
        let said = |all: &[(&str, bool)]| {
            all.iter().map(|(ip, ready)| ((*ip).to_owned(), *ready)).collect::<Vec<_>>()
        };
        let all = said(&[("10.0.0.1", true), ("10.0.0.2", false), ("fd00::1", true), ("10.0.0.3", true)]);
        assert_eq!(addresses(&index), all);

        let real = slice("db", "10.0.0.9", None);
        index.apply(Change::Put(real.clone()));
        assert_eq!(addresses(&index), said(&[("10.0.0.9", true)]));
        index.apply(Change::Remove(real.key()));
        assert_eq!(addresses(&index), all);

        let fewer = json!([{ "addresses": [{ "ip": "10.0.0.1" }] }]);
        assert_eq!(put(&mut index, endpoints(&named, &fewer)), services(&["db"]));
        assert_eq!(addresses(&index), said(&[("10.0.0.1", true)]));
        let key = PartKey::Endpoints(ServiceKey::parse("shop/db").unwrap());
        assert_eq!(index.apply(Change::Remove(key)), services(&["db"]));
        assert_eq!(index, Index::default());
    }

    #[test]
    fn a_mistake_is_told_by_its_place_in_the_object() {
        let subsets = json!([{ "addresses": [{ "ip": "fd00::1" }, { "ip": "10.0.0.1" }, { "ip": "10.0.0.02" }],
            "notReadyAddresses": [{ "ip": "x" }, { "ip": "10.0.0.3", "hostname": "A b" }], "ports": [{ "port": 0 }, { "port": 80 }] }]);
        let object = json!({ "metadata": { "name": "db" }, "subsets": subsets });
        let mut flaws = Flaws::new();
        EndpointsPart::reduce(serde_json::from_value(object).unwrap(), &mut flaws).unwrap();
        let mut fields: Vec<String> = flaws.into_iter().map(|flaw| flaw.field).collect();
        fields.sort();
        let expected = [
            "subsets[0].addresses[2].ip",
            "subsets[0].notReadyAddresses[0].ip",
            "subsets[0].notReadyAddresses[1].hostname",
            "subsets[0].ports[0].port",
        ];
        assert_eq!(fields, expected);
    }

    #[test]
    fn one_that_is_not_to_be_mirrored_is_not() {
        let subsets = json!([{ "addresses": [{ "ip": "10.0.0.1" }] }]);
        for marked in [json!({ "labels": { SKIP: "true" } }), json!({ "annotations": { ELECTION: "{}" } })] {
            let mut metadata = json!({ "name": "db" });
            metadata.as_object_mut().unwrap().extend(marked.as_object().unwrap().clone());
            assert_eq!(endpoints(&metadata, &subsets), None);
        }
    }
}
