//! Lenient parsing of objects with wrongly typed items. An API server rejects them, but manifest files may contain anything.
//! Each item is dropped on its own: a port with a non-numeric number affects no other port, and neither does an irrelevant
//! field.

use super::policy::AccessPolicyObject;
use super::{
    FieldError, Flaws, NamespaceObject, NodeObject, NodeSpec, NodeStatus, PodObject, PodStatus,
    ServiceExportObject, ServiceExportSpec,
};
use crate::index::mistake;
use k8s_openapi::api::core::v1 as core_v1;
use k8s_openapi::api::discovery::v1 as discovery_v1;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;

/// The Service fields that affect its export, and so must not be dropped.
const SERVICE: [&str; 8] = [
    "type",
    "clusterIP",
    "ports",
    "ipFamilies",
    "sessionAffinity",
    "sessionAffinityConfig",
    "internalTrafficPolicy",
    "trafficDistribution",
];

/// The fields dropped from an object.
#[derive(Debug, Default)]
pub struct Sifted {
    flaws: Flaws,
    /// For each list that lost items, the original indices of the remaining ones.
    places: BTreeMap<String, Vec<usize>>,
}

impl Sifted {
    /// Combines the drop errors with `found`, whose indices are mapped back to the original object.
    pub fn with(self, found: Flaws) -> Flaws {
        let placed: Flaws = found
            .into_iter()
            .map(|flaw| FieldError { field: self.placed(&flaw.field), reason: flaw.reason })
            .collect();
        [self.flaws, placed].concat()
    }

    fn placed(&self, field: &str) -> String {
        let mut placed = String::new();
        for (at, part) in field.split('[').enumerate() {
            let (place, rest) = part.split_once(']').unwrap_or((part, ""));
            match self.places.get(&placed).zip(place.parse::<usize>().ok()).filter(|_| at > 0) {
                Some((before, now)) => {
                    let before = before.get(now).copied().unwrap_or(now);
                    placed.push_str(&format!("[{before}]{rest}"));
                }
                None if at > 0 => placed.push_str(&format!("[{part}")),
                None => placed.push_str(part),
            }
        }
        placed
    }
}

/// An object that can be parsed with its wrongly typed items dropped.
pub trait Sift: DeserializeOwned {
    /// Drops and records the wrongly typed items.
    fn sift(object: &mut Value, sifted: &mut Sifted);

    /// Parses the rest of an object, and returns what was dropped. `None` if the rest does not parse.
    fn sifted(mut object: Value) -> Option<(Self, Sifted)> {
        let mut sifted = Sifted::default();
        Self::sift(&mut object, &mut sifted);
        // Deserialize by reference, as everywhere here, to avoid another monomorphization per type.
        Some((Self::deserialize(&object).ok()?, sifted))
    }
}

impl Sift for core_v1::Service {
    fn sift(object: &mut Value, sifted: &mut Sifted) {
        metadata(object, sifted);
        items::<core_v1::ServicePort>(object, "/spec/ports", sifted);
        texts(object, "/spec/selector", sifted);
        fields::<core_v1::ServiceSpec>(object, "/spec", &SERVICE, sifted);
        fields::<Self>(object, "", &["metadata", "spec"], sifted);
    }
}

impl Sift for NamespaceObject {
    fn sift(object: &mut Value, sifted: &mut Sifted) {
        metadata(object, sifted);
    }
}

impl Sift for NodeObject {
    fn sift(object: &mut Value, sifted: &mut Sifted) {
        metadata(object, sifted);
        items::<core_v1::NodeCondition>(object, "/status/conditions", sifted);
        items::<core_v1::NodeAddress>(object, "/status/addresses", sifted);
        fields::<NodeSpec>(object, "/spec", &[], sifted);
        fields::<NodeStatus>(object, "/status", &[], sifted);
        fields::<Self>(object, "", &["metadata"], sifted);
    }
}

impl Sift for PodObject {
    fn sift(object: &mut Value, sifted: &mut Sifted) {
        metadata(object, sifted);
        items::<core_v1::PodCondition>(object, "/status/conditions", sifted);
        items::<core_v1::PodIP>(object, "/status/podIPs", sifted);
        switches(object, "/spec");
        fields::<PodStatus>(object, "/status", &["phase"], sifted);
    }
}

impl Sift for discovery_v1::EndpointSlice {
    fn sift(object: &mut Value, sifted: &mut Sifted) {
        metadata(object, sifted);
        items::<discovery_v1::EndpointPort>(object, "/ports", sifted);
        for at in 0..count(object, "/endpoints") {
            items::<String>(object, &format!("/endpoints/{at}/addresses"), sifted);
            switches(object, &format!("/endpoints/{at}/conditions"));
            let needed = ["addresses", "conditions"];
            fields::<discovery_v1::Endpoint>(object, &format!("/endpoints/{at}"), &needed, sifted);
        }
        items::<discovery_v1::Endpoint>(object, "/endpoints", sifted);
    }
}

impl Sift for core_v1::Endpoints {
    fn sift(object: &mut Value, sifted: &mut Sifted) {
        metadata(object, sifted);
        for at in 0..count(object, "/subsets") {
            for list in ["addresses", "notReadyAddresses"].map(|list| format!("/subsets/{at}/{list}")) {
                for address in 0..count(object, &list) {
                    fields::<core_v1::EndpointAddress>(object, &format!("{list}/{address}"), &["ip"], sifted);
                }
                items::<core_v1::EndpointAddress>(object, &list, sifted);
            }
            items::<core_v1::EndpointPort>(object, &format!("/subsets/{at}/ports"), sifted);
        }
        items::<core_v1::EndpointSubset>(object, "/subsets", sifted);
    }
}

impl Sift for ServiceExportObject {
    fn sift(object: &mut Value, sifted: &mut Sifted) {
        metadata(object, sifted);
        for map in ["/spec/exportedLabels", "/spec/exportedAnnotations"] {
            texts(object, map, sifted);
        }
        fields::<ServiceExportSpec>(object, "/spec", &[], sifted);
        fields::<Self>(object, "", &["metadata"], sifted);
    }
}

impl Sift for AccessPolicyObject {
    /// Leaves the spec alone: an error there denies callers.
    fn sift(object: &mut Value, sifted: &mut Sifted) {
        metadata(object, sifted);
    }
}

fn metadata(object: &mut Value, sifted: &mut Sifted) {
    for map in ["/metadata/labels", "/metadata/annotations"] {
        texts(object, map, sifted);
    }
    fields::<ObjectMeta>(object, "/metadata", &["name", "namespace"], sifted);
}

fn count(object: &Value, list: &str) -> usize {
    object.pointer(list).and_then(Value::as_array).map_or(0, Vec::len)
}

/// Drops the wrongly typed items of a list. If all are wrong the list stays, so that the object is rejected.
fn items<T: DeserializeOwned>(object: &mut Value, list: &str, sifted: &mut Sifted) {
    let Some(Value::Array(items)) = object.pointer_mut(list) else { return };
    let told: Vec<Option<FieldError>> = (0..)
        .zip(&*items)
        .map(|(at, item)| {
            let error = T::deserialize(item).err()?;
            let place = format!("{}[{at}]{}", field(list), misfit::<T>(item, &|item| item));
            Some(FieldError::new(place, mistake(&error)))
        })
        .collect();
    if told.iter().any(Option::is_none) {
        let mut kept = told.iter().map(Option::is_none);
        items.retain(|_| kept.next().unwrap_or(true));
        let places = told.iter().enumerate().filter(|(_, told)| told.is_none()).map(|(at, _)| at);
        sifted.places.insert(field(list), places.collect());
        sifted.flaws.extend(told.into_iter().flatten());
    }
}

/// The deepest path of a wrongly typed value, such as `.spec.ports[1].port`. These types have no required fields, so each
/// field is tried alone. `around` wraps a value back into the whole object.
pub fn misfit<T: DeserializeOwned>(value: &Value, around: &dyn Fn(Value) -> Value) -> String {
    let fits = |value: Value| T::deserialize(&around(value)).is_ok();
    match value {
        Value::Object(entries) if fits(Value::Object(serde_json::Map::new())) => {
            let misfits = |(key, value): &(&String, &Value)| !fits(entry(key, value));
            entries.iter().find(misfits).map_or_else(String::new, |(key, value)| {
                format!(".{key}{}", misfit::<T>(value, &|value| around(entry(key, &value))))
            })
        }
        Value::Array(items) if fits(Value::Array(Vec::new())) => {
            let misfits = |(_, item): &(usize, &Value)| !fits(Value::Array(vec![Value::clone(item)]));
            items.iter().enumerate().find(misfits).map_or_else(String::new, |(at, item)| {
                format!("[{at}]{}", misfit::<T>(item, &|item| around(Value::Array(vec![item]))))
            })
        }
        _ => String::new(),
    }
}

/// Builds a JSON object with a single field.
fn entry(key: &str, value: &Value) -> Value {
    Value::Object([(key.to_owned(), value.clone())].into_iter().collect())
}

/// Drops wrongly typed fields, except the `needed` ones, whose absence would change the meaning.
fn fields<T: DeserializeOwned>(object: &mut Value, of: &str, needed: &[&str], sifted: &mut Sifted) {
    let Some(Value::Object(entries)) = object.pointer_mut(of) else { return };
    entries.retain(|key, value| {
        if needed.contains(&key.as_str()) {
            return true;
        }
        // These types have no required fields, so each field can be parsed alone.
        let alone = |value: &Value| T::deserialize(&entry(key, value));
        let Err(error) = alone(value) else { return true };
        if let Some(text) = unquoted(value).filter(|text| alone(text).is_ok()) {
            *value = text;
            return true;
        }
        sifted.flaws.push(FieldError::new(field(&format!("{of}/{key}")), error));
        false
    });
}

/// Coerces the values of a string map, and drops those that cannot be. Manifests often omit the quotes around a number.
fn texts(object: &mut Value, map: &str, sifted: &mut Sifted) {
    let Some(Value::Object(entries)) = object.pointer_mut(map) else { return };
    entries.retain(|key, value| {
        if let Some(text) = unquoted(value) {
            *value = text;
        }
        if !value.is_string() {
            sifted
                .flaws
                .push(FieldError::new(format!("{}[{key}]", field(map)), "is not a string: put it in quotes"));
        }
        value.is_string()
    });
}

/// Converts YAML 1.1 booleans in boolean fields. Scalars are parsed as written, so that `no` stays a string elsewhere.
fn switches(object: &mut Value, of: &str) {
    let Some(Value::Object(entries)) = object.pointer_mut(of) else { return };
    for (key, value) in entries {
        if !["ready", "serving", "terminating", "hostNetwork"].contains(&key.as_str()) {
            continue;
        }
        match value.as_str().map(str::to_lowercase).as_deref() {
            Some("yes" | "on" | "y") => *value = Value::Bool(true),
            Some("no" | "off" | "n") => *value = Value::Bool(false),
            _ => {}
        }
    }
}

/// An unquoted number or boolean as a string.
fn unquoted(value: &Value) -> Option<Value> {
    let is_plain = value.is_boolean() || value.is_i64() || value.is_u64();
    is_plain.then(|| Value::String(value.to_string()))
}

/// Converts a JSON pointer to the field path used in messages.
fn field(pointer: &str) -> String {
    let mut path = String::new();
    for part in pointer.split('/').skip(1) {
        match part.parse::<usize>() {
            Ok(at) => path.push_str(&format!("[{at}]")),
            Err(_) if path.is_empty() => path.push_str(part),
            Err(_) => path.push_str(&format!(".{part}")),
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn items_that_are_not_of_their_type_are_left_out_and_told() {
        let slice = json!({
            "metadata": { "name": "web-1", "labels": { "kubernetes.io/service-name": "web", "build": 7, "x": null } },
            "addressType": "IPv4",
            "ports": [{ "port": "lots" }, { "port": 80 }],
            "endpoints": [{ "addresses": ["10.0.0.1", { "ip": "10.0.0.2" }] }, 5, { "addresses": "10.0.0.3" }],
        });
        let (left, sifted) = discovery_v1::EndpointSlice::sifted(slice).unwrap();
        let flaws = sifted.with(Flaws::new());
        assert_eq!(left.ports.unwrap().len(), 1);
        assert_eq!(left.endpoints.unwrap().len(), 1);
        assert_eq!(left.metadata.labels.unwrap().get("build").map(String::as_str), Some("7"));
        let fields: Vec<&str> = flaws.iter().map(|flaw| flaw.field.as_str()).collect();
        let expected = [
            "metadata.labels[x]",
            "ports[0].port",
            "endpoints[0].addresses[1]",
            "endpoints[1]",
            "endpoints[2].addresses",
        ];
        assert_eq!(fields, expected);
    }

    #[test]
    fn a_field_that_is_not_of_its_type_takes_its_object_not_with_it() {
        let slice = json!({
            "metadata": { "name": "web-1", "creationTimestamp": "yesterday", "finalizers": 5 },
            "addressType": "IPv4",
            "endpoints": [{ "addresses": ["10.0.0.1"], "hostname": 5, "nodeName": ["a"], "zone": [] }],
        });
        let (left, sifted) = discovery_v1::EndpointSlice::sifted(slice).unwrap();
        let mut flaws = sifted.with(Flaws::new());
        let endpoint = left.endpoints.unwrap().remove(0);
        assert_eq!((endpoint.hostname.as_deref(), endpoint.zone), (Some("5"), None));
        let service = json!({ "metadata": { "name": "web" },
            "spec": { "selector": "web", "ports": [{ "port": 80 }] }, "status": "good" });
        let (left, sifted) = core_v1::Service::sifted(service).unwrap();
        flaws.extend(sifted.with(Flaws::new()));
        assert_eq!(left.spec.unwrap().ports.unwrap().len(), 1);
        let mut fields: Vec<&str> = flaws.iter().map(|flaw| flaw.field.as_str()).collect();
        fields.sort_unstable();
        let expected = [
            "endpoints[0].nodeName",
            "endpoints[0].zone",
            "metadata.creationTimestamp",
            "metadata.finalizers",
            "spec.selector",
            "status",
        ];
        assert_eq!(fields, expected);
    }

    #[test]
    fn an_object_that_is_bad_as_a_whole_stays_so() {
        let service =
            json!({ "metadata": { "name": "web" }, "spec": { "ports": [{ "port": "a" }], "type": [] } });
        assert!(core_v1::Service::sifted(service).is_none());
        assert!(core_v1::Service::sifted(json!({ "metadata": 1 })).is_none());
    }

    #[test]
    fn what_is_wrong_with_the_rest_is_told_by_the_places_in_the_whole() {
        let slice = json!({ "metadata": { "name": "web-1" }, "addressType": "IPv4",
            "endpoints": [7, { "addresses": [8, "10.0.0.1", "x"] }, { "addresses": ["10.0.0.2"] }] });
        let (_, sifted) = discovery_v1::EndpointSlice::sifted(slice).unwrap();
        let fields =
            ["endpoints[0].addresses[1]", "endpoints[1].zone", "ports[3].name", "metadata.labels[a]"];
        let found = fields.map(|field| FieldError::new(field, "is bad")).to_vec();
        let flaws = sifted.with(found).into_iter().skip(2).map(|flaw| flaw.field);
        let expected =
            ["endpoints[1].addresses[2]", "endpoints[2].zone", "ports[3].name", "metadata.labels[a]"];
        assert_eq!(flaws.collect::<Vec<_>>(), expected);
    }
}
