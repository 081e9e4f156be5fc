//! Builds and validates the objects of the result.

use crate::field::Field;
use crate::inventory::ServiceRef;
use sealane_agent_source::manifests::validate::validate;
use serde_json::{Value, json};
use std::path::Path;

pub(crate) const SEALANE_VERSION: &str = "sealane.dev/v1alpha1";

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

/// Reports at `field` what `sealane validate` would say about an object. Returns whether it is valid.
pub(crate) fn check_manifest(field: &Field<'_>, object: &Value) -> bool {
    let validated =
        validate(Path::new("object.json"), object.to_string().into_bytes(), |_| None).unwrap_or_default();
    let Some((_, error)) = validated.into_iter().find_map(|object| object.errors?.into_iter().next()) else {
        return true;
    };
    // An earlier error is the cause.
    if !field.object.has_errors() {
        let (kind, name) =
            (object["kind"].as_str().unwrap_or_default(), error.field.rsplit('.').next().unwrap_or_default());
        field.fail(format!("gives an invalid {kind}: {name}: {}", error.reason));
    }
    false
}
