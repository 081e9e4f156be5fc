//! The agent's in-memory index of the cluster: each Kubernetes object reduced to the fields that matter.
//!
//! An update that changes none of those fields is a no-op: [`ClusterIndex::apply`] reports no affected service, and nothing
//! wakes up. A failed conversion names the field and the reason.

pub mod annotation_list;
mod containers;
mod endpoint_slice;
mod endpoints;
mod export;
mod field_error;
pub mod foreign;
mod inbound_capture;
mod ingress;
mod injection;
mod ip_owners;
mod knowledge;
pub mod last_applied;
mod last_restart;
mod lenient;
mod local_name;
mod lookup_ranges;
mod membership;
mod mesh_changes;
mod namespace;
mod node;
mod node_mode;
mod node_outage;
mod object_key;
mod outside_endpoints;
mod parse_error;
mod pod;
mod pod_cidrs;
mod pod_mesh;
mod pod_table;
pub mod policy;
mod port_mappings;
mod raw;
mod reverse_index;
mod route;
mod routing_objects;
pub mod service;
mod serving;
mod topology_hints;
mod worker_faults;

pub use containers::ContainerList;
pub use endpoint_slice::{PodRef, SERVICE_LABEL, SliceEndpoint, SliceInfo, SliceKey, SlicePort};
pub use endpoints::EndpointsPart;
pub use export::{
    AllowedImporters, IMPORTERS_ANNOTATION, ServiceExport, ServiceExportObject, ServiceExportSpec,
};
pub use field_error::{FieldError, FieldErrorEffect, FieldErrors};
pub use inbound_capture::{CaptureRequirement, INBOUND_CAPTURE_PORTS};
pub use ingress::{IngressIndex, IngressSync, IngressVersions};
pub use injection::PodInjectionState;
pub use ip_owners::{WorkloadIdentity, WorkloadsByAddress};
pub use knowledge::KindKnowledge;
pub use last_restart::LastRestart;
pub use lenient::LenientDeserialize;
pub use local_name::LocalNameScope;
pub use lookup_ranges::MAX_LOOKUP_RANGES;
pub(crate) use lookup_ranges::covering_ranges;
pub use membership::AnnouncedPods;
pub use mesh_changes::MeshChanges;
pub use namespace::{InvalidSelectorTerm, NamespacePart, NamespaceSelector};
pub use node::NodeInfo;
pub use node_mode::{NoWorkerReason, NodeProxyInstallation, PodNodeState, WorkerCondition, WorkerError};
pub(crate) use outside_endpoints::is_api_server;
pub use pod::{INBOUND_CAPTURE, INBOUND_PORT, OPEN_PORTS, PodInfo, PodSettings, SidecarBypass};
pub use pod_mesh::PodMeshSettings;
pub use pod_table::PodTable;
pub use policy::{IndexedEgressPolicy, IndexedPolicy, PolicyKey, udp_fingerprint};
pub use port_mappings::{ExternalFrontends, HostPort};
pub use raw::{
    ContainerStatus, NamespaceObject, NodeObject, NodeSpec, NodeStatus, PodObject, PodSpec, PodStatus,
};
pub(crate) use route::is_object_name;
pub use route::{GrantKey, IndexedRoute, ReferenceGrant, StoredStatus};
pub use sealane_route::access::PortSet;
pub use service::ServiceInfo;
pub use serving::ServingEndpoint;
pub(crate) use topology_hints::HintScope;
pub use topology_hints::TopologyHints;
pub use worker_faults::WorkerFault;

pub use lenient::invalid_field_path;
pub use parse_error::{describe_expected, describe_parse_error, type_mismatch};
pub use routing_objects::RoutingObjects;

use foreign::{ForeignMeshSpec, ForeignObjects, ForeignServiceSpec, IndexedForeign};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use node_outage::OutageSnapshot;
use policy::{AuthorizerPolicies, SystemNamespace};
use port_mappings::{LinkChange, PortMappingIndex};
use reverse_index::ServiceReverseIndex;
use sealane_agent_ingress::inputs::{IngressKind, ObjectName};
use sealane_agent_ingress::objects::IngressObject;
use sealane_core::name::{Namespace, PodKey, PodUid, ServiceKey};
use sealane_core::time::Millis;
use sealane_route::object::ObjectKey;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// Converts the valid items of a list and records errors for the others. If none is valid, rejects the object, because its
/// last valid version is better than an empty one.
pub(crate) fn collect_valid<T, R>(
    items: impl IntoIterator<Item = T>,
    field_errors: &mut FieldErrors,
    mut reduce: impl FnMut(usize, T, &mut FieldErrors) -> Result<R, FieldError>,
) -> Result<Vec<R>, FieldError> {
    let (mut good, errors_before) = (Vec::new(), field_errors.len());
    for (at, item) in items.into_iter().enumerate() {
        match reduce(at, item, field_errors) {
            Ok(item) => good.push(item),
            Err(flaw) => field_errors.push(flaw),
        }
    }
    if good.is_empty()
        && let Some(flaw) = field_errors.drain(errors_before..).next_back()
    {
        return Err(flaw);
    }
    good.shrink_to_fit();
    Ok(good)
}

/// One Kubernetes object, reduced to the fields that the agent uses.
#[derive(Debug, Clone, PartialEq)]
pub enum IndexedObject {
    /// An indexed Service with its key.
    Service(ServiceKey, ServiceInfo),
    /// An indexed EndpointSlice with its key.
    Slice(SliceKey, SliceInfo),
    /// An Endpoints object, for sources where no API server mirrors it to EndpointSlices.
    Endpoints(ServiceKey, EndpointsPart),
    /// An indexed Pod with its key.
    Pod(PodKey, PodInfo),
    /// An indexed ServiceExport with its key.
    Export(ServiceKey, ServiceExport),
    /// An indexed Namespace with its name.
    Namespace(Namespace, NamespacePart),
    /// An indexed Node with its name.
    Node(String, NodeInfo),
    /// An indexed AccessPolicy with its key.
    Policy(PolicyKey, IndexedPolicy),
    /// An indexed EgressPolicy with its key.
    EgressPolicy(PolicyKey, IndexedEgressPolicy),
    /// An indexed route or TrafficPolicy.
    Route(IndexedRoute),
    /// An indexed route that does not concern the mesh. Its Gateways may be another controller's.
    GatewayRoute(IndexedRoute),
    /// An indexed object of a kind that only Gateways need.
    Ingress(Arc<IngressObject>),
    /// An indexed ReferenceGrant with its key.
    Grant(GrantKey, ReferenceGrant),
    /// An indexed ForeignMesh with its key.
    ForeignMesh(ServiceKey, IndexedForeign<ForeignMeshSpec>),
    /// An indexed ForeignService with its key.
    ForeignService(ServiceKey, IndexedForeign<ForeignServiceSpec>),
}

/// The kind and key of an indexed object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum IndexedObjectKey {
    /// The key of a Service.
    Service(ServiceKey),
    /// The key of an EndpointSlice.
    Slice(SliceKey),
    /// The key of an Endpoints object.
    Endpoints(ServiceKey),
    /// The key of a Pod.
    Pod(PodKey),
    /// The key of a ServiceExport.
    Export(ServiceKey),
    /// The name of a Namespace.
    Namespace(Namespace),
    /// The name of a Node.
    Node(String),
    /// The key of an AccessPolicy.
    Policy(PolicyKey),
    /// The key of an EgressPolicy.
    EgressPolicy(PolicyKey),
    /// The key of a route or a TrafficPolicy.
    Route(ObjectKey),
    /// The key of an object that only Gateways need.
    Ingress(IngressKind, ObjectName),
    /// The key of a ReferenceGrant.
    Grant(GrantKey),
    /// The key of a ForeignMesh.
    ForeignMesh(ServiceKey),
    /// The key of a ForeignService.
    ForeignService(ServiceKey),
}

impl IndexedObjectKey {
    /// Whether the object is an AccessPolicy or an EgressPolicy, whose loss would lift a restriction.
    #[must_use]
    pub fn is_policy(&self) -> bool {
        matches!(self, IndexedObjectKey::Policy(_) | IndexedObjectKey::EgressPolicy(_))
    }

    /// The service key, if the object is a Service, a ServiceExport or an Endpoints object.
    #[must_use]
    pub fn service(&self) -> Option<&ServiceKey> {
        match self {
            IndexedObjectKey::Service(key)
            | IndexedObjectKey::Export(key)
            | IndexedObjectKey::Endpoints(key) => Some(key),
            IndexedObjectKey::Slice(_)
            | IndexedObjectKey::Pod(_)
            | IndexedObjectKey::Namespace(_)
            | IndexedObjectKey::Node(_)
            | IndexedObjectKey::Route(_)
            | IndexedObjectKey::Grant(_)
            | IndexedObjectKey::Ingress(..)
            | IndexedObjectKey::ForeignMesh(_)
            | IndexedObjectKey::ForeignService(_)
            | IndexedObjectKey::EgressPolicy(_)
            | IndexedObjectKey::Policy(_) => None,
        }
    }
}

impl fmt::Display for IndexedObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            IndexedObjectKey::Service(key) => write!(f, "Service {key}"),
            IndexedObjectKey::Slice(key) => write!(f, "EndpointSlice {}/{}", key.namespace, key.name),
            IndexedObjectKey::Endpoints(key) => write!(f, "Endpoints {key}"),
            IndexedObjectKey::Pod(key) => write!(f, "Pod {key}"),
            IndexedObjectKey::Export(key) => write!(f, "ServiceExport {key}"),
            IndexedObjectKey::Namespace(name) => write!(f, "Namespace {name}"),
            IndexedObjectKey::Node(name) => write!(f, "Node {name}"),
            IndexedObjectKey::Policy(key) => write!(f, "AccessPolicy {key}"),
            IndexedObjectKey::EgressPolicy(key) => write!(f, "EgressPolicy {key}"),
            IndexedObjectKey::Route(key) => key.fmt(f),
            IndexedObjectKey::Ingress(kind, name) => write!(f, "{} {name}", kind.as_str()),
            IndexedObjectKey::Grant(key) => write!(f, "ReferenceGrant {}/{}", key.namespace, key.name),
            IndexedObjectKey::ForeignMesh(key) => write!(f, "ForeignMesh {key}"),
            IndexedObjectKey::ForeignService(key) => write!(f, "ForeignService {key}"),
        }
    }
}

impl IndexedObject {
    /// The object's key.
    #[must_use]
    pub fn key(&self) -> IndexedObjectKey {
        match self {
            IndexedObject::Service(key, _) => IndexedObjectKey::Service(key.clone()),
            IndexedObject::Slice(key, _) => IndexedObjectKey::Slice(key.clone()),
            IndexedObject::Endpoints(key, _) => IndexedObjectKey::Endpoints(key.clone()),
            IndexedObject::Pod(key, _) => IndexedObjectKey::Pod(key.clone()),
            IndexedObject::Export(key, _) => IndexedObjectKey::Export(key.clone()),
            IndexedObject::Namespace(key, _) => IndexedObjectKey::Namespace(key.clone()),
            IndexedObject::Node(key, _) => IndexedObjectKey::Node(key.clone()),
            IndexedObject::Policy(key, _) => IndexedObjectKey::Policy(key.clone()),
            IndexedObject::EgressPolicy(key, _) => IndexedObjectKey::EgressPolicy(key.clone()),
            IndexedObject::Ingress(object) => IndexedObjectKey::Ingress(object.kind, object.name.clone()),
            IndexedObject::Route(route) | IndexedObject::GatewayRoute(route) => {
                IndexedObjectKey::Route(route.object.meta.key.clone())
            }
            IndexedObject::Grant(key, _) => IndexedObjectKey::Grant(key.clone()),
            IndexedObject::ForeignMesh(key, _) => IndexedObjectKey::ForeignMesh(key.clone()),
            IndexedObject::ForeignService(key, _) => IndexedObjectKey::ForeignService(key.clone()),
        }
    }

    /// The service that the object belongs to, if any.
    #[must_use]
    pub fn service(&self) -> Option<ServiceKey> {
        match self {
            IndexedObject::Slice(key, slice) => Some(key.service(slice)),
            part => part.key().service().cloned(),
        }
    }
}

/// One change to the cluster index.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "most changes are `Put`, so a box would only add allocations")]
pub enum IndexChange {
    /// The object was created or updated.
    Put(IndexedObject),
    /// The object was deleted.
    Remove(IndexedObjectKey),
}

impl IndexChange {
    /// The key of the changed object.
    #[must_use]
    pub fn key(&self) -> IndexedObjectKey {
        match self {
            IndexChange::Put(object) => object.key(),
            IndexChange::Remove(key) => key.clone(),
        }
    }
}

/// The services and object kinds that an index change may affect.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AffectedKeys {
    /// Services whose export, endpoints or backing pods may differ now.
    pub services: BTreeSet<ServiceKey>,
    /// Whether the set of namespaces, or their labels, changed.
    pub namespaces: bool,
    /// Whether the set of nodes, or their locality, changed.
    pub nodes: bool,
    /// Whether an AccessPolicy or an EgressPolicy changed, or the pod labels that they select on.
    pub policies: bool,
}

impl AffectedKeys {
    /// Whether the index change affects no service, namespace, node or policy.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.services.is_empty() && !self.namespaces && !self.nodes && !self.policies
    }

    /// Merges the keys affected by another change into this set.
    pub fn merge(&mut self, other: AffectedKeys) {
        self.services.extend(other.services);
        self.namespaces |= other.namespaces;
        self.nodes |= other.nodes;
        self.policies |= other.policies;
    }
}

/// The index of all known cluster objects, by kind and key.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ClusterIndex {
    /// The cluster's Services, by key.
    pub services: BTreeMap<ServiceKey, ServiceInfo>,
    /// The cluster's ServiceExports, by key.
    pub exports: BTreeMap<ServiceKey, ServiceExport>,
    /// The cluster's EndpointSlices, by key.
    pub slices: BTreeMap<SliceKey, SliceInfo>,
    /// The cluster's Pods, by key.
    pub pods: PodTable,
    /// The cluster's Nodes, by name.
    pub nodes: BTreeMap<String, NodeInfo>,
    /// The cluster's Namespaces, by name.
    pub namespaces: BTreeMap<Namespace, NamespacePart>,
    /// The cluster's AccessPolicies, by key.
    pub policies: BTreeMap<PolicyKey, IndexedPolicy>,
    /// The cluster's EgressPolicies, by key.
    pub egress_policies: BTreeMap<PolicyKey, Arc<IndexedEgressPolicy>>,
    /// Whether those are all of them.
    pub egress_knowledge: KindKnowledge,
    /// The cluster's routes, TrafficPolicies and ReferenceGrants.
    pub routing: RoutingObjects,
    /// The cluster's Gateways, with their routes and certificates.
    pub ingress: IngressIndex,
    /// The cluster's ForeignMeshes and ForeignServices.
    pub foreign: Arc<ForeignObjects>,
    /// Whether the node proxy is installed.
    pub node_proxy: NodeProxyInstallation,
    system: SystemNamespace,
    authorizer_policies: AuthorizerPolicies,
    slices_of: ReverseMap<ServiceKey, SliceKey>,
    /// Pods by IP. An address has several pods only until the agent learns that the old ones ended.
    pods_at: ReverseMap<IpAddr, PodKey>,
    /// Services by cluster IP, sorted. An address has several only in faulty manifests, or until the agent learns of a deletion.
    services_at: ReverseMap<IpAddr, ServiceKey>,
    announced: AnnouncedPods,
    /// The workload of each pod address.
    pub owners: WorkloadsByAddress,
    /// Error messages about each service's objects, for its owner.
    pub service_errors: BTreeMap<ServiceKey, String>,
    backing: ServiceReverseIndex,
    /// The Services that have a cluster IP and no selector.
    selectorless: BTreeSet<ServiceKey>,
    port_mappings: PortMappingIndex,
    outage: OutageSnapshot,
}

impl ClusterIndex {
    /// Creates the index of an agent in `namespace`. Policies in that namespace apply to the whole cluster.
    #[must_use]
    pub fn with_system_namespace(namespace: Namespace) -> Self {
        let system = SystemNamespace(namespace);
        let foreign = Arc::new(ForeignObjects { system: system.clone(), ..ForeignObjects::default() });
        ClusterIndex { system, foreign, ..ClusterIndex::default() }
    }

    /// Applies a change to the cluster index. Returns the services and object kinds that it may affect; empty for a no-op.
    pub fn apply(&mut self, change: IndexChange) -> AffectedKeys {
        let mut affected = self.store(change);
        self.check_authorizer_cycles(&mut affected);
        affected
    }

    /// The Services that a route or a TrafficPolicy names.
    fn services_named_by(&self, key: &IndexedObjectKey) -> Vec<ServiceKey> {
        let IndexedObjectKey::Route(key) = key else { return Vec::new() };
        let object = self.routing.get(key).or_else(|| Some(&self.ingress.routes.get(key)?.object));
        object.into_iter().flat_map(|object| routing_objects::named_services(object)).cloned().collect()
    }

    fn store(&mut self, change: IndexChange) -> AffectedKeys {
        let key = change.key();
        let named_before = self.services_named_by(&key);
        self.index_port_mappings(&key, LinkChange::Remove);
        let affected = match change {
            IndexChange::Put(part) => self.put(part),
            IndexChange::Remove(key) => self.remove(&key),
        };
        self.index_port_mappings(&key, LinkChange::Add);
        for service in self.services_named_by(&key).iter().chain(&named_before) {
            self.routing.set_ingress_backend(service, self.ingress.is_backend(service));
        }
        if let IndexedObjectKey::Route(route) = &key {
            self.routing.resolve_route_targets(route, &self.ingress.routes);
        }
        if matches!(key, IndexedObjectKey::Ingress(IngressKind::Gateway | IngressKind::GatewayClass, _)) {
            self.routing.set_gateways(self.ingress.objects.own_gateways());
        }
        let is_changed_service = matches!(key, IndexedObjectKey::Service(_)) && !affected.is_empty();
        if is_changed_service || affected.namespaces || matches!(key, IndexedObjectKey::Grant(_)) {
            self.ingress.invalidate();
        }
        affected
    }

    /// Replaces all service errors.
    pub fn set_service_errors(&mut self, errors: BTreeMap<ServiceKey, String>) -> AffectedKeys {
        let before = std::mem::replace(&mut self.service_errors, errors);
        let differs = |service: &&ServiceKey| before.get(*service) != self.service_errors.get(*service);
        let services = before.keys().chain(self.service_errors.keys()).filter(differs).cloned().collect();
        AffectedKeys { services, ..AffectedKeys::default() }
    }

    fn put(&mut self, part: IndexedObject) -> AffectedKeys {
        match part {
            IndexedObject::Service(key, value) => self.put_service(key, value),
            IndexedObject::Export(key, value) => {
                affected_service(put(&mut self.exports, key.clone(), value), key)
            }
            IndexedObject::Namespace(key, value) => {
                self.routing.set_refuses_federated(&key, value.refuses_federated_routes());
                AffectedKeys { namespaces: put(&mut self.namespaces, key, value), ..AffectedKeys::default() }
            }
            IndexedObject::Node(name, value) => {
                if put(&mut self.nodes, name.clone(), value) {
                    self.affected_by_node(&name)
                } else {
                    AffectedKeys::default()
                }
            }
            IndexedObject::Slice(key, value) => self.put_slice(key, value),
            IndexedObject::Endpoints(key, value) => self.put_endpoints(&key, value.slices),
            IndexedObject::Pod(key, value) => self.put_pod(key, value),
            IndexedObject::Policy(key, value) => self.put_policy(key, value),
            IndexedObject::EgressPolicy(key, value) => AffectedKeys {
                policies: put(&mut self.egress_policies, key, Arc::new(value)),
                ..AffectedKeys::default()
            },
            IndexedObject::Route(route) => {
                self.ingress.set_route(&route.object.meta.key, Some(&route));
                self.set_route(&route.object.meta.key.clone(), Some(route))
            }
            IndexedObject::GatewayRoute(route) => {
                self.ingress.set_route(&route.object.meta.key, Some(&route));
                self.set_route(&route.object.meta.key, None)
            }
            IndexedObject::Ingress(object) => {
                self.ingress.set_object(object);
                AffectedKeys::default()
            }
            IndexedObject::Grant(key, grant) => {
                self.routing.set_grant(&key, Some(grant));
                AffectedKeys::default()
            }
            IndexedObject::ForeignMesh(key, mesh) => self.change_foreign(|all| all.meshes.insert(key, mesh)),
            IndexedObject::ForeignService(key, service) => {
                self.change_foreign(|all| all.services.insert(key, service))
            }
        }
    }

    fn remove(&mut self, key: &IndexedObjectKey) -> AffectedKeys {
        match key {
            IndexedObjectKey::Service(key) => {
                self.routing.set_service(key, None);
                if self.remove_service(key) {
                    self.affected_by_service(key.clone())
                } else {
                    AffectedKeys::default()
                }
            }
            IndexedObjectKey::Export(key) => {
                affected_service(self.exports.remove(key).is_some(), key.clone())
            }
            IndexedObjectKey::Namespace(key) => {
                self.routing.set_refuses_federated(key, false);
                AffectedKeys { namespaces: self.namespaces.remove(key).is_some(), ..AffectedKeys::default() }
            }
            IndexedObjectKey::Node(name) => {
                if self.nodes.remove(name).is_some() {
                    self.affected_by_node(name)
                } else {
                    AffectedKeys::default()
                }
            }
            IndexedObjectKey::Slice(key) => self.remove_slice(key),
            IndexedObjectKey::Endpoints(key) => self.put_endpoints(key, Vec::new()),
            IndexedObjectKey::Policy(key) => self.remove_policy(key),
            IndexedObjectKey::EgressPolicy(key) => AffectedKeys {
                policies: self.egress_policies.remove(key).is_some(),
                ..AffectedKeys::default()
            },
            IndexedObjectKey::Route(key) => {
                self.ingress.set_route(key, None);
                self.set_route(key, None)
            }
            IndexedObjectKey::Ingress(kind, name) => {
                self.ingress.remove_object(*kind, name);
                AffectedKeys::default()
            }
            IndexedObjectKey::Grant(key) => {
                self.routing.set_grant(key, None);
                AffectedKeys::default()
            }
            IndexedObjectKey::ForeignMesh(key) => self.change_foreign(|all| all.meshes.remove(key)),
            IndexedObjectKey::ForeignService(key) => self.change_foreign(|all| all.services.remove(key)),
            IndexedObjectKey::Pod(key) => {
                let mut touched = self.affected_by_pod(key);
                touched.merge(self.forget_pod(key));
                self.announced.remove(key);
                touched
            }
        }
    }

    /// The catalog compares the foreign objects as a whole, so no key is affected.
    fn change_foreign<T>(&mut self, change: impl FnOnce(&mut ForeignObjects) -> T) -> AffectedKeys {
        change(Arc::make_mut(&mut self.foreign));
        AffectedKeys::default()
    }

    fn put_service(&mut self, key: ServiceKey, service: ServiceInfo) -> AffectedKeys {
        if self.services.get(&key) == Some(&service) {
            return AffectedKeys::default();
        }
        self.remove_service(&key);
        for ip in &service.cluster_ips {
            link(&mut self.services_at, *ip, &key);
        }
        if !service.has_selector() && !service.cluster_ips.is_empty() {
            self.selectorless.insert(key.clone());
        }
        self.routing.set_service(&key, Some(&service));
        self.services.insert(key.clone(), service);
        self.affected_by_service(key)
    }

    /// Removes a Service. Returns whether it existed.
    fn remove_service(&mut self, key: &ServiceKey) -> bool {
        let Some(old) = self.services.remove(key) else { return false };
        self.selectorless.remove(key);
        for ip in &old.cluster_ips {
            unlink(&mut self.services_at, ip, key);
        }
        true
    }

    fn put_slice(&mut self, key: SliceKey, slice: SliceInfo) -> AffectedKeys {
        if self.slices.get(&key) == Some(&slice) {
            return AffectedKeys::default();
        }
        let mut touched = self.forget_slice(&key);
        let service = key.service(&slice);
        link(&mut self.slices_of, service.clone(), &key);
        self.backing.add(&service, &slice);
        self.slices.insert(key, slice);
        touched.services.insert(service);
        touched
    }

    fn remove_slice(&mut self, key: &SliceKey) -> AffectedKeys {
        let touched = self.forget_slice(key);
        self.slices.remove(key);
        touched
    }

    /// Removes an EndpointSlice from the by-service index. Returns the slice's service as affected by the change.
    fn forget_slice(&mut self, key: &SliceKey) -> AffectedKeys {
        let mut touched = AffectedKeys::default();
        if let Some(old) = self.slices.get(key) {
            let service = key.service(old);
            self.backing.remove(&service, old);
            unlink(&mut self.slices_of, &service, key);
            touched.services.insert(service);
        }
        touched
    }

    fn put_pod(&mut self, key: PodKey, pod: PodInfo) -> AffectedKeys {
        if self.pods.get(&key) == Some(&pod) {
            return AffectedKeys::default();
        }
        let mut touched = self.affected_by_pod(&key);
        let is_relabelled = self.pods.get(&key).is_some_and(|existing| existing.labels != pod.labels);
        touched.policies = is_relabelled && !(self.policies.is_empty() && self.egress_policies.is_empty());
        touched.merge(self.forget_pod(&key));
        let (ips, host_network) = (pod.ips.clone(), pod.host_network);
        self.pods.insert(key.clone(), pod);
        for ip in ips.iter().filter(|_| !host_network) {
            link(&mut self.pods_at, *ip, &key);
        }
        self.update_owners(&ips);
        touched.merge(self.affected_by_pod(&key));
        touched
    }

    fn forget_pod(&mut self, key: &PodKey) -> AffectedKeys {
        let Some(old) = self.pods.remove(key) else { return AffectedKeys::default() };
        for ip in &old.ips {
            unlink(&mut self.pods_at, ip, key);
        }
        self.update_owners(&old.ips);
        AffectedKeys::default()
    }

    /// The services whose EndpointSlices refer to the pod or to one of its addresses.
    fn affected_by_pod(&self, key: &PodKey) -> AffectedKeys {
        let ips = self.pods.get(key).map(|p| p.ips.as_slice()).unwrap_or_default();
        let services = self.backing.of_pod(key, ips).cloned().collect();
        AffectedKeys { services, ..AffectedKeys::default() }
    }

    /// What a change to `node` affects: the node set, and each service with an endpoint on that node, as stated by the
    /// endpoint or by its pod.
    fn affected_by_node(&self, node: &str) -> AffectedKeys {
        let pod_is_here = |namespace: &Namespace, endpoint: &SliceEndpoint| {
            self.pod_of(namespace, endpoint).is_some_and(|(_, pod)| pod.node.as_deref() == Some(node))
        };
        let is_here = |service: &&ServiceKey| {
            self.slices_of(service)
                .any(|(key, slice)| slice.endpoints.iter().any(|e| pod_is_here(&key.namespace, e)))
        };
        let by_pod = self.backing.of_no_node().filter(is_here);
        let services = self.backing.of_node(node).chain(by_pod).cloned().collect();
        AffectedKeys { services, nodes: true, ..AffectedKeys::default() }
    }

    /// The slices of a service. Those mirrored from an Endpoints object count only if there are no others.
    pub fn slices_of<'a>(
        &'a self,
        service: &ServiceKey,
    ) -> impl Iterator<Item = (&'a SliceKey, &'a SliceInfo)> {
        let keys = self.slices_of.get(service);
        let only_endpoints = keys.is_some_and(|keys| keys.iter().all(SliceKey::is_mirrored));
        let keys = keys.into_iter().flatten().filter(move |key| only_endpoints || !key.is_mirrored());
        keys.filter_map(|key| self.slices.get_key_value(key))
    }

    /// Whether an address is a cluster IP, or that of a pod outside the host network.
    #[must_use]
    pub fn is_cluster_address(&self, address: IpAddr) -> bool {
        self.services_at.contains_key(&address) || self.pods_at.contains_key(&address)
    }

    /// The Service with this cluster IP.
    #[must_use]
    pub fn service_at(&self, address: IpAddr) -> Option<(&ServiceKey, &ServiceInfo)> {
        self.services.get_key_value(self.services_at.get(&address)?.first()?)
    }

    /// The services whose EndpointSlices refer to a pod or to one of its addresses.
    #[must_use]
    pub fn services_of(&self, pod: &PodKey) -> BTreeSet<ServiceKey> {
        self.affected_by_pod(pod).services
    }

    /// The pod that runs at an address. A reused address belongs to the newest pod. Host-network pods do not count.
    #[must_use]
    pub fn newest_pod_at(&self, address: IpAddr) -> Option<(&PodKey, &PodInfo)> {
        let pods = self.pods_at.get(&address)?.iter().filter_map(|key| self.pods.get_key_value(key));
        pods.max_by_key(|(_, pod)| (pod.started, pod.ready))
    }

    /// Finds a pod by namespace and UID.
    #[must_use]
    pub fn pod_by_uid(&self, namespace: &Namespace, uid: &PodUid) -> Option<(&PodKey, &PodInfo)> {
        self.pods.in_namespace(namespace).find(|(_, pod)| pod.uid.as_deref() == Some(uid.as_str()))
    }

    /// The pod behind an endpoint: the one it references, or else the one at its address. Terminated pods are not in the
    /// index.
    #[must_use]
    pub fn pod_of(&self, namespace: &Namespace, endpoint: &SliceEndpoint) -> Option<(&PodKey, &PodInfo)> {
        if let Some(PodRef { key, uid }) = &endpoint.pod {
            let is_it = |pod: &PodInfo| {
                uid.as_ref().zip(pod.uid.as_ref()).is_none_or(|(named, found)| named == found)
            };
            return self.pods.get_key_value(key).filter(|(_, pod)| is_it(pod));
        }
        self.pod_at(namespace, endpoint.address)
    }

    /// Finds the pod with this IP address, for a service in `namespace`.
    #[must_use]
    pub fn pod_at(&self, namespace: &Namespace, address: IpAddr) -> Option<(&PodKey, &PodInfo)> {
        let pods = self.pods_at.get(&address)?.iter().filter_map(|key| self.pods.get_key_value(key));
        // Several pods may have this IP address until the agent learns that the old ones ended. Prefer a ready pod, then one
        // in `namespace`, then the newest.
        pods.max_by_key(|(key, pod)| (pod.ready, key.namespace == *namespace, pod.started))
    }
}

/// Sorted values by key. Most keys have one value, which needs no allocation; a set would allocate room for eleven.
type ReverseMap<K, V> = BTreeMap<K, SmallVec<V, 1>>;

fn link<K: Ord, V: Ord + Clone>(map: &mut ReverseMap<K, V>, key: K, value: &V) {
    let values = map.entry(key).or_default();
    if let Err(at) = values.binary_search(value) {
        values.insert(at, value.clone());
    }
}

fn unlink<K: Ord, V: Ord>(map: &mut ReverseMap<K, V>, key: &K, value: &V) {
    let Some(values) = map.get_mut(key) else { return };
    values.retain(|other| other != value);
    if values.is_empty() {
        map.remove(key);
    }
}

fn put<K: Ord, V: PartialEq>(map: &mut BTreeMap<K, V>, key: K, value: V) -> bool {
    if map.get(&key) == Some(&value) {
        return false;
    }
    map.insert(key, value);
    true
}

fn affected_service(changed: bool, key: ServiceKey) -> AffectedKeys {
    AffectedKeys { services: changed.then_some(key).into_iter().collect(), ..AffectedKeys::default() }
}

/// Treats an empty string as unset, as `kubectl apply` does. Templates write empty strings for unset values.
pub fn non_empty(text: Option<&str>) -> Option<&str> {
    text.filter(|text| !text.is_empty())
}

/// An object's namespace; `default` if unset, as in the API server.
pub(crate) fn namespace_of(meta: &ObjectMeta) -> Result<Namespace, FieldError> {
    Namespace::parse(non_empty(meta.namespace.as_deref()).unwrap_or("default"))
        .map_err(|e| FieldError::new("metadata.namespace", e))
}

/// Returns an object's name, or an error if it is missing.
pub(crate) fn name_of(meta: &ObjectMeta) -> Result<&str, FieldError> {
    match meta.name.as_deref() {
        Some(name) if !name.is_empty() => Ok(name),
        _ => Err(FieldError::new("metadata.name", "is missing")),
    }
}

/// Converts a Kubernetes timestamp; 0 if unset.
pub(crate) fn millis(time: Option<Time>) -> Millis {
    Millis(time.and_then(|t| u64::try_from(t.0.as_millisecond()).ok()).unwrap_or(0))
}

/// Validates a Kubernetes port number, which is a signed integer.
pub(crate) fn port_number(field: impl Fn() -> String, number: i32) -> Result<u16, FieldError> {
    match u16::try_from(number) {
        Ok(port) if port != 0 => Ok(port),
        _ => Err(FieldError::new(field(), format!("{number} is not a port (1 to 65535)"))),
    }
}

pub(crate) fn protocol(
    field: impl Fn() -> String,
    name: Option<&str>,
) -> Result<sealane_core::model::service::Protocol, FieldError> {
    use sealane_core::model::service::Protocol;
    match non_empty(name).unwrap_or("TCP") {
        "TCP" => Ok(Protocol::Tcp),
        "UDP" => Ok(Protocol::Udp),
        "SCTP" => Ok(Protocol::Sctp),
        other => Err(FieldError::new(field(), format!("{other:?} is not TCP, UDP or SCTP"))),
    }
}

#[cfg(test)]
mod tests;
