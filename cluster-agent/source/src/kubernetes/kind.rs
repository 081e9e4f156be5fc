//! The kinds that the source watches, and their API paths.

use sealane_agent_model::index::{PartKey, PolicyKey, SliceKey};
use sealane_core::name::{Namespace, PodKey, ServiceKey, ServiceName};
use std::fmt;

/// The resource name of pods in failure reports.
pub const PODS: &str = "pods";

/// A kind that the source watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Namespace,
    Node,
    Export,
    Service,
    Slice,
    Pod,
    Policy,
}

impl Kind {
    pub(super) const ALL: [Kind; 7] =
        [Kind::Namespace, Kind::Node, Kind::Export, Kind::Service, Kind::Slice, Kind::Pod, Kind::Policy];

    /// The resource name, as used in RBAC and messages.
    pub(super) fn resource(self) -> &'static str {
        match self {
            Kind::Namespace => "namespaces",
            Kind::Node => "nodes",
            Kind::Export => "serviceexports.multicluster.x-k8s.io",
            Kind::Service => "services",
            Kind::Slice => "endpointslices.discovery.k8s.io",
            Kind::Pod => PODS,
            Kind::Policy => "accesspolicies.sealane.dev",
        }
    }

    /// The group version of an optional kind. The agent runs without it if it is not served, since an upgrade may precede
    /// its CRD.
    pub(super) fn optional(self) -> Option<&'static str> {
        (self == Kind::Policy).then_some("sealane.dev/v1alpha1")
    }

    /// The kind's collection paths, in order of preference.
    pub(super) fn paths(self) -> &'static [&'static str] {
        match self {
            Kind::Namespace => &["/api/v1/namespaces"],
            Kind::Node => &["/api/v1/nodes"],
            Kind::Export => &[
                "/apis/multicluster.x-k8s.io/v1beta1/serviceexports",
                "/apis/multicluster.x-k8s.io/v1alpha1/serviceexports",
            ],
            Kind::Service => &["/api/v1/services"],
            Kind::Slice => &["/apis/discovery.k8s.io/v1/endpointslices"],
            Kind::Pod => &["/api/v1/pods"],
            Kind::Policy => &["/apis/sealane.dev/v1alpha1/accesspolicies"],
        }
    }

    /// The message for a kind that is not served.
    pub(super) fn absent(self) -> &'static str {
        match self {
            Kind::Export => {
                "the API server serves neither v1beta1 nor v1alpha1: install the CRDs (chart sealane-crds)"
            }
            _ => "the API server does not serve it",
        }
    }

    /// The index key of an object of this kind; `None` for an invalid name.
    pub(super) fn key(self, name: &ObjectName) -> Option<PartKey> {
        let namespace = || Namespace::parse(&name.namespace).ok();
        let service =
            || Some(ServiceKey { namespace: namespace()?, name: ServiceName::parse(&name.name).ok()? });
        let own = || String::from(&*name.name);
        Some(match self {
            Kind::Namespace => PartKey::Namespace(Namespace::parse(&name.name).ok()?),
            Kind::Node => PartKey::Node(own()),
            Kind::Export => PartKey::Export(service()?),
            Kind::Service => PartKey::Service(service()?),
            Kind::Slice => PartKey::Slice(SliceKey { namespace: namespace()?, name: own() }),
            Kind::Pod => PartKey::Pod(PodKey { namespace: namespace()?, name: own() }),
            Kind::Policy => PartKey::Policy(PolicyKey { namespace: namespace()?, name: own() }),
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
