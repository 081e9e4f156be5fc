//! One version of a route or a policy, and the difference between two.

use crate::index::policy::{PodSelector, PolicyTarget};
use crate::index::{ClusterIndex, IndexedEgressPolicy, IndexedObjectKey, PolicyKey};
use sealane_core::name::ServiceKey;
use sealane_proto::MAX_CHANGED_SERVICES;
use sealane_proto::federation::v1::{ConfigAction, ConfigChange};
use sealane_route::object::is_mesh_parent;
use sealane_route::redact::{ConfigSharing, describe_difference, redact};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;

const ACCESS_POLICY_KIND: &str = "AccessPolicy";

/// An object as its author wrote it. It never leaves the agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ObjectVersion {
    kind: String,
    namespace: String,
    name: String,
    /// On Kubernetes, it makes the digest differ if only a secret value changed.
    generation: u64,
    scope: Scope,
    spec: String,
}

/// The annotation `sealane.dev/scope`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Scope {
    Cluster,
    Federation,
    Invalid,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum ChangeAction {
    Added,
    Changed,
    Removed,
}

/// The stored form of a [`ConfigChange`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ObjectChange {
    action: ChangeAction,
    kind: String,
    name: String,
    services: Vec<String>,
    backends: Vec<String>,
    details: String,
    federated: bool,
    pub(super) found_at_start: bool,
}

impl Scope {
    fn as_str(self) -> &'static str {
        match self {
            Scope::Cluster => "cluster",
            Scope::Federation => "federation",
            Scope::Invalid => "(invalid)",
        }
    }
}

impl ObjectVersion {
    /// The version in the index; `None` if there is no such route or policy.
    pub(super) fn of(index: &ClusterIndex, key: &IndexedObjectKey) -> Option<Self> {
        let route = |key| index.routing.get(key).or_else(|| Some(&index.ingress.routes.get(key)?.object));
        match key {
            IndexedObjectKey::Route(key) => route(key).map(|object| ObjectVersion {
                kind: key.kind.as_str().to_owned(),
                namespace: key.namespace.to_string(),
                name: key.name.clone(),
                generation: object.meta.generation,
                scope: match object.meta.scope.as_deref() {
                    None | Some("cluster") => Scope::Cluster,
                    Some("federation") => Scope::Federation,
                    Some(_) => Scope::Invalid,
                },
                spec: object.spec.to_string(),
            }),
            IndexedObjectKey::Policy(key) => index
                .policies
                .get(key)
                .map(|it| Self::of_policy(ACCESS_POLICY_KIND, key, it.generation, &it.spec)),
            IndexedObjectKey::EgressPolicy(key) => index
                .egress_policies
                .get(key)
                .map(|it| Self::of_policy(IndexedEgressPolicy::KIND, key, it.generation, &it.spec)),
            _ => None,
        }
    }

    fn of_policy(kind: &str, key: &PolicyKey, generation: Option<i64>, spec: &str) -> Self {
        ObjectVersion {
            kind: kind.to_owned(),
            namespace: key.namespace.to_string(),
            name: key.name.clone(),
            generation: generation.map_or(0, i64::unsigned_abs),
            scope: Scope::Cluster,
            spec: spec.to_owned(),
        }
    }

    /// The `spec`; `null` for a policy whose document could not be parsed.
    fn spec(&self) -> Value {
        serde_json::from_str(&self.spec).unwrap_or_default()
    }

    pub(super) fn digest(&self) -> u64 {
        let ObjectVersion { kind, namespace, name, generation, scope, .. } = self;
        let text =
            format!("{kind} {namespace}/{name} {generation} {} {}", scope.as_str(), redact(&self.spec()));
        let hash = sealane_trust::sha256(text.as_bytes());
        u64::from_be_bytes(std::array::from_fn(|index| hash[index]))
    }

    /// The parents, or the services of the selected pods. They are read from the `spec`, so an invalid object has them too.
    fn services(&self, index: &ClusterIndex) -> Vec<ServiceKey> {
        let spec = self.spec();
        if self.kind == ACCESS_POLICY_KIND || self.kind == IndexedEgressPolicy::KIND {
            if !PolicyTarget::of_spec(&spec).has_pods() {
                return Vec::new();
            }
            let selector = PodSelector::deserialize(&spec["podSelector"]).unwrap_or_default();
            let Ok(namespace) = self.namespace.parse() else { return Vec::new() };
            let key = PolicyKey { namespace, name: self.name.clone() };
            return index.services_matching(&key, &selector).into_iter().take(MAX_CHANGED_SERVICES).collect();
        }
        let parents = items(&spec["parentRefs"]).filter(|parent| is_mesh_parent(parent));
        let target = Some(&spec["targetRef"]).filter(|target| target["kind"] != "Gateway");
        parents.chain(target).filter_map(|parent| self.resolve(parent)).collect()
    }

    /// The backends and mirrors.
    fn backends(&self) -> Vec<ServiceKey> {
        let spec = self.spec();
        let backends = || items(&spec["rules"]).flat_map(|rule| items(&rule["backendRefs"]));
        let filters = items(&spec["rules"]).chain(backends()).flat_map(|owner| items(&owner["filters"]));
        let mirrors = filters.map(|filter| &filter["requestMirror"]["backendRef"]);
        backends().chain(mirrors).filter_map(|backend| self.resolve(backend)).collect()
    }

    fn resolve(&self, reference: &Value) -> Option<ServiceKey> {
        let namespace = reference["namespace"].as_str().unwrap_or(&self.namespace);
        ServiceKey::parse(&format!("{namespace}/{}", reference["name"].as_str()?)).ok()
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

impl ObjectChange {
    /// `None` if both versions have the same fields.
    pub(super) fn between(
        index: &ClusterIndex,
        old: Option<&ObjectVersion>,
        new: Option<&ObjectVersion>,
    ) -> Option<Self> {
        let mut details =
            describe_difference(old.map(ObjectVersion::spec).as_ref(), new.map(ObjectVersion::spec).as_ref());
        if let Some((old, new)) = old.zip(new).filter(|(old, new)| old.scope != new.scope) {
            let separator = if details.is_empty() { "" } else { "; " };
            details = format!("scope: {} -> {}{separator}{details}", old.scope.as_str(), new.scope.as_str());
        }
        let action = match (old, new) {
            (None, _) => ChangeAction::Added,
            (_, None) => ChangeAction::Removed,
            _ if details.is_empty() => return None,
            _ => ChangeAction::Changed,
        };
        let versions = || old.into_iter().chain(new);
        let names = |services: BTreeSet<ServiceKey>| {
            services.iter().take(MAX_CHANGED_SERVICES).map(ToString::to_string).collect()
        };
        let object = new.or(old)?;
        Some(ObjectChange {
            action,
            kind: object.kind.clone(),
            name: format!("{}/{}", object.namespace, object.name),
            services: names(versions().flat_map(|version| version.services(index)).collect()),
            backends: names(versions().flat_map(ObjectVersion::backends).collect()),
            details,
            federated: versions().any(|version| version.scope == Scope::Federation),
            found_at_start: false,
        })
    }

    pub(super) fn to_wire(&self, sharing: ConfigSharing) -> ConfigChange {
        let ObjectChange { action, kind, name, services, backends, details, federated, found_at_start } =
            self.clone();
        let action = match action {
            ChangeAction::Added => ConfigAction::Added,
            ChangeAction::Changed => ConfigAction::Changed,
            ChangeAction::Removed => ConfigAction::Removed,
        };
        let details = match sharing {
            ConfigSharing::Details => details,
            ConfigSharing::NamesOnly => "the cluster does not share the details".to_owned(),
        };
        ConfigChange {
            cursor: None,
            action: action.into(),
            kind,
            name,
            services,
            backends,
            details,
            federated,
            found_at_start,
        }
    }
}
