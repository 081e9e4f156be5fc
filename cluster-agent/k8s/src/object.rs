//! A dynamically typed Kubernetes object.
//!
//! Any writer can put any time into an object's `managedFields`, even one that cannot be parsed here (the last day of the
//! year 9999). A list with such an object must still be readable, so these unused times are dropped before parsing.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use kube::api::{ApiResource, GroupVersionKind};
use kube::core::DynamicResourceScope;
use sealane_core::kind::Kind;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use std::borrow::Cow;

/// The API resource of a kind in one version.
#[must_use]
pub fn api_resource(kind: Kind, version: &str) -> ApiResource {
    ApiResource::from_gvk_with_plural(
        &GroupVersionKind::gvk(kind.group(), version, kind.name()),
        kind.plural(),
    )
}

/// An object whose kind is known only at run time.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LenientObject {
    /// The object's metadata, without the timestamps of its `managedFields`.
    pub metadata: ObjectMeta,
    /// All other fields of the object, except `apiVersion` and `kind`.
    pub data: Value,
}

impl<'de> Deserialize<'de> for LenientObject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut data = Map::deserialize(deserializer)?;
        let mut metadata = data.remove("metadata").ok_or_else(|| D::Error::missing_field("metadata"))?;
        for entry in metadata["managedFields"].as_array_mut().into_iter().flatten() {
            entry.as_object_mut().and_then(|entry| entry.remove("time"));
        }
        data.remove("apiVersion");
        data.remove("kind");
        let metadata = ObjectMeta::deserialize(metadata).map_err(D::Error::custom)?;
        Ok(LenientObject { metadata, data: Value::Object(data) })
    }
}

impl Resource for LenientObject {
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
    fn object_parses_despite_invalid_managed_fields_time() {
        let entry = json!({"manager": "kubectl", "operation": "Update", "time": "9999-12-31T23:59:59Z"});
        let object = json!({"apiVersion": "v1", "kind": "Service", "spec": {"ports": []},
            "metadata": {"name": "web", "managedFields": [entry]}});
        let read: LenientObject = serde_json::from_value(object).unwrap();
        assert_eq!(read.data, json!({"spec": {"ports": []}}));
        let writers: Vec<_> = read.metadata.managed_fields.unwrap().into_iter().map(|e| e.manager).collect();
        assert_eq!((read.metadata.name, writers), (Some("web".to_owned()), vec![Some("kubectl".to_owned())]));
        assert!(serde_json::from_value::<LenientObject>(json!({"spec": {}})).is_err());
    }
}
