//! Validates the parts of an AccessPolicy outside its spec. An error in them may be a misspelled or misplaced line that was
//! meant to restrict access.

use crate::index::{FieldError, FieldErrors};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_route::object::SCOPE_ANNOTATION;
use sealane_route::spec::NO_VALUE_ERROR;
use serde_json::{Map, Value};

const TOP_LEVEL_FIELDS: [&str; 5] = ["apiVersion", "kind", "metadata", "spec", "status"];

/// The fields of `ObjectMeta`, with those that only older versions of Kubernetes write.
const METADATA_FIELDS: [&str; 16] = [
    "annotations",
    "clusterName",
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "finalizers",
    "generateName",
    "generation",
    "labels",
    "managedFields",
    "name",
    "namespace",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
];

const UNKNOWN_FIELD_ERROR: &str = "is not a field of this kind of object; check its spelling and indentation";

/// The errors in a policy's top-level fields and metadata.
#[must_use]
pub fn header_errors(object: &Map<String, Value>) -> FieldErrors {
    let unknown = object.keys().filter(|name| !TOP_LEVEL_FIELDS.contains(&name.as_str()));
    let mut field_errors: FieldErrors =
        unknown.map(|name| FieldError::new(name, UNKNOWN_FIELD_ERROR)).collect();
    for (name, value) in object.get("metadata").and_then(Value::as_object).into_iter().flatten() {
        let field = format!("metadata.{name}");
        match name.as_str() {
            name if !METADATA_FIELDS.contains(&name) => {
                field_errors.push(FieldError::new(field, UNKNOWN_FIELD_ERROR))
            }
            "namespace" if value.is_null() || value == "" => {
                field_errors.push(FieldError::new(field, NO_VALUE_ERROR))
            }
            "labels" | "annotations" => {
                let entries = value.as_object().into_iter().flatten();
                let nested = entries.filter(|(_, value)| value.is_object() || value.is_array());
                field_errors.extend(nested.map(|(key, _)| {
                    FieldError::new(format!("{field}[{key}]"), "must be text; check its indentation")
                }));
            }
            _ => {}
        }
    }
    field_errors
}

/// Whether the policy has the annotation that makes a route federation-wide.
pub(super) fn has_federation_scope(meta: &ObjectMeta) -> bool {
    let scope = meta.annotations.as_ref().and_then(|annotations| annotations.get(SCOPE_ANNOTATION));
    scope.is_some_and(|scope| scope.trim().eq_ignore_ascii_case("federation"))
}

/// Finds labels and annotations of an AccessPolicy that look like a misplaced field, such as `namespace` or `mtls`, where
/// the policy lacks that field.
pub(super) fn misplaced_labels(meta: &ObjectMeta, has_mtls: bool) -> FieldErrors {
    let mut field_errors = FieldErrors::new();
    for (map, entries) in [("labels", &meta.labels), ("annotations", &meta.annotations)] {
        for (key, value) in entries.iter().flatten() {
            let field = match (key.as_str(), value.as_str()) {
                ("namespace", _) if meta.namespace.is_none() => "metadata.namespace",
                ("mtls", "Strict") if !has_mtls => "spec.mtls",
                _ => continue,
            };
            let reason = format!("looks like a misplaced {field}; set that field");
            field_errors.push(FieldError::new(format!("metadata.{map}[{key}]"), reason));
        }
    }
    field_errors
}
