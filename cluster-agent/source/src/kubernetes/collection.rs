//! The collections that the source watches, and their API paths. `sealane_core::kind` has the table of kinds.

use sealane_agent_model::index::IndexedObjectKey;
use sealane_core::kind::{Kind, KindRequirement, WhileUnknown};
use sealane_core::name::Namespace;
use std::fmt;

/// The resource name of pods in failure reports.
pub const PODS_RESOURCE: &str = Kind::Pod.resource();

/// The objects of one kind that one watch follows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Collection {
    pub(super) kind: Kind,
    /// `None` for the whole cluster.
    pub(super) namespace: Option<Namespace>,
}

impl From<Kind> for Collection {
    fn from(kind: Kind) -> Self {
        Collection { kind, namespace: None }
    }
}

impl Collection {
    /// The API paths, in order of preference.
    pub(super) fn paths(&self) -> Vec<String> {
        let root = if self.kind.group().is_empty() { "api" } else { "apis" };
        let scope = self.namespace.as_ref().map(|name| format!("namespaces/{name}/")).unwrap_or_default();
        let path = |version: &&str| {
            format!("/{root}/{}/{scope}{}", self.kind.api_version(version), self.kind.plural())
        };
        self.kind.versions().iter().map(path).collect()
    }
}

/// The kinds that every agent watches. Only Gateways need the others.
pub(super) fn mesh_kinds() -> impl Iterator<Item = Kind> {
    Kind::ALL.into_iter().filter(|kind| kind.is_watched() && !is_only_for_gateways(*kind))
}

pub(super) fn is_only_for_gateways(kind: Kind) -> bool {
    kind.while_unknown() == Some(WhileUnknown::GatewaysWait)
}

pub(super) fn is_extension(kind: Kind) -> bool {
    kind.requirement() == Some(KindRequirement::Extension)
}

/// Leaves out objects that the agent never needs: Helm's releases are large, and tokens are credentials.
pub(super) fn field_selector(kind: Kind) -> Option<String> {
    (kind == Kind::Secret)
        .then(|| "type!=helm.sh/release.v1,type!=kubernetes.io/service-account-token".to_owned())
}

/// An object's name within its kind: `NAMESPACE/NAME`, or `NAME` for a cluster-scoped object. One string, because the source
/// keeps one for each pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectName(Box<str>);

impl ObjectName {
    /// The namespace is empty for a cluster-scoped object.
    pub(super) fn new(namespace: &str, name: &str) -> Self {
        ObjectName(if namespace.is_empty() { name.into() } else { [namespace, name].join("/").into() })
    }

    /// The index key of the object; `None` for an invalid name.
    pub(super) fn key(&self, kind: Kind) -> Option<IndexedObjectKey> {
        // The API server allows no slash in a namespace or a name.
        let (namespace, name) = self.0.split_once('/').unwrap_or(("", &self.0));
        IndexedObjectKey::new(kind, namespace, name)
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
