//! The kinds that the source watches, and their API paths.

use sealane_agent_model::index::{IndexedObjectKey, PolicyKey, SliceKey};
use sealane_core::name::{Namespace, PodKey, ServiceKey, ServiceName};
use std::fmt;

/// The resource name of pods in failure reports.
pub const PODS_RESOURCE: &str = "pods";

/// A kind that the source watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WatchedKind {
    Namespace,
    Node,
    Export,
    Service,
    Slice,
    Pod,
    Policy,
}

impl WatchedKind {
    pub(super) const ALL: [WatchedKind; 7] = [
        WatchedKind::Namespace,
        WatchedKind::Node,
        WatchedKind::Export,
        WatchedKind::Service,
        WatchedKind::Slice,
        WatchedKind::Pod,
        WatchedKind::Policy,
    ];

    /// The resource name, as used in RBAC and messages.
    pub(super) fn resource(self) -> &'static str {
        match self {
            WatchedKind::Namespace => "namespaces",
            WatchedKind::Node => "nodes",
            WatchedKind::Export => "serviceexports.multicluster.x-k8s.io",
            WatchedKind::Service => "services",
            WatchedKind::Slice => "endpointslices.discovery.k8s.io",
            WatchedKind::Pod => PODS_RESOURCE,
            WatchedKind::Policy => "accesspolicies.sealane.dev",
        }
    }

    /// The group version of an optional kind. The agent runs without it if it is not served, since an upgrade may precede
    /// its CRD.
    pub(super) fn optional(self) -> Option<&'static str> {
        (self == WatchedKind::Policy).then_some("sealane.dev/v1alpha1")
    }

    /// The kind's collection paths, in order of preference.
    pub(super) fn paths(self) -> &'static [&'static str] {
        match self {
            WatchedKind::Namespace => &["/api/v1/namespaces"],
            WatchedKind::Node => &["/api/v1/nodes"],
            WatchedKind::Export => &[
                "/apis/multicluster.x-k8s.io/v1beta1/serviceexports",
                "/apis/multicluster.x-k8s.io/v1alpha1/serviceexports",
            ],
            WatchedKind::Service => &["/api/v1/services"],
            WatchedKind::Slice => &["/apis/discovery.k8s.io/v1/endpointslices"],
            WatchedKind::Pod => &["/api/v1/pods"],
            WatchedKind::Policy => &["/apis/sealane.dev/v1alpha1/accesspolicies"],
        }
    }

    /// The message for a kind that is not served.
    pub(super) fn not_served_message(self) -> &'static str {
        match self {
            WatchedKind::Export => {
                "the API server serves neither v1beta1 nor v1alpha1: install the CRDs (chart sealane-crds)"
            }
            _ => "the API server does not serve it",
        }
    }

    /// The index key of an object of this kind; `None` for an invalid name.
    pub(super) fn key(self, name: &ObjectName) -> Option<IndexedObjectKey> {
        let namespace = || Namespace::parse(&name.namespace).ok();
        let service =
            || Some(ServiceKey { namespace: namespace()?, name: ServiceName::parse(&name.name).ok()? });
        let own = || String::from(&*name.name);
        Some(match self {
            WatchedKind::Namespace => IndexedObjectKey::Namespace(Namespace::parse(&name.name).ok()?),
            WatchedKind::Node => IndexedObjectKey::Node(own()),
            WatchedKind::Export => IndexedObjectKey::Export(service()?),
            WatchedKind::Service => IndexedObjectKey::Service(service()?),
            WatchedKind::Slice => IndexedObjectKey::Slice(SliceKey { namespace: namespace()?, name: own() }),
            WatchedKind::Pod => IndexedObjectKey::Pod(PodKey { namespace: namespace()?, name: own() }),
            WatchedKind::Policy => {
                IndexedObjectKey::Policy(PolicyKey { namespace: namespace()?, name: own() })
            }
        })
    }
}

/// An object's name within its kind. The namespace is empty for cluster-scoped objects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectName {
    pub(super) namespace: Box<str>,
    pub(super) name: Box<str>,
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.namespace.is_empty() {
            write!(f, "{}/", self.namespace)?;
        }
        f.write_str(&self.name)
    }
}
