//! Mirrors Endpoints objects to EndpointSlices for manifest clusters, which have no API server to do it.

use super::{
    AffectedKeys, ClusterIndex, FieldError, FieldErrors, SliceInfo, SliceKey, collect_valid, name_of,
    namespace_of,
};
use k8s_openapi::api::core::v1 as core_v1;
use k8s_openapi::api::discovery::v1 as discovery_v1;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_core::name::{ServiceKey, ServiceName};
use std::collections::BTreeMap;

/// The label that disables mirroring an Endpoints object to EndpointSlices.
const SKIP_MIRROR_LABEL: &str = "endpointslice.kubernetes.io/skip-mirror";
/// The annotation of Endpoints objects that are leader election locks.
const LEADER_ELECTION_ANNOTATION: &str = "control-plane.alpha.kubernetes.io/leader";

/// An Endpoints object, converted to EndpointSlices.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointsPart {
    pub(super) slices: Vec<SliceInfo>,
}

impl EndpointsPart {
    /// Converts an Endpoints object to EndpointSlices and drops invalid entries; `None` if it must not be mirrored.
    ///
    /// # Errors
    /// Fails if a field violates the API's rules or the federation's naming rules.
    pub fn reduce(
        object: core_v1::Endpoints,
        field_errors: &mut FieldErrors,
    ) -> Result<Option<(ServiceKey, Self)>, FieldError> {
        let meta = &object.metadata;
        let name = ServiceName::parse(name_of(meta)?).map_err(|e| FieldError::new("metadata.name", e))?;
        let key = ServiceKey { namespace: namespace_of(meta)?, name };
        let skips = meta
            .labels
            .as_ref()
            .and_then(|labels| labels.get(SKIP_MIRROR_LABEL))
            .is_some_and(|value| value == "true");
        if skips || meta.annotations.as_ref().is_some_and(|all| all.contains_key(LEADER_ELECTION_ANNOTATION))
        {
            return Ok(None);
        }
        let subsets = object.subsets.unwrap_or_default().into_iter().enumerate();
        let mirrored = subsets.flat_map(|(at, subset)| {
            mirror(&key, subset).into_iter().map(move |(slice, paths)| (at, slice, paths))
        });
        let slices = collect_valid(mirrored, field_errors, |_, (at, slice, paths), field_errors| {
            let within = |e: FieldError| {
                FieldError::new(format!("subsets[{at}].{}", original_field_path(&e.field, &paths)), e.reason)
            };
            let mut inner = FieldErrors::new();
            let reduced = SliceInfo::reduce(slice, &mut inner).map_err(within)?;
            // Drop duplicate errors: the slices of both IP families have the same ports, and an invalid port should be
            // reported only once.
            let new_errors = inner.into_iter().map(within).filter(|flaw| !field_errors.contains(flaw));
            let new_errors: FieldErrors = new_errors.collect();
            field_errors.extend(new_errors);
            Ok(reduced.map(|(_, slice)| slice))
        })?;
        let slices = slices.into_iter().flatten().collect();
        Ok(Some((key, EndpointsPart { slices })))
    }
}

/// Converts a field path in a mirrored EndpointSlice to the matching path in its Endpoints object. `paths[i]` is the path of
/// the slice's endpoint `i` in that object.
fn original_field_path(field: &str, paths: &[String]) -> String {
    let of = |(at, path): (usize, &String)| {
        let rest = field.strip_prefix(&format!("endpoints[{at}]"))?;
        Some(format!("{path}{}", if rest.starts_with(".addresses") { ".ip" } else { rest }))
    };
    paths.iter().enumerate().find_map(of).unwrap_or_else(|| field.to_owned())
}

/// The EndpointSlices for one subset of an Endpoints object, one per IP family, each with the field paths of its endpoints
/// in the Endpoints object.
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
        let (endpoints, paths) = by_family.entry(family).or_default();
        paths.push(format!("{}[{at}]", if ready { "addresses" } else { "notReadyAddresses" }));
        endpoints.push(discovery_v1::Endpoint {
            addresses: vec![address.ip],
            conditions: Some(conditions),
            hostname: address.hostname,
            node_name: address.node_name,
            target_ref: address.target_ref,
            ..Default::default()
        });
    }
    let slice = |(family, (endpoints, paths)): (&str, (Vec<_>, _))| {
        let slice = discovery_v1::EndpointSlice {
            address_type: family.to_owned(),
            endpoints: Some(endpoints),
            metadata: metadata.clone(),
            ports: Some(ports.clone()),
        };
        (slice, paths)
    };
    by_family.into_iter().map(slice).collect()
}

/// The name prefix of EndpointSlices that the agent derives from Endpoints objects. No real object can have such a name.
const MIRRORED_SLICE_PREFIX: &str = "Endpoints/";

impl SliceKey {
    fn of_endpoints(service: &ServiceKey, at: usize) -> Self {
        let name = format!("{MIRRORED_SLICE_PREFIX}{}/{at}", service.name);
        SliceKey { namespace: service.namespace.clone(), name }
    }

    /// Whether the slice is mirrored from an Endpoints object.
    pub(super) fn is_mirrored(&self) -> bool {
        self.name.starts_with(MIRRORED_SLICE_PREFIX)
    }
}

impl ClusterIndex {
    /// Replaces the mirrored slices of an Endpoints object.
    pub(super) fn put_endpoints(&mut self, service: &ServiceKey, slices: Vec<SliceInfo>) -> AffectedKeys {
        let mut touched = AffectedKeys::default();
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
    use super::super::{IndexChange, IndexedObject, IndexedObjectKey};
    use super::*;
    use serde_json::json;

    fn endpoints(metadata: &serde_json::Value, subsets: &serde_json::Value) -> Option<IndexedObject> {
        let object = json!({ "metadata": metadata, "subsets": subsets });
        let reduced =
            EndpointsPart::reduce(serde_json::from_value(object).unwrap(), &mut FieldErrors::new()).unwrap();
        reduced.map(|(key, endpoints)| IndexedObject::Endpoints(key, endpoints))
    }

    /// The endpoint addresses of a service, each with its readiness.
    fn addresses(index: &ClusterIndex) -> Vec<(String, bool)> {
        let service = ServiceKey::parse("shop/db").unwrap();
        let endpoints = index.slices_of(&service).flat_map(|(_, slice)| &slice.endpoints);
        endpoints.map(|endpoint| (endpoint.address.to_string(), endpoint.ready)).collect()
    }

    #[test]
    fn endpoints_object_is_mirrored_unless_real_slices_exist() {
        let named = json!({ "name": "db", "namespace": "shop" });
        let both = json!([
            { "addresses": [{ "ip": "10.0.0.1" }, { "ip": "fd00::1" }], "notReadyAddresses": [{ "ip": "10.0.0.2" }],
              "ports": [{ "name": "sql", "port": 5432 }] },
            { "addresses": [{ "ip": "10.0.0.3" }] },
        ]);
        let mut index = ClusterIndex::default();
        let put = |index: &mut ClusterIndex, part: Option<IndexedObject>| {
            index.apply(IndexChange::Put(part.unwrap()))
        };
        assert_eq!(put(&mut index, endpoints(&named, &both)), services(&["db"]));
        assert_eq!(put(&mut index, endpoints(&named, &both)), services(&[]), "the same again");
        let value = |all: &[(&str, bool)]| {
            all.iter().map(|(ip, ready)| ((*ip).to_owned(), *ready)).collect::<Vec<_>>()
        };
        let all = value(&[("10.0.0.1", true), ("10.0.0.2", false), ("fd00::1", true), ("10.0.0.3", true)]);
        assert_eq!(addresses(&index), all);

        let real = slice("db", "10.0.0.9", None);
        index.apply(IndexChange::Put(real.clone()));
        assert_eq!(addresses(&index), value(&[("10.0.0.9", true)]));
        index.apply(IndexChange::Remove(real.key()));
        assert_eq!(addresses(&index), all);

        let fewer = json!([{ "addresses": [{ "ip": "10.0.0.1" }] }]);
        assert_eq!(put(&mut index, endpoints(&named, &fewer)), services(&["db"]));
        assert_eq!(addresses(&index), value(&[("10.0.0.1", true)]));
        let key = IndexedObjectKey::Endpoints(ServiceKey::parse("shop/db").unwrap());
        assert_eq!(index.apply(IndexChange::Remove(key)), services(&["db"]));
        assert_eq!(index, ClusterIndex::default());
    }

    #[test]
    fn error_names_the_field_in_the_endpoints_object() {
        let subsets = json!([{ "addresses": [{ "ip": "fd00::1" }, { "ip": "10.0.0.1" }, { "ip": "10.0.0.02" }],
            "notReadyAddresses": [{ "ip": "x" }, { "ip": "10.0.0.3", "hostname": "A b" }], "ports": [{ "port": 0 }, { "port": 80 }] }]);
        let object = json!({ "metadata": { "name": "db" }, "subsets": subsets });
        let mut field_errors = FieldErrors::new();
        EndpointsPart::reduce(serde_json::from_value(object).unwrap(), &mut field_errors).unwrap();
        let mut fields: Vec<String> = field_errors.into_iter().map(|flaw| flaw.field).collect();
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
    fn skip_mirror_is_honored() {
        let subsets = json!([{ "addresses": [{ "ip": "10.0.0.1" }] }]);
        for marked in [
            json!({ "labels": { SKIP_MIRROR_LABEL: "true" } }),
            json!({ "annotations": { LEADER_ELECTION_ANNOTATION: "{}" } }),
        ] {
            let mut metadata = json!({ "name": "db" });
            metadata.as_object_mut().unwrap().extend(marked.as_object().unwrap().clone());
            assert_eq!(endpoints(&metadata, &subsets), None);
        }
    }
}
