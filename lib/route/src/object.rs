//! Parses one route or TrafficPolicy. Parsing never fails: what is invalid is recorded, so that the object gets its condition.

mod canonical;
mod external_auth;
mod filters;
mod gateway;
mod route_policy;
mod rules;
mod session_persistence;

pub use gateway::{GatewayParentRef, is_gateway_parent};
pub use route_policy::RouteTarget;

use crate::kind::ObjectKind;
use crate::limits::MAX_RULES_PER_ROUTE;
use crate::policy::TrafficPolicySpec;
use crate::table::Rule;
use crate::validation::{SpecError, ensure, without_rust_types, without_value};
use sealane_core::name::{Namespace, ServiceKey};
use sealane_core::time::Millis;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fmt;
use std::sync::Arc;

/// The annotation that makes an object travel to all importing clusters.
pub const SCOPE_ANNOTATION: &str = "sealane.dev/scope";
/// The API group of ServiceImports.
pub const IMPORT_GROUP: &str = "multicluster.x-k8s.io";
/// The API group of routes.
pub const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";

/// The kind and name of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey {
    /// The kind.
    pub kind: ObjectKind,
    /// The namespace.
    pub namespace: Namespace,
    /// The name.
    pub name: String,
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}/{}", self.kind.as_str(), self.namespace, self.name)
    }
}

/// What matters of an object's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectMetadata {
    /// The kind and name.
    pub key: ObjectKey,
    /// `metadata.generation`.
    pub generation: u64,
    /// `metadata.creationTimestamp`. The oldest object wins a tie.
    pub created: Millis,
    /// The value of [`SCOPE_ANNOTATION`].
    pub scope: Option<String>,
}

/// Deserializes the value at `field`.
///
/// # Errors
/// Names the invalid field inside the value.
pub fn read<T: DeserializeOwned>(value: &Value, field: &str) -> Result<T, SpecError> {
    serde_path_to_error::deserialize(value).map_err(|error| {
        let path = if error.path().iter().len() == 0 {
            field.to_owned()
        } else {
            format!("{field}.{}", error.path())
        };
        let reason = without_rust_types(error.into_inner().to_string());
        let is_secret = [".headers", ".queryParams", "HeaderModifier"].iter().any(|part| path.contains(part));
        match path.split_once(':') {
            _ if !is_secret => SpecError::new(path, reason),
            // YAML reads `value:text` as one key.
            Some((key, _)) => SpecError::new(key, "needs a space after its colon"),
            None => SpecError::new(path, without_value(reason)),
        }
    })
}

/// Whether a name means a Service or a ServiceImport.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TargetKind {
    /// A Service of the object's own cluster.
    Service,
    /// A ServiceImport.
    Import,
}

/// A Service or a ServiceImport.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Target {
    /// The kind.
    pub kind: TargetKind,
    /// The namespace and name.
    pub service: ServiceKey,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {}",
            if self.kind == TargetKind::Service { "Service" } else { "ServiceImport" },
            self.service
        )
    }
}

/// A parent of a route, or the target of a policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParentRef {
    /// The parent.
    pub target: Target,
    /// The port's number.
    pub port: Option<u16>,
    /// The port's name.
    pub section_name: Option<String>,
    /// The reference as its author wrote it, for `status.parents`.
    pub written: Value,
}

/// A port of a Service or a ServiceImport that a rule sends traffic to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackendRef {
    /// The backend, or why the reference names none.
    pub target: Result<Target, String>,
    /// The Service port.
    pub port: u16,
}

/// What a valid object says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ObjectContent {
    /// The valid rules of a route; at least one.
    Rules(Vec<Rule<BackendRef>>),
    /// The settings of a TrafficPolicy.
    Policy(Box<TrafficPolicySpec>),
}

/// A parsed route or TrafficPolicy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutingObject {
    /// The metadata.
    pub meta: ObjectMetadata,
    /// The `spec` as JSON. It travels as [`Self::canonical_spec`], and each importing cluster parses it again.
    pub spec: Arc<str>,
    /// The parents that are Services or ServiceImports.
    pub parents: Vec<ParentRef>,
    /// The parents that are Gateways or ListenerSets, or the Gateway that a policy targets.
    pub gateway_parents: Vec<GatewayParentRef>,
    /// The route that a policy targets.
    pub route_target: Option<RouteTarget>,
    /// A route's `spec.hostnames`, as written.
    pub hostnames: Vec<String>,
    /// The content, or why the object as a whole has no effect.
    pub content: Result<ObjectContent, SpecError>,
    /// Why rules were dropped.
    pub dropped: Vec<SpecError>,
    /// Parents that were probably meant as ours, but are not.
    pub ignored_parents: Vec<SpecError>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "a reference with a kind and a name")]
struct RawParent {
    group: Option<String>,
    kind: Option<String>,
    namespace: Option<String>,
    name: String,
    section_name: Option<String>,
    port: Option<u16>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawRoute {
    #[serde(default, rename = "parentRefs")]
    _parent_refs: Vec<Value>,
    #[serde(default, rename = "useDefaultGateways")]
    _use_default_gateways: Value,
    #[serde(default)]
    hostnames: Vec<String>,
    rules: Option<Vec<Value>>,
}

/// The target that a reference names. `group` is empty for the core group.
fn target(group: &str, kind: &str, namespace: &str, name: &str) -> Result<Target, String> {
    let kind = match (group, kind) {
        ("" | "core", "Service") => TargetKind::Service,
        (IMPORT_GROUP, "ServiceImport") => TargetKind::Import,
        (_, "Service") => return Err("a Service needs group: \"\"".to_owned()),
        (_, "ServiceImport") => return Err(format!("a ServiceImport needs group: {IMPORT_GROUP}")),
        _ => return Err(format!("the kind {kind:?} is neither Service nor ServiceImport")),
    };
    Ok(Target {
        kind,
        service: ServiceKey::parse(&format!("{namespace}/{name}")).map_err(|e| e.to_string())?,
    })
}

fn parent(written: &Value, field: &str, key: &ObjectKey) -> Result<ParentRef, SpecError> {
    let raw: RawParent = read(written, field)?;
    let is_policy = key.kind == ObjectKind::TrafficPolicy;
    let namespace = raw.namespace.as_deref().unwrap_or(key.namespace.as_str());
    ensure(
        !is_policy || namespace == key.namespace.as_str(),
        field,
        "must be in the policy's own namespace",
    )?;
    let group = raw.group.as_deref().unwrap_or(if is_policy { "" } else { GATEWAY_GROUP });
    let kind = raw.kind.as_deref().unwrap_or_default();
    let kinds =
        format!("the kind {kind:?} is none of Service, ServiceImport, Gateway, HTTPRoute and GRPCRoute");
    ensure(is_mesh_parent(written), field, kinds)?;
    let target = target(group, kind, namespace, &raw.name);
    let target = target.map_err(|reason| SpecError::new(field, reason))?;
    Ok(ParentRef { target, port: raw.port, section_name: raw.section_name, written: written.clone() })
}

/// Whether an entry of `parentRefs` names a Service or a ServiceImport.
#[must_use]
pub fn is_mesh_parent(parent: &Value) -> bool {
    matches!(parent["kind"].as_str(), Some("Service" | "ServiceImport"))
}

/// Removes the fields that are `null`, as an API server does. In YAML, a key without a value is `null`.
/// `{weight:0}`, which lacks a space, is such a key too. It stays, so that it is reported as an unknown field.
#[must_use]
pub fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.iter().filter(|(name, value)| !value.is_null() || name.contains(':'));
            fields.map(|(name, value)| (name.clone(), without_nulls(value))).collect()
        }
        Value::Array(items) => items.iter().map(without_nulls).collect(),
        other => other.clone(),
    }
}

impl RoutingObject {
    /// Parses an object's `spec`.
    #[must_use]
    pub fn parse(meta: ObjectMetadata, spec: &Value) -> Self {
        let (spec, key) = (without_nulls(spec), &meta.key);
        let (mut parents, mut dropped, mut ignored_parents) = (Vec::new(), Vec::new(), Vec::new());
        let mut gateway_parents = Vec::new();
        let is_policy = key.kind == ObjectKind::TrafficPolicy;
        let route_target = RouteTarget::of(&spec["targetRef"], key).filter(|_| is_policy);
        let content = if route_target.is_some() {
            route_policy::parse(spec.clone(), key)
        } else if is_policy && spec["targetRef"]["kind"] == "Gateway" {
            gateway_parents.push(gateway::parent(&spec["targetRef"], "spec.targetRef", key));
            parse_gateway_policy(spec.clone(), &gateway_parents[0], key)
        } else if is_policy {
            parent(&spec["targetRef"], "spec.targetRef", key).and_then(|target| {
                parents.push(target);
                parse_policy(spec.clone(), &parents[0])
            })
        } else {
            for (at, written) in spec["parentRefs"].as_array().into_iter().flatten().enumerate() {
                let field = format!("spec.parentRefs[{at}]");
                if is_mesh_parent(written) {
                    match parent(written, &field, key) {
                        Ok(parent) => parents.push(parent),
                        Err(error) => ignored_parents.push(error),
                    }
                } else if is_gateway_parent(written) {
                    gateway_parents.push(gateway::parent(written, &field, key));
                }
            }
            parse_route(&spec, key, &mut dropped)
        };
        let is_scope = matches!(meta.scope.as_deref(), None | Some("cluster" | "federation"));
        let field = format!("metadata.annotations[{SCOPE_ANNOTATION}]");
        let content = ensure(is_scope, &field, "must be cluster or federation").and(content);
        // Host names of a wrong type are an error in `content`.
        let hostnames = Vec::<String>::deserialize(&spec["hostnames"]).unwrap_or_default();
        RoutingObject {
            meta,
            spec: spec.to_string().into(),
            parents,
            gateway_parents,
            route_target,
            hostnames,
            content,
            dropped,
            ignored_parents,
        }
    }

    /// Whether the object asks to travel to all importing clusters.
    #[must_use]
    pub fn is_federated(&self) -> bool {
        self.meta.scope.as_deref() == Some("federation")
    }

    /// The backends whose weight is above 0.
    pub(crate) fn backends_with_traffic(&self) -> impl Iterator<Item = &BackendRef> {
        let backends = self.rules().iter().flat_map(|rule| &rule.backends);
        backends.filter(|weighted| weighted.weight > 0).map(|weighted| &weighted.backend)
    }

    /// The backends and mirrors that the rules name, with repetitions. The backends that get traffic come first.
    pub fn backends(&self) -> impl Iterator<Item = &Target> {
        let all = self.backends_with_traffic().chain(self.rules().iter().flat_map(Rule::all_backends));
        all.filter_map(|backend| backend.target.as_ref().ok())
    }

    /// The valid rules; none for a policy.
    #[must_use]
    pub fn rules(&self) -> &[Rule<BackendRef>] {
        if let Ok(ObjectContent::Rules(rules)) = &self.content { rules } else { &[] }
    }

    /// All invalid fields.
    pub fn errors(&self) -> impl Iterator<Item = &SpecError> {
        self.ignored_parents.iter().chain(self.content.as_ref().err()).chain(&self.dropped)
    }
}

fn policy_settings(mut spec: Value) -> Result<TrafficPolicySpec, SpecError> {
    spec.as_object_mut().map(|fields| fields.remove("targetRef"));
    let policy: TrafficPolicySpec = read(&spec, "spec")?;
    policy.validate()?;
    Ok(policy)
}

fn parse_gateway_policy(
    spec: Value,
    target: &GatewayParentRef,
    key: &ObjectKey,
) -> Result<ObjectContent, SpecError> {
    if let Some(error) = &target.error {
        return Err(error.clone());
    }
    let field = "spec.targetRef";
    ensure(is_gateway_parent(&target.written), field, format!("a Gateway needs group: {GATEWAY_GROUP}"))?;
    ensure(target.namespace == key.namespace.as_str(), field, "must be in the policy's own namespace")?;
    let is_whole = target.port.is_none() && target.section_name.is_none();
    ensure(is_whole, field, "the policy applies to all listeners of a Gateway: remove port and sectionName")?;
    for (name, _) in spec.as_object().into_iter().flatten() {
        let reason =
            "a policy for a Gateway takes only rateLimit: put this in the policy of a route or a backend";
        ensure(matches!(name.as_str(), "targetRef" | "rateLimit"), &format!("spec.{name}"), reason)?;
    }
    Ok(ObjectContent::Policy(Box::new(policy_settings(spec)?)))
}

fn parse_policy(spec: Value, parent: &ParentRef) -> Result<ObjectContent, SpecError> {
    if let Some(name) = route_policy::ROUTE_FIELDS.into_iter().find(|name| spec.get(name).is_some()) {
        return Err(SpecError::new(format!("spec.{name}"), "needs a route of a Gateway as its targetRef"));
    }
    let policy = policy_settings(spec)?;
    let has_clusters = parent.target.kind == TargetKind::Import || !policy.orders_clusters();
    ensure(has_clusters, "spec.targetRef", "clusters and spillBelowHealthyPercent need a ServiceImport")?;
    let has_port = parent.port.is_some() || parent.section_name.is_some();
    let reason = "clusters and spillBelowHealthyPercent apply to all ports: remove port and sectionName";
    ensure(!(has_port && policy.orders_clusters()), "spec.targetRef", reason)?;
    Ok(ObjectContent::Policy(Box::new(policy)))
}

fn parse_route(
    spec: &Value,
    key: &ObjectKey,
    dropped: &mut Vec<SpecError>,
) -> Result<ObjectContent, SpecError> {
    let raw: RawRoute = read(spec, "spec")?;
    // The standard's default is one rule without backends.
    let written = raw.rules.unwrap_or_else(|| vec![serde_json::json!({})]);
    ensure(
        written.len() <= MAX_RULES_PER_ROUTE,
        "spec.rules",
        format!("may have at most {MAX_RULES_PER_ROUTE} rules"),
    )?;
    let (mut rules, mut invalid) = (Vec::new(), Vec::new());
    for (index, rule) in written.iter().enumerate() {
        match rules::parse(rule, index, key) {
            Ok(rule) if key.kind == ObjectKind::TlsRoute => {
                rules.push(Rule { server_names: raw.hostnames.clone(), ..rule })
            }
            Ok(rule) => rules.push(rule),
            Err(error) if error.is_incompatible => return Err(error),
            Err(error) => invalid.push(((index, rule), error)),
        }
    }
    for (rule, error) in invalid {
        rules::fail_closed(&mut rules, rule, key, &error);
        dropped.push(error);
    }
    match (rules.is_empty(), dropped.is_empty()) {
        (true, true) => Err(SpecError::new("spec.rules", "must have at least one rule")),
        (true, false) => Err(dropped.remove(0)),
        (false, _) => Ok(ObjectContent::Rules(rules)),
    }
}
