//! The indexed form of routes, TrafficPolicies and ReferenceGrants.

use super::{
    AffectedKeys, ClusterIndex, FieldError, FieldErrors, IndexedObject, MeshChanges, describe_parse_error,
    millis, name_of, namespace_of,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_agent_ingress::inputs::{self as ingress, CrossNamespaceRef};
use sealane_core::name::{Namespace, ServiceKey};
use sealane_route::compile::CONTROLLER_NAME;
use sealane_route::kind::ObjectKind;
use sealane_route::object::{
    GATEWAY_GROUP, ObjectKey, ObjectMetadata, RoutingObject, SCOPE_ANNOTATION, is_gateway_parent,
    is_mesh_parent,
};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A route or a TrafficPolicy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexedRoute {
    /// The parsed object.
    pub object: Arc<RoutingObject>,
    /// Its status in the API server; `None` for a manifest.
    pub stored: Option<StoredStatus>,
}

/// The status of an object, as the API server has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredStatus {
    /// The API version in which the object was read.
    pub api_version: String,
    /// The object's resource version.
    pub resource_version: String,
    /// The field `status`.
    pub status: Value,
}

impl StoredStatus {
    /// Whether a controller has written a route's status for a parent.
    pub(super) fn has_entry_of(&self, controller: &str) -> bool {
        items(&self.status["parents"]).any(|entry| entry["controllerName"] == controller)
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Whether a name has the length and the characters that an API server allows.
pub(crate) fn is_object_name(name: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.');
    (1..=253).contains(&name.len()) && name.bytes().all(is_allowed)
}

impl IndexedRoute {
    /// Parses an object. Returns `None`, without parsing the rules, for a route that has no Service or ServiceImport as a
    /// parent and no status from this agent.
    ///
    /// # Errors
    /// Fails if the name or the namespace is invalid.
    pub fn reduce(
        kind: ObjectKind,
        metadata: &ObjectMeta,
        spec: &Value,
        stored: Option<StoredStatus>,
    ) -> Result<Option<Self>, FieldError> {
        let is_needed = concerns_mesh(kind, spec, stored.as_ref());
        is_needed.then(|| Self::parse(kind, metadata, spec, stored)).transpose()
    }

    fn parse(
        kind: ObjectKind,
        metadata: &ObjectMeta,
        spec: &Value,
        stored: Option<StoredStatus>,
    ) -> Result<Self, FieldError> {
        let name = name_of(metadata)?;
        if !is_object_name(name) {
            let reason = "must have at most 253 lower-case letters, digits, hyphens and dots";
            return Err(FieldError::new("metadata.name", reason));
        }
        let meta = ObjectMetadata {
            key: ObjectKey { kind, namespace: namespace_of(metadata)?, name: name.to_owned() },
            generation: metadata.generation.and_then(|number| u64::try_from(number).ok()).unwrap_or(0),
            created: millis(metadata.creation_timestamp.clone()),
            scope: metadata.annotations.as_ref().and_then(|all| all.get(SCOPE_ANNOTATION)).cloned(),
        };
        Ok(IndexedRoute { object: Arc::new(RoutingObject::parse(meta, spec)), stored })
    }
}

fn concerns_mesh(kind: ObjectKind, spec: &Value, stored: Option<&StoredStatus>) -> bool {
    kind == ObjectKind::TrafficPolicy
        || items(&spec["parentRefs"]).any(is_mesh_parent)
        || stored.is_some_and(|stored| stored.has_entry_of(CONTROLLER_NAME))
}

impl IndexedObject {
    /// Parses a route or a TrafficPolicy; `None` if it concerns neither the mesh nor a Gateway.
    ///
    /// # Errors
    /// Fails if the name or the namespace is invalid.
    pub fn of_route(
        kind: ObjectKind,
        metadata: &ObjectMeta,
        spec: &Value,
        stored: Option<StoredStatus>,
    ) -> Result<Option<Self>, FieldError> {
        if concerns_mesh(kind, spec, stored.as_ref()) {
            return Ok(IndexedRoute::reduce(kind, metadata, spec, stored)?.map(Self::Route));
        }
        let has_status = stored.as_ref().is_some_and(|stored| stored.has_entry_of(ingress::CONTROLLER_NAME));
        let is_needed = has_status || items(&spec["parentRefs"]).any(is_gateway_parent);
        is_needed
            .then(|| IndexedRoute::parse(kind, metadata, spec, stored).map(Self::GatewayRoute))
            .transpose()
    }
}

/// A ReferenceGrant's namespace and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct GrantKey {
    /// The namespace.
    pub namespace: Namespace,
    /// The name.
    pub name: String,
}

/// A ReferenceGrant: which objects of other namespaces may name objects in its namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReferenceGrant {
    from: Vec<GrantFrom>,
    to: Vec<GrantTo>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct GrantFrom {
    group: String,
    kind: String,
    namespace: String,
}

/// Unknown fields are errors, because a misspelt `name` would grant every backend.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct GrantTo {
    group: String,
    kind: String,
    name: Option<String>,
}

impl ReferenceGrant {
    /// Parses a ReferenceGrant. One with an invalid `spec` grants nothing.
    ///
    /// # Errors
    /// Fails if the name or the namespace is invalid.
    pub fn reduce(
        metadata: &ObjectMeta,
        spec: &Value,
        field_errors: &mut FieldErrors,
    ) -> Result<(GrantKey, Self), FieldError> {
        let key = GrantKey { namespace: namespace_of(metadata)?, name: name_of(metadata)?.to_owned() };
        let grant = ReferenceGrant::deserialize(spec).unwrap_or_else(|error| {
            field_errors.push(FieldError::new("spec", describe_parse_error(&error)));
            ReferenceGrant::default()
        });
        Ok((key, grant))
    }

    /// Whether the grant permits a reference to an object in its namespace.
    pub(crate) fn permits(&self, reference: CrossNamespaceRef<'_>) -> bool {
        let is_from = |from: &GrantFrom| {
            from.group == GATEWAY_GROUP
                && from.kind == reference.from_kind
                && from.namespace == reference.from_namespace
        };
        let is_to = |to: &GrantTo| {
            let group = if to.group == "core" { "" } else { &to.group };
            group == reference.to_group
                && to.kind == reference.to_kind
                && to.name.as_ref().is_none_or(|name| *name == reference.to.name)
        };
        self.from.iter().any(is_from) && self.to.iter().any(is_to)
    }
}

impl ClusterIndex {
    /// Adds, replaces or removes a route. The exports that it travels with are affected.
    pub(super) fn set_route(&mut self, key: &ObjectKey, route: Option<IndexedRoute>) -> AffectedKeys {
        let before = self.routing.get(key).cloned();
        self.routing.set_route(key, route, &self.services);
        let after = self.routing.get(key);
        let versions = before.iter().chain(after).filter(|object| object.is_federated());
        let parents = versions.filter(|_| before.as_ref() != after).flat_map(|object| &object.parents);
        AffectedKeys {
            services: parents.map(|parent| parent.target.service.clone()).collect(),
            ..AffectedKeys::default()
        }
    }

    /// A Service affects its own export, and those whose federation-wide routes name it as a backend.
    pub(super) fn affected_by_service(&self, key: ServiceKey) -> AffectedKeys {
        let routes = self.routing.naming(&key).filter(|object| object.is_federated());
        let mut services: BTreeSet<ServiceKey> =
            routes.flat_map(|route| &route.parents).map(|parent| parent.target.service.clone()).collect();
        services.insert(key);
        AffectedKeys { services, ..AffectedKeys::default() }
    }

    /// Notes which backends of routes may have other endpoints after `changes`.
    pub fn track_route_backends(&mut self, changes: &MeshChanges) {
        let services = changes.addresses.iter().filter_map(|address| self.services_at.get(address));
        let services: Vec<&ServiceKey> = services.flatten().collect();
        services.into_iter().for_each(|service| self.routing.mark_endpoints_changed(service));
        changes.services.iter().for_each(|service| self.ingress.mark_endpoints_changed(service));
    }
}
