//! What a translation reads beside the objects of its own kinds.

use sealane_core::kind::Kind;
use sealane_core::model::service::Port;
use sealane_core::name::Namespace;
use sealane_route::object::{ObjectKey, RoutingObject, Target};
use sealane_route::rule_policy::RulePolicy;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The `controllerName` of Sealane's GatewayClasses, and of the status entries for their Gateways.
pub const CONTROLLER_NAME: &str = "sealane.dev/ingress";

/// The kinds that the agent reads only for Gateways.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IngressKind {
    /// A GatewayClass.
    GatewayClass,
    /// A Gateway.
    Gateway,
    /// A ListenerSet.
    ListenerSet,
    /// A BackendTLSPolicy.
    BackendTlsPolicy,
    /// A Secret with a certificate and its key.
    Secret,
    /// A ConfigMap with `ca.crt`, or with a Gateway's `parameters.yaml`.
    ConfigMap,
}

impl IngressKind {
    /// All kinds.
    pub const ALL: [Self; 6] = [
        Self::GatewayClass,
        Self::Gateway,
        Self::ListenerSet,
        Self::BackendTlsPolicy,
        Self::Secret,
        Self::ConfigMap,
    ];

    /// The row in the table of kinds.
    #[must_use]
    pub const fn kind(self) -> Kind {
        match self {
            Self::GatewayClass => Kind::GatewayClass,
            Self::Gateway => Kind::Gateway,
            Self::ListenerSet => Kind::ListenerSet,
            Self::BackendTlsPolicy => Kind::BackendTlsPolicy,
            Self::Secret => Kind::Secret,
            Self::ConfigMap => Kind::ConfigMap,
        }
    }

    /// The value for a row in the table of kinds, if it has one.
    #[must_use]
    pub fn of(kind: Kind) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.kind() == kind)
    }

    /// The kind's name in the Kubernetes API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.kind().name()
    }
}

/// The namespace and name of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName {
    /// The namespace; empty for a GatewayClass.
    pub namespace: String,
    /// The name.
    pub name: String,
}

impl std::fmt::Display for ObjectName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{}{separator}{}", self.namespace, self.name)
    }
}

/// The namespaces in which the agent may read Secrets and ConfigMaps, and run Gateways.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IngressNamespaces {
    /// Every namespace.
    All,
    /// Only these.
    Listed(BTreeSet<Namespace>),
}

impl IngressNamespaces {
    /// Whether a namespace is one of them.
    #[must_use]
    pub fn contains(&self, namespace: &str) -> bool {
        match self {
            Self::All => true,
            Self::Listed(listed) => listed.iter().any(|entry| entry.as_str() == namespace),
        }
    }
}

/// The agent's settings for Gateways.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressOptions {
    /// Where Gateways may be.
    pub namespaces: IngressNamespaces,
    /// The agent's own namespace, in which Gateways are refused. `None` in a manifest cluster, where the class `sealane` needs no object.
    pub own_namespace: Option<Namespace>,
}

/// A reference from a Gateway API object to an object in another namespace.
#[derive(Debug, Clone, Copy)]
pub struct CrossNamespaceRef<'a> {
    /// The kind of the object that has the reference.
    pub from_kind: &'a str,
    /// Its namespace.
    pub from_namespace: &'a str,
    /// The API group of the object that is named; empty for the core group.
    pub to_group: &'a str,
    /// Its kind.
    pub to_kind: &'a str,
    /// Its namespace and name.
    pub to: &'a ObjectName,
}

/// The new version of each changed route; `None` for a deleted one.
pub type RouteChanges = BTreeMap<ObjectKey, Option<Arc<RoutingObject>>>;

/// What the agent knows about its cluster and its imports.
pub trait ClusterFacts {
    /// The routes that have a Gateway or a ListenerSet as a parent. An unchanged route keeps its pointer.
    fn routes(&self) -> Vec<Arc<RoutingObject>>;

    /// The valid TrafficPolicies for a route, each with the name of the rule that it is limited to.
    fn rule_policies(&self, route: &ObjectKey) -> Vec<(Option<String>, RulePolicy)>;

    /// The labels of a namespace, with `kubernetes.io/metadata.name`.
    fn namespace_labels(&self, namespace: &str) -> BTreeMap<String, String>;

    /// Whether a ReferenceGrant permits a reference.
    fn is_granted(&self, reference: CrossNamespaceRef<'_>) -> bool;

    /// The ports of a Service, which may be headless, or of an import; `None` if it does not exist.
    fn ports(&self, backend: &Target) -> Option<&[Port]>;
}
