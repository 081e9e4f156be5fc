//! The result of a translation. A part that has not changed keeps its pointer, so that comparing two results is cheap.

use crate::inputs::{IngressKind, ObjectName};
use crate::patch::WorkloadPatch;
use imbl::OrdMap;
use k8s_openapi::api::core::v1::ResourceRequirements;
use sealane_core::name::ServiceKey;
use sealane_ingress::config::{BackendTls, GatewayConfig, VirtualHost, VirtualHostKey};
use sealane_route::access::AccessPolicy;
use sealane_route::compile::RouteCondition;
use sealane_route::kind::ObjectKind;
use sealane_route::object::{ObjectKey, Target};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

pub use sealane_trust::web_certificate::CertifiedKey;

/// All Gateways of Sealane's classes, and the status of every object that concerns them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Translation {
    /// The Gateways that get proxies.
    pub gateways: BTreeMap<ObjectName, Arc<TranslatedGateway>>,
    /// The Gateways that have been refused since the agent started, although their `spec` can be read. They get no new proxies,
    /// but those that already run get updates. Their settings and their infrastructure are unknown, and have default values here.
    pub unprovisioned: BTreeMap<ObjectName, Arc<TranslatedGateway>>,
    /// The status of GatewayClasses, Gateways, ListenerSets and BackendTLSPolicies.
    pub statuses: BTreeMap<(IngressKind, ObjectName), Arc<ObjectStatus>>,
    /// The status of routes, for those of their parents that are Sealane's Gateways or ListenerSets.
    pub routes: OrdMap<ObjectKey, Arc<RouteStatus>>,
    /// The policies that enforce the `ExternalAuth` filters of each route that has any.
    pub external_auth: OrdMap<ObjectKey, Vec<Arc<AccessPolicy>>>,
}

/// One Gateway.
#[derive(Debug, Clone, PartialEq)]
pub struct TranslatedGateway {
    /// The listeners and settings.
    pub config: Arc<GatewayConfig>,
    /// The routes.
    pub virtual_hosts: OrdMap<VirtualHostKey, Arc<VirtualHost>>,
    /// The certificates that `config` and `backend_tls` name, by their Secret's namespace/name.
    pub certificates: BTreeMap<String, Arc<Certificate>>,
    /// The backends and mirrors of all routes.
    pub backends: BTreeSet<Target>,
    /// The ports of backend Services that are called with TLS.
    pub backend_tls: BTreeMap<ServiceKey, BTreeMap<u16, BackendTls>>,
    /// How the proxies run on Kubernetes.
    pub infrastructure: Infrastructure,
}

/// The content of a Secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Certificate {
    /// A chain whose key matches: the Secret's, or the last good one that this agent has seen in it.
    Valid(CertifiedKey),
    /// The Secret exists, but cannot be used. A proxy keeps the certificate that it has under this name.
    Invalid,
}

/// What a Gateway and its parameters say about its Deployment and its Service.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Infrastructure {
    /// The name of the ServiceAccount, the Deployment and the Service: a DNS label that no other Gateway of the namespace has.
    pub name: String,
    /// The Gateway's UID, for owner references.
    pub uid: String,
    /// The Gateway's class.
    pub class: String,
    /// `spec.infrastructure.labels`.
    pub labels: BTreeMap<String, String>,
    /// `spec.infrastructure.annotations`.
    pub annotations: BTreeMap<String, String>,
    /// `spec.addresses`.
    pub addresses: Vec<IpAddr>,
    /// The number of pods. `None` leaves it to the default, and later to an autoscaler.
    pub replicas: Option<i32>,
    /// The proxy's resources.
    pub resources: Option<ResourceRequirements>,
    /// The Service's type.
    pub service_type: Option<String>,
    /// The Service's `externalTrafficPolicy`.
    pub external_traffic_policy: Option<String>,
    /// The Service's own annotations.
    pub service_annotations: BTreeMap<String, String>,
    /// The Service's port for health checks. 0 omits it.
    pub health_port: Option<u16>,
    /// Other fields of the Service and the pods.
    pub patch: WorkloadPatch,
}

/// The status of an object other than a route. Each kind uses only some fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObjectStatus {
    /// The generation that was translated.
    pub generation: u64,
    /// The conditions. The sink turns a Gateway's `Programmed` to false while it has no address or no ready proxy.
    pub conditions: Vec<RouteCondition>,
    /// The listeners of a Gateway or a ListenerSet.
    pub listeners: Vec<ListenerStatus>,
    /// The number of a Gateway's accepted ListenerSets.
    pub attached_listener_sets: u32,
    /// The Gateways that a BackendTLSPolicy concerns.
    pub ancestors: Vec<ParentConditions>,
}

/// The status of a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerStatus {
    /// The listener's name in its object.
    pub name: String,
    /// The kinds of routes that it takes.
    pub supported_kinds: Vec<ObjectKind>,
    /// The number of its routes.
    pub attached_routes: u32,
    /// Whether its Secrets exist, but the agent has seen no valid version of any. Running proxies may still have one.
    pub has_only_invalid_secrets: bool,
    /// The conditions.
    pub conditions: Vec<RouteCondition>,
}

/// The status of a route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteStatus {
    /// The generation that was translated.
    pub generation: u64,
    /// The conditions for each parent.
    pub parents: Vec<ParentConditions>,
}

/// The conditions of a route for one parent, or of a policy for one ancestor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParentConditions {
    /// The `parentRef` or `ancestorRef`.
    pub reference: Value,
    /// The Gateway, also if the parent is one of its ListenerSets.
    pub gateway: ObjectName,
    /// The conditions, `Accepted` first.
    pub conditions: Vec<RouteCondition>,
}

/// The previous pointer if the value is unchanged, or else a new one.
pub(crate) fn reuse<T: PartialEq>(previous: Option<&Arc<T>>, value: T) -> Arc<T> {
    match previous {
        Some(previous) if **previous == value => Arc::clone(previous),
        _ => Arc::new(value),
    }
}
