//! Builds and validates the objects of the result.

use crate::crd_limits::refused_field;
use crate::field::Field;
use crate::inventory::ServiceRef;
use sealane_agent_source::manifests::validate::validate;
use serde_json::{Value, json};
use std::path::Path;

pub(crate) const SEALANE_VERSION: &str = "sealane.dev/v1alpha1";
pub(crate) const GATEWAY_VERSION: &str = "gateway.networking.k8s.io/v1";

/// A field of a TrafficPolicy, such as `["retries", "budgetPercent"]`.
pub(crate) type SettingPath = [&'static str; 2];

/// An object without its empty fields.
pub(crate) fn manifest(version: &str, kind: &str, (namespace, name): (&str, &str), mut spec: Value) -> Value {
    prune(&mut spec);
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": namespace}, "spec": spec})
}

fn prune(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(prune),
        Value::Object(fields) => fields.retain(|_, value| {
            prune(value);
            !(value.is_null() || *value == json!([]) || *value == json!({}))
        }),
        _ => {}
    }
}

/// A reference to a Service from an object in `namespace`.
pub(crate) fn reference(service: &ServiceRef, port: Option<u16>, namespace: &str) -> Value {
    let (group, kind) =
        if service.is_import { ("multicluster.x-k8s.io", "ServiceImport") } else { ("", "Service") };
    let namespace = Some(&service.namespace).filter(|own| *own != namespace);
    json!({"group": group, "kind": kind, "namespace": namespace, "name": service.name, "port": port})
}

/// The inverse of [`reference`].
pub(crate) fn referenced_service(reference: &Value, namespace: &str) -> ServiceRef {
    let namespace = reference["namespace"].as_str().unwrap_or(namespace);
    let service = ServiceRef::new(namespace, reference["name"].as_str().unwrap_or_default());
    ServiceRef { is_import: reference["kind"] == "ServiceImport", ..service }
}

/// Reports at `field` what `sealane validate` or an API server would say about an object. Returns whether it is valid.
pub(crate) fn check_manifest(field: &Field<'_>, object: &Value) -> bool {
    let validated =
        validate(Path::new("object.json"), object.to_string().into_bytes(), |_| None).unwrap_or_default();
    let error = validated.into_iter().find_map(|object| object.errors?.into_iter().next());
    let reason = if let Some((_, error)) = error {
        format!("{}: {}", error.field.rsplit('.').next().unwrap_or_default(), error.reason)
    } else if object["apiVersion"] == GATEWAY_VERSION
        && let Some(name) = refused_field("spec", &object["spec"])
    {
        format!("{name}: has a value or a size that Gateway API's CRD refuses")
    } else {
        return true;
    };
    // An earlier error is the cause.
    if !field.object.has_errors() {
        field.fail(format!("gives an invalid {}: {reason}", object["kind"].as_str().unwrap_or_default()));
    }
    false
}
