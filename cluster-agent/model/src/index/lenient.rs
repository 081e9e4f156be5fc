//! Lenient parsing of Kubernetes objects with wrongly typed fields or list items. An API server rejects such objects, but
//! manifest files may contain anything. Only the bad item is dropped: a port with a non-numeric number, or a bad field that
//! the agent does not use, does not affect the valid ports.

use super::policy::AccessPolicyObject;
use super::{
    FieldError, FieldErrors, NamespaceObject, NodeObject, NodeSpec, NodeStatus, PodObject, PodStatus,
    ServiceExportObject, ServiceExportSpec,
};
use crate::index::describe_parse_error;
use k8s_openapi::api::core::v1 as core_v1;
use k8s_openapi::api::discovery::v1 as discovery_v1;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;

/// The Service fields that affect its export, and so must not be dropped.
const REQUIRED_SERVICE_FIELDS: [&str; 8] = [
    "type",
    "clusterIP",
    "ports",
    "ipFamilies",
    "sessionAffinity",
    "sessionAffinityConfig",
    "internalTrafficPolicy",
    "trafficDistribution",
];

/// The wrongly typed fields and list items that lenient parsing dropped from an object.
#[derive(Debug, Default)]
pub struct DroppedFields {
    errors: FieldErrors,
    /// For each list that lost items, the original indices of the remaining ones.
    original_indices: BTreeMap<String, Vec<usize>>,
}

impl DroppedFields {
    /// Returns the errors for the dropped fields plus the errors in `found`, whose list indices are mapped back to the
    /// original object.
    pub fn merge_errors(self, found: FieldErrors) -> FieldErrors {
        let remapped: FieldErrors = found
            .into_iter()
            .map(|flaw| FieldError { field: self.original_path(&flaw.field), ..flaw })
            .collect();
        [self.errors, remapped].concat()
    }

    fn original_path(&self, field: &str) -> String {
        let mut remapped = String::new();
        for (at, part) in field.split('[').enumerate() {
            let (position, rest) = part.split_once(']').unwrap_or((part, ""));
            match self.original_indices.get(&remapped).zip(position.parse::<usize>().ok()).filter(|_| at > 0)
            {
                Some((before, now)) => {
                    let before = before.get(now).copied().unwrap_or(now);
                    remapped.push_str(&format!("[{before}]{rest}"));
                }
                None if at > 0 => remapped.push_str(&format!("[{part}")),
                None => remapped.push_str(part),
            }
        }
        remapped
    }
}

/// An object that can be parsed with its wrongly typed items dropped.
pub trait LenientDeserialize: DeserializeOwned {
    /// Removes wrongly typed fields and list items from a JSON object, and records what was removed.
    fn drop_invalid(object: &mut Value, sifted: &mut DroppedFields);

    /// Parses an object without its wrongly typed items, and also returns what was dropped. `None` if it still does not
    /// parse.
    fn deserialize_lenient(mut object: Value) -> Option<(Self, DroppedFields)> {
        let mut dropped = DroppedFields::default();
        Self::drop_invalid(&mut object, &mut dropped);
        // Deserialize from a reference to the JSON value, like the rest of this module, to avoid a second monomorphization
        // of each type's deserializer.
        Some((Self::deserialize(&object).ok()?, dropped))
    }
}

impl LenientDeserialize for core_v1::Service {
    fn drop_invalid(object: &mut Value, dropped: &mut DroppedFields) {
        metadata(object, dropped);
        drop_invalid_items::<core_v1::ServicePort>(object, "/spec/ports", dropped);
        coerce_string_map(object, "/spec/selector", dropped);
        drop_invalid_fields::<core_v1::ServiceSpec>(object, "/spec", &REQUIRED_SERVICE_FIELDS, dropped);
        drop_invalid_fields::<Self>(object, "", &["metadata", "spec"], dropped);
    }
}

impl LenientDeserialize for NamespaceObject {
    fn drop_invalid(object: &mut Value, dropped: &mut DroppedFields) {
        metadata(object, dropped);
    }
}

impl LenientDeserialize for NodeObject {
    fn drop_invalid(object: &mut Value, dropped: &mut DroppedFields) {
        metadata(object, dropped);
        drop_invalid_items::<core_v1::NodeCondition>(object, "/status/conditions", dropped);
        drop_invalid_items::<core_v1::NodeAddress>(object, "/status/addresses", dropped);
        drop_invalid_fields::<NodeSpec>(object, "/spec", &[], dropped);
        drop_invalid_fields::<NodeStatus>(object, "/status", &[], dropped);
        drop_invalid_fields::<Self>(object, "", &["metadata"], dropped);
    }
}

impl LenientDeserialize for PodObject {
    fn drop_invalid(object: &mut Value, dropped: &mut DroppedFields) {
        metadata(object, dropped);
        drop_invalid_items::<core_v1::PodCondition>(object, "/status/conditions", dropped);
        drop_invalid_items::<core_v1::PodIP>(object, "/status/podIPs", dropped);
        coerce_booleans(object, "/spec");
        drop_invalid_fields::<PodStatus>(object, "/status", &["phase"], dropped);
    }
}

impl LenientDeserialize for discovery_v1::EndpointSlice {
    fn drop_invalid(object: &mut Value, dropped: &mut DroppedFields) {
        metadata(object, dropped);
        drop_invalid_items::<discovery_v1::EndpointPort>(object, "/ports", dropped);
        for at in 0..count(object, "/endpoints") {
            drop_invalid_items::<String>(object, &format!("/endpoints/{at}/addresses"), dropped);
            coerce_booleans(object, &format!("/endpoints/{at}/conditions"));
            let needed = ["addresses", "conditions"];
            drop_invalid_fields::<discovery_v1::Endpoint>(
                object,
                &format!("/endpoints/{at}"),
                &needed,
                dropped,
            );
        }
        drop_invalid_items::<discovery_v1::Endpoint>(object, "/endpoints", dropped);
    }
}

impl LenientDeserialize for core_v1::Endpoints {
    fn drop_invalid(object: &mut Value, dropped: &mut DroppedFields) {
        metadata(object, dropped);
        for at in 0..count(object, "/subsets") {
            for list in ["addresses", "notReadyAddresses"].map(|list| format!("/subsets/{at}/{list}")) {
                for address in 0..count(object, &list) {
                    drop_invalid_fields::<core_v1::EndpointAddress>(
                        object,
                        &format!("{list}/{address}"),
                        &["ip"],
                        dropped,
                    );
                }
                drop_invalid_items::<core_v1::EndpointAddress>(object, &list, dropped);
            }
            drop_invalid_items::<core_v1::EndpointPort>(object, &format!("/subsets/{at}/ports"), dropped);
        }
        drop_invalid_items::<core_v1::EndpointSubset>(object, "/subsets", dropped);
    }
}

impl LenientDeserialize for ServiceExportObject {
    fn drop_invalid(object: &mut Value, dropped: &mut DroppedFields) {
        metadata(object, dropped);
        for map in ["/spec/exportedLabels", "/spec/exportedAnnotations"] {
            coerce_string_map(object, map, dropped);
        }
        drop_invalid_fields::<ServiceExportSpec>(object, "/spec", &[], dropped);
        drop_invalid_fields::<Self>(object, "", &["metadata"], dropped);
    }
}

impl LenientDeserialize for AccessPolicyObject {
    /// Drops invalid metadata only. An error in an AccessPolicy's spec must be kept, so that the policy denies callers.
    fn drop_invalid(object: &mut Value, dropped: &mut DroppedFields) {
        metadata(object, dropped);
    }
}

fn metadata(object: &mut Value, dropped: &mut DroppedFields) {
    for map in ["/metadata/labels", "/metadata/annotations"] {
        coerce_string_map(object, map, dropped);
    }
    drop_invalid_fields::<ObjectMeta>(object, "/metadata", &["name", "namespace"], dropped);
}

fn count(object: &Value, list: &str) -> usize {
    object.pointer(list).and_then(Value::as_array).map_or(0, Vec::len)
}

/// Drops the wrongly typed items of a list. If all are wrong the list stays, so that the object is rejected.
fn drop_invalid_items<T: DeserializeOwned>(object: &mut Value, list: &str, dropped: &mut DroppedFields) {
    let Some(Value::Array(items)) = object.pointer_mut(list) else { return };
    let item_errors: Vec<Option<FieldError>> = (0..)
        .zip(&*items)
        .map(|(at, item)| {
            let error = T::deserialize(item).err()?;
            let position = format!("{}[{at}]{}", field(list), invalid_field_path::<T>(item, &|item| item));
            Some(FieldError::new(position, describe_parse_error(&error)))
        })
        .collect();
    if item_errors.iter().any(Option::is_none) {
        let mut is_valid = item_errors.iter().map(Option::is_none);
        items.retain(|_| is_valid.next().unwrap_or(true));
        let indices =
            item_errors.iter().enumerate().filter(|(_, item_errors)| item_errors.is_none()).map(|(at, _)| at);
        dropped.original_indices.insert(field(list), indices.collect());
        dropped.errors.extend(item_errors.into_iter().flatten());
    }
}

/// Finds the deepest path of a wrongly typed value, such as `.spec.ports[1].port`. The Kubernetes types have no required
/// fields, so each field is parsed alone. `around` embeds a value in its parent objects, so that it can be parsed as the
/// whole type.
pub fn invalid_field_path<T: DeserializeOwned>(value: &Value, around: &dyn Fn(Value) -> Value) -> String {
    let fits = |value: Value| T::deserialize(&around(value)).is_ok();
    match value {
        Value::Object(entries) if fits(Value::Object(serde_json::Map::new())) => {
            let misfits = |(key, value): &(&String, &Value)| !fits(entry(key, value));
            entries.iter().find(misfits).map_or_else(String::new, |(key, value)| {
                format!(".{key}{}", invalid_field_path::<T>(value, &|value| around(entry(key, &value))))
            })
        }
        Value::Array(items) if fits(Value::Array(Vec::new())) => {
            let misfits = |(_, item): &(usize, &Value)| !fits(Value::Array(vec![Value::clone(item)]));
            items.iter().enumerate().find(misfits).map_or_else(String::new, |(at, item)| {
                format!("[{at}]{}", invalid_field_path::<T>(item, &|item| around(Value::Array(vec![item]))))
            })
        }
        _ => String::new(),
    }
}

/// Builds a JSON object with a single field.
fn entry(key: &str, value: &Value) -> Value {
    Value::Object([(key.to_owned(), value.clone())].into_iter().collect())
}

/// Drops an object's wrongly typed fields, except the `needed` ones: dropping those would change the object's meaning.
fn drop_invalid_fields<T: DeserializeOwned>(
    object: &mut Value,
    of: &str,
    needed: &[&str],
    dropped: &mut DroppedFields,
) {
    let Some(Value::Object(entries)) = object.pointer_mut(of) else { return };
    entries.retain(|key, value| {
        if needed.contains(&key.as_str()) {
            return true;
        }
        // The Kubernetes types have no required fields, so each field can be parsed alone.
        let alone = |value: &Value| T::deserialize(&entry(key, value));
        let Err(error) = alone(value) else { return true };
        if let Some(text) = unquoted(value).filter(|text| alone(text).is_ok()) {
            *value = text;
            return true;
        }
        dropped.errors.push(FieldError::new(field(&format!("{of}/{key}")), error));
        false
    });
}

/// Converts the numbers and booleans in a label-style map to strings, and drops other non-string values. Manifests often
/// omit the quotes around a number.
fn coerce_string_map(object: &mut Value, map: &str, dropped: &mut DroppedFields) {
    let Some(Value::Object(entries)) = object.pointer_mut(map) else { return };
    entries.retain(|key, value| {
        if let Some(text) = unquoted(value) {
            *value = text;
        }
        if !value.is_string() {
            dropped
                .errors
                .push(FieldError::new(format!("{}[{key}]", field(map)), "is not a string: put it in quotes"));
        }
        value.is_string()
    });
}

/// Converts YAML 1.1 booleans such as `yes` and `off` to real booleans, but only in boolean fields. The parser leaves them
/// as strings, so that `no` stays a string in other fields.
fn coerce_booleans(object: &mut Value, of: &str) {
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

/// Converts a number or boolean that a manifest left unquoted to a string; `None` for other values.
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
    fn wrongly_typed_items_are_dropped_and_reported() {
        let slice = json!({
            "metadata": { "name": "web-1", "labels": { "kubernetes.io/service-name": "web", "build": 7, "x": null } },
            "addressType": "IPv4",
            "ports": [{ "port": "lots" }, { "port": 80 }],
            "endpoints": [{ "addresses": ["10.0.0.1", { "ip": "10.0.0.2" }] }, 5, { "addresses": "10.0.0.3" }],
        });
        let (left, dropped) = discovery_v1::EndpointSlice::deserialize_lenient(slice).unwrap();
        let field_errors = dropped.merge_errors(FieldErrors::new());
        assert_eq!(left.ports.unwrap().len(), 1);
        assert_eq!(left.endpoints.unwrap().len(), 1);
        assert_eq!(left.metadata.labels.unwrap().get("build").map(String::as_str), Some("7"));
        let fields: Vec<&str> = field_errors.iter().map(|flaw| flaw.field.as_str()).collect();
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
    fn wrongly_typed_field_keeps_its_object() {
        let slice = json!({
            "metadata": { "name": "web-1", "creationTimestamp": "yesterday", "finalizers": 5 },
            "addressType": "IPv4",
            "endpoints": [{ "addresses": ["10.0.0.1"], "hostname": 5, "nodeName": ["a"], "zone": [] }],
        });
        let (left, dropped) = discovery_v1::EndpointSlice::deserialize_lenient(slice).unwrap();
        let mut field_errors = dropped.merge_errors(FieldErrors::new());
        let endpoint = left.endpoints.unwrap().remove(0);
        assert_eq!((endpoint.hostname.as_deref(), endpoint.zone), (Some("5"), None));
        let service = json!({ "metadata": { "name": "web" },
            "spec": { "selector": "web", "ports": [{ "port": 80 }] }, "status": "good" });
        let (left, dropped) = core_v1::Service::deserialize_lenient(service).unwrap();
        field_errors.extend(dropped.merge_errors(FieldErrors::new()));
        assert_eq!(left.spec.unwrap().ports.unwrap().len(), 1);
        let mut fields: Vec<&str> = field_errors.iter().map(|flaw| flaw.field.as_str()).collect();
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
    fn wholly_invalid_object_stays_invalid() {
        let service =
            json!({ "metadata": { "name": "web" }, "spec": { "ports": [{ "port": "a" }], "type": [] } });
        assert!(core_v1::Service::deserialize_lenient(service).is_none());
        assert!(core_v1::Service::deserialize_lenient(json!({ "metadata": 1 })).is_none());
    }

    #[test]
    fn later_errors_use_original_indices() {
        let slice = json!({ "metadata": { "name": "web-1" }, "addressType": "IPv4",
            "endpoints": [7, { "addresses": [8, "10.0.0.1", "x"] }, { "addresses": ["10.0.0.2"] }] });
        let (_, dropped) = discovery_v1::EndpointSlice::deserialize_lenient(slice).unwrap();
        let fields =
            ["endpoints[0].addresses[1]", "endpoints[1].zone", "ports[3].name", "metadata.labels[a]"];
        let found = fields.map(|field| FieldError::new(field, "is bad")).to_vec();
        let field_errors = dropped.merge_errors(found).into_iter().skip(2).map(|flaw| flaw.field);
        let expected =
            ["endpoints[1].addresses[2]", "endpoints[2].zone", "ports[3].name", "metadata.labels[a]"];
        assert_eq!(field_errors.collect::<Vec<_>>(), expected);
    }
}
