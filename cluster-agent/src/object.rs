//! An object of any kind, as the API server tells it.
//!
//! Whoever may write an object may say in its `managedFields` that it was written at any time, also at one that no clock here
//! can show (the last day of the year 9999). A list with such an object must be read all the same: what nobody asks for is not
//! looked at.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use kube::api::ApiResource;
use kube::core::DynamicResourceScope;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use std::borrow::Cow;

/// An object of a kind that is told at run time.
#[derive(Debug, Clone, PartialEq)]
pub struct Object {
    /// Its metadata, without the times of its `managedFields`.
    pub metadata: ObjectMeta,
    /// Everything else, but for `apiVersion` and `kind`.
    pub data: Value,
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut data = Map::deserialize(deserializer)?;
        let mut metadata = data.remove("metadata").ok_or_else(|| D::Error::missing_field("metadata"))?;
        for entry in metadata["managedFields"].as_array_mut().into_iter().flatten() {
            entry.as_object_mut().and_then(|entry| entry.remove("time"));
        }
        data.remove("apiVersion");
        data.remove("kind");
        let metadata = ObjectMeta::deserialize(metadata).map_err(D::Error::custom)?;
        Ok(Object { metadata, data: Value::Object(data) })
    }
}

/// The annotation in which `kubectl apply` records the manifest that it was given.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// An object's spec with the `null` values that its author wrote.
///
/// `kubectl apply` drops them before the API server can refuse them, so only its annotation has them. The annotation counts
/// for each field of the spec that nobody has changed since.
#[must_use]
pub fn spec_with_nulls(metadata: &ObjectMeta, mut stored: Value) -> Value {
    let applied = metadata.annotations.as_ref().and_then(|annotations| annotations.get(LAST_APPLIED));
    let applied: Value = applied.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    if let (Some(written), Some(fields)) = (applied["spec"].as_object(), stored.as_object_mut()) {
        for (name, value) in written {
            let pruned = without_nulls(value);
            let has_nulls = value.is_null() || pruned != *value;
            if has_nulls && pruned == *fields.get(name).unwrap_or(&Value::Null) {
                fields.insert(name.clone(), value.clone());
            }
        }
    }
    stored
}

fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let filled = fields.iter().filter(|(_, value)| !value.is_null());
            Value::Object(filled.map(|(name, value)| (name.clone(), without_nulls(value))).collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(without_nulls).collect()),
        other => other.clone(),
    }
}

impl Resource for Object {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn kind(resource: &ApiResource) -> Cow<'_, str> {
        resource.kind.as_str().into()
    }

    fn group(resource: &ApiResource) -> Cow<'_, str> {
        resource.group.as_str().into()
    }

    fn version(resource: &ApiResource) -> Cow<'_, str> {
        resource.version.as_str().into()
    }

    fn api_version(resource: &ApiResource) -> Cow<'_, str> {
        resource.api_version.as_str().into()
    }

    fn plural(resource: &ApiResource) -> Cow<'_, str> {
        resource.plural.as_str().into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn nulls_that_kubectl_dropped_count_until_the_spec_changes() {
        let applied =
            json!({"spec": {"mode": "Audit", "rules": [{"clusters": ["east"], "namespaces": null}]}});
        let annotations = Some([(LAST_APPLIED.to_owned(), applied.to_string())].into());
        let metadata = ObjectMeta { annotations, ..ObjectMeta::default() };
        let stored = json!({"mode": "Enforce", "rules": [{"clusters": ["east"]}]});
        let written = json!({"mode": "Enforce", "rules": applied["spec"]["rules"]});
        assert_eq!(spec_with_nulls(&metadata, stored), written);
        let edited = json!({"mode": "Enforce", "rules": [{"clusters": ["east"], "namespaces": ["web"]}]});
        assert_eq!(spec_with_nulls(&metadata, edited.clone()), edited);
    }

    #[test]
    fn an_object_is_read_whatever_times_its_writers_claim() {
        let entry = json!({"manager": "kubectl", "operation": "Update", "time": "9999-12-31T23:59:59Z"});
        let object = json!({"apiVersion": "v1", "kind": "Service", "spec": {"ports": []},
            "metadata": {"name": "web", "managedFields": [entry]}});
        let read: Object = serde_json::from_value(object).unwrap();
        assert_eq!(read.data, json!({"spec": {"ports": []}}));
        let writers: Vec<_> = read.metadata.managed_fields.unwrap().into_iter().map(|e| e.manager).collect();
        assert_eq!((read.metadata.name, writers), (Some("web".to_owned()), vec![Some("kubectl".to_owned())]));
        assert!(serde_json::from_value::<Object>(json!({"spec": {}})).is_err());
    }
}
