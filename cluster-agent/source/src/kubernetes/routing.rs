//! The wire types of routes, TrafficPolicies and ReferenceGrants, and the check whether the API server has them.

use super::kind::WatchedKind;
use super::partial_object::{SlimMetadata, SlimObject};
use kube::Client;
use kube::api::ListParams;
use kube::core::Request;
use sealane_agent_k8s::API_REQUEST_TIMEOUT;
use sealane_agent_model::index::{FieldError, FieldErrors, IndexedObject, ReferenceGrant, StoredStatus};
use sealane_route::kind::ObjectKind;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use tokio::time::timeout;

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
    const KIND: WatchedKind = WatchedKind::Route(ObjectKind::ALL[KIND]);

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
    const KIND: WatchedKind = WatchedKind::Grant;

    fn metadata(&self) -> &SlimMetadata {
        &self.metadata
    }

    fn into_indexed(self, field_errors: &mut FieldErrors) -> Result<Option<IndexedObject>, FieldError> {
        let (key, grant) =
            ReferenceGrant::reduce(&self.metadata.into_object_meta(), &self.spec, field_errors)?;
        Ok(Some(IndexedObject::Grant(key, grant)))
    }
}

/// Whether the agent can read a kind.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Availability {
    /// It can, at the API path with this index.
    At(usize),
    NotServed,
    Forbidden,
    /// The API server failed, or did not respond.
    Unknown,
}

/// Finds the first of `paths` that the API server lists. Reads only the status code, so that a missing kind logs nothing.
pub(super) async fn probe(client: &Client, paths: &[String]) -> Availability {
    for (index, path) in paths.iter().enumerate() {
        let Ok(request) = Request::new(path).list(&ListParams::default().limit(1)) else { continue };
        let response = timeout(API_REQUEST_TIMEOUT, client.send(request.map(Into::into))).await;
        match response.ok().and_then(Result::ok).map(|response| response.status().as_u16()) {
            Some(200) => return Availability::At(index),
            Some(403) => return Availability::Forbidden,
            Some(404) => {}
            _ => return Availability::Unknown,
        }
    }
    Availability::NotServed
}
