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
