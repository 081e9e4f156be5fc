//! The wire types of routes, TrafficPolicies and ReferenceGrants.

use super::partial_object::{SlimMetadata, SlimObject};
use sealane_agent_model::index::{FieldError, FieldErrors, IndexedObject, ReferenceGrant, StoredStatus};
use sealane_core::kind::Kind;
use sealane_route::kind::ObjectKind;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// A route or a TrafficPolicy. `KIND` is an index into [`ObjectKind::ALL`].
#[derive(Debug, Clone)]
pub(super) struct SlimRoute<const KIND: usize>(RouteFields);

impl<'de, const KIND: usize> Deserialize<'de> for SlimRoute<KIND> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        RouteFields::deserialize(deserializer).map(SlimRoute)
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RouteFields {
    api_version: String,
    metadata: SlimMetadata,
    spec: Value,
    status: Value,
}

impl<const KIND: usize> SlimObject for SlimRoute<KIND> {
    const KIND: Kind = ObjectKind::ALL[KIND].kind();

    fn metadata(&self) -> &SlimMetadata {
        &self.0.metadata
    }

    fn into_indexed(self, _: &mut FieldErrors) -> Result<Option<IndexedObject>, FieldError> {
        let RouteFields { api_version, metadata, spec, status } = self.0;
        let stored =
            StoredStatus { api_version, resource_version: metadata.resource_version.clone(), status };
        IndexedObject::of_route(ObjectKind::ALL[KIND], &metadata.into_object_meta(), &spec, Some(stored))
    }
}

/// The ReferenceGrant fields that the agent reads.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct SlimReferenceGrant {
    metadata: SlimMetadata,
    #[serde(default)]
    spec: Value,
}

impl SlimObject for SlimReferenceGrant {
    const KIND: Kind = Kind::ReferenceGrant;

    fn metadata(&self) -> &SlimMetadata {
        &self.metadata
    }

    fn into_indexed(self, field_errors: &mut FieldErrors) -> Result<Option<IndexedObject>, FieldError> {
        let (key, grant) =
            ReferenceGrant::reduce(&self.metadata.into_object_meta(), &self.spec, field_errors)?;
        Ok(Some(IndexedObject::Grant(key, grant)))
    }
}
