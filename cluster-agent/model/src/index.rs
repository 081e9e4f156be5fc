//! The agent's in-memory index of the cluster: each Kubernetes object reduced to the fields that matter.
//!
//! An update that changes none of those fields is a no-op: [`ClusterIndex::apply`] reports no affected service, and nothing
//! wakes up. A failed conversion names the field and the reason.

mod endpoint_slice;
mod endpoints;
mod export;
mod injection;
mod ip_owners;
pub mod last_applied;
mod lenient;
mod namespace;
mod node;
mod node_outage;
mod parse_error;
mod pod;
mod pod_cidrs;
pub mod policy;
mod raw;
mod reverse_index;
pub mod service;

pub use endpoint_slice::{PodRef, SERVICE_LABEL, Slice, SliceEndpoint, SliceKey, SlicePort};
pub use endpoints::EndpointsPart;
pub use export::{IMPORTERS, Importers, ServiceExport, ServiceExportObject, ServiceExportSpec};
pub use injection::Injection;
pub use ip_owners::{Owners, Workload};
pub use lenient::Sift;
pub use namespace::{NamespacePart, Selector};
pub use node::Node;
pub use pod::{INBOUND_CAPTURE, INBOUND_PORT, OPEN_PORTS, PastSidecar, Pod};
pub use policy::{Policy, PolicyKey};
pub use raw::{
    ContainerStatus, NamespaceObject, NodeObject, NodeSpec, NodeStatus, PodObject, PodSpec, PodStatus,
};

pub use lenient::misfit;
pub use parse_error::{mistake, other_type, wanted};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use node_outage::Outage;
use policy::System;
use reverse_index::Backing;
use sealane_core::model::service::ServiceFacts;
use sealane_core::name::{Namespace, PodKey, PodUid, ServiceKey};
use sealane_core::time::Millis;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

/// An invalid field of an object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {reason}")]
pub struct FieldError {
    /// The field, as a path from the object's root.
    pub field: String,
    /// Why the field is invalid.
    pub reason: String,
}

impl FieldError {
    /// An error in `field`.
    pub fn new(field: impl Into<String>, reason: impl fmt::Display) -> Self {
        FieldError { field: field.into(), reason: reason.to_string() }
    }
}

/// The invalid fields that were dropped so that the rest of the object applies.
pub type Flaws = Vec<FieldError>;

/// Converts the valid items of a list and records errors for the others. If none is valid, rejects the object, because its
/// last valid version is better than an empty one.
pub(crate) fn good_ones<T, R>(
    given: impl IntoIterator<Item = T>,
    flaws: &mut Flaws,
    mut reduce: impl FnMut(usize, T, &mut Flaws) -> Result<R, FieldError>,
) -> Result<Vec<R>, FieldError> {
    let (mut good, known) = (Vec::new(), flaws.len());
    for (at, item) in given.into_iter().enumerate() {
        match reduce(at, item, flaws) {
            Ok(item) => good.push(item),
            Err(flaw) => flaws.push(flaw),
        }
    }
    if good.is_empty()
        && let Some(flaw) = flaws.drain(known..).next_back()
    {
        return Err(flaw);
    }
    Ok(good)
}

/// One object, reduced to the fields that matter.
#[derive(Debug, Clone, PartialEq)]
pub enum Part {
    /// An indexed Service with its key.
    Service(ServiceKey, ServiceFacts),
    /// An indexed EndpointSlice with its key.
    Slice(SliceKey, Slice),
    /// An Endpoints object, for sources where no API server mirrors it to EndpointSlices.
    Endpoints(ServiceKey, EndpointsPart),
    /// An indexed Pod with its key.
    Pod(PodKey, Pod),
    /// An indexed ServiceExport with its key.
    Export(ServiceKey, ServiceExport),
    /// An indexed Namespace with its name.
    Namespace(Namespace, NamespacePart),
    /// An indexed Node with its name.
    Node(String, Node),
    /// An indexed AccessPolicy with its key.
    Policy(PolicyKey, Policy),
}

/// The kind and key of an indexed object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartKey {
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
}

impl PartKey {
    /// The service key, if the object is a Service, a ServiceExport or an Endpoints object.
    #[must_use]
    pub fn service(&self) -> Option<&ServiceKey> {
        match self {
            PartKey::Service(key) | PartKey::Export(key) | PartKey::Endpoints(key) => Some(key),
            PartKey::Slice(_)
            | PartKey::Pod(_)
            | PartKey::Namespace(_)
            | PartKey::Node(_)
            | PartKey::Policy(_) => None,
        }
    }
}

impl fmt::Display for PartKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PartKey::Service(key) => write!(f, "Service {key}"),
            PartKey::Slice(key) => write!(f, "EndpointSlice {}/{}", key.namespace, key.name),
            PartKey::Endpoints(key) => write!(f, "Endpoints {key}"),
            PartKey::Pod(key) => write!(f, "Pod {key}"),
            PartKey::Export(key) => write!(f, "ServiceExport {key}"),
            PartKey::Namespace(name) => write!(f, "Namespace {name}"),
            PartKey::Node(name) => write!(f, "Node {name}"),
            PartKey::Policy(key) => write!(f, "AccessPolicy {key}"),
        }
    }
}

impl Part {
    /// The object's key.
    #[must_use]
    pub fn key(&self) -> PartKey {
        match self {
            Part::Service(key, _) => PartKey::Service(key.clone()),
            Part::Slice(key, _) => PartKey::Slice(key.clone()),
            Part::Endpoints(key, _) => PartKey::Endpoints(key.clone()),
            Part::Pod(key, _) => PartKey::Pod(key.clone()),
            Part::Export(key, _) => PartKey::Export(key.clone()),
            Part::Namespace(key, _) => PartKey::Namespace(key.clone()),
            Part::Node(key, _) => PartKey::Node(key.clone()),
            Part::Policy(key, _) => PartKey::Policy(key.clone()),
        }
    }

    /// The service that the object belongs to, if any.
    #[must_use]
    pub fn service(&self) -> Option<ServiceKey> {
        match self {
            Part::Slice(key, slice) => Some(key.service(slice)),
            part => part.key().service().cloned(),
        }
    }
}

/// One change to the cluster index.
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// The object was created or updated.
    Put(Part),
    /// The object was deleted.
    Remove(PartKey),
}

/// The services and object kinds that an index change may affect.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Touched {
    /// Services whose export, endpoints or backing pods may differ now.
    pub services: BTreeSet<ServiceKey>,
    /// Whether the set of namespaces, or their labels, changed.
    pub namespaces: bool,
    /// Whether the set of nodes, or their locality, changed.
    pub nodes: bool,
    /// Whether a policy changed, or the labels by which policies select a pod.
    pub policies: bool,
}

impl Touched {
    /// Whether the change affects nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.services.is_empty() && !self.namespaces && !self.nodes && !self.policies
    }

    /// Merges the keys affected by another change into this set.
    pub fn merge(&mut self, other: Touched) {
        self.services.extend(other.services);
        self.namespaces |= other.namespaces;
        self.nodes |= other.nodes;
        self.policies |= other.policies;
    }
}

/// The index of all known cluster objects, by kind and key.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Index {
    /// The cluster's Services, by key.
    pub services: BTreeMap<ServiceKey, ServiceFacts>,
    /// The cluster's ServiceExports, by key.
    pub exports: BTreeMap<ServiceKey, ServiceExport>,
    /// The cluster's EndpointSlices, by key.
    pub slices: BTreeMap<SliceKey, Slice>,
    /// The cluster's Pods, by key.
    pub pods: BTreeMap<PodKey, Pod>,
    /// The cluster's Nodes, by name.
    pub nodes: BTreeMap<String, Node>,
    /// The cluster's Namespaces, by name.
    pub namespaces: BTreeMap<Namespace, NamespacePart>,
    /// The cluster's AccessPolicies, by key.
    pub policies: BTreeMap<PolicyKey, Policy>,
    system: System,
    slices_of: BTreeMap<ServiceKey, BTreeSet<SliceKey>>,
    /// Pods by IP. An address has several pods only until the agent learns that the old ones ended.
    pods_at: BTreeMap<IpAddr, BTreeSet<PodKey>>,
    /// The workload of each pod address.
    pub owners: Owners,
    /// Error messages about each service's objects, for its owner.
    pub mistakes: BTreeMap<ServiceKey, String>,
    backing: Backing,
    outage: Outage,
}

impl Index {
    /// Creates the index of an agent in `namespace`. Policies in that namespace apply to the whole cluster.
    #[must_use]
    pub fn of_agent_in(namespace: Namespace) -> Self {
        Index { system: System(namespace), ..Index::default() }
    }

    /// Applies a change and returns what it can affect; empty for a no-op.
    pub fn apply(&mut self, change: Change) -> Touched {
        match change {
            Change::Put(part) => self.put(part),
            Change::Remove(key) => self.remove(&key),
        }
    }

    /// Replaces all service errors.
    pub fn set_mistakes(&mut self, mistakes: BTreeMap<ServiceKey, String>) -> Touched {
        let before = std::mem::replace(&mut self.mistakes, mistakes);
        let differs = |service: &&ServiceKey| before.get(*service) != self.mistakes.get(*service);
        let services = before.keys().chain(self.mistakes.keys()).filter(differs).cloned().collect();
        Touched { services, ..Touched::default() }
    }

    fn put(&mut self, part: Part) -> Touched {
        match part {
            Part::Service(key, value) => keyed(put(&mut self.services, key.clone(), value), key),
            Part::Export(key, value) => keyed(put(&mut self.exports, key.clone(), value), key),
            Part::Namespace(key, value) => {
                Touched { namespaces: put(&mut self.namespaces, key, value), ..Touched::default() }
            }
            Part::Node(name, value) => {
                if put(&mut self.nodes, name.clone(), value) {
                    self.on_node(&name)
                } else {
                    Touched::default()
                }
            }
            Part::Slice(key, value) => self.put_slice(key, value),
            Part::Endpoints(key, value) => self.put_endpoints(&key, value.slices),
            Part::Pod(key, value) => self.put_pod(key, value),
            Part::Policy(key, value) => self.put_policy(key, value),
        }
    }

    fn remove(&mut self, key: &PartKey) -> Touched {
        match key {
            PartKey::Service(key) => keyed(self.services.remove(key).is_some(), key.clone()),
            PartKey::Export(key) => keyed(self.exports.remove(key).is_some(), key.clone()),
            PartKey::Namespace(key) => {
                Touched { namespaces: self.namespaces.remove(key).is_some(), ..Touched::default() }
            }
            PartKey::Node(name) => {
                if self.nodes.remove(name).is_some() {
                    self.on_node(name)
                } else {
                    Touched::default()
                }
            }
            PartKey::Slice(key) => self.remove_slice(key),
            PartKey::Endpoints(key) => self.put_endpoints(key, Vec::new()),
            PartKey::Policy(key) => self.remove_policy(key),
            PartKey::Pod(key) => {
                let mut touched = self.on_pod(key);
                touched.merge(self.forget_pod(key));
                touched
            }
        }
    }

    fn put_slice(&mut self, key: SliceKey, slice: Slice) -> Touched {
        if self.slices.get(&key) == Some(&slice) {
            return Touched::default();
        }
        let mut touched = self.forget_slice(&key);
        let service = key.service(&slice);
        self.slices_of.entry(service.clone()).or_default().insert(key.clone());
        self.backing.add(&service, &slice);
        self.slices.insert(key, slice);
        touched.services.insert(service);
        touched
    }

    fn remove_slice(&mut self, key: &SliceKey) -> Touched {
        let touched = self.forget_slice(key);
        self.slices.remove(key);
        touched
    }

    /// Removes a slice from the by-service index. Returns its service as affected.
    fn forget_slice(&mut self, key: &SliceKey) -> Touched {
        let mut touched = Touched::default();
        if let Some(old) = self.slices.get(key) {
            let service = key.service(old);
            self.backing.remove(&service, old);
            if let Some(of) = self.slices_of.get_mut(&service) {
                of.remove(key);
                if of.is_empty() {
                    self.slices_of.remove(&service);
                }
            }
            touched.services.insert(service);
        }
        touched
    }

    fn put_pod(&mut self, key: PodKey, pod: Pod) -> Touched {
        if self.pods.get(&key) == Some(&pod) {
            return Touched::default();
        }
        let mut touched = self.on_pod(&key);
        let is_relabelled = self.pods.get(&key).is_some_and(|known| known.labels != pod.labels);
        touched.policies = is_relabelled && !self.policies.is_empty();
        touched.merge(self.forget_pod(&key));
        for ip in pod.ips.iter().filter(|_| !pod.on_host) {
            self.pods_at.entry(*ip).or_default().insert(key.clone());
        }
        let ips = pod.ips.clone();
        self.pods.insert(key.clone(), pod);
        self.settle(&ips);
        touched.merge(self.on_pod(&key));
        touched
    }

    fn forget_pod(&mut self, key: &PodKey) -> Touched {
        let Some(old) = self.pods.remove(key) else { return Touched::default() };
        for ip in &old.ips {
            if let Some(pods) = self.pods_at.get_mut(ip) {
                pods.remove(key);
                if pods.is_empty() {
                    self.pods_at.remove(ip);
                }
            }
        }
        self.settle(&old.ips);
        Touched::default()
    }

    /// The services whose slices name this pod or one of its addresses.
    fn on_pod(&self, key: &PodKey) -> Touched {
        let ips = self.pods.get(key).map(|p| p.ips.as_slice()).unwrap_or_default();
        let services = self.backing.of_pod(key, ips).cloned().collect();
        Touched { services, ..Touched::default() }
    }

    /// Marks the nodes as changed, and the services with an endpoint on this node according to the endpoint or its pod.
    fn on_node(&self, node: &str) -> Touched {
        let pod_is_here = |namespace: &Namespace, endpoint: &SliceEndpoint| {
            self.pod_of(namespace, endpoint).is_some_and(|(_, pod)| pod.node.as_deref() == Some(node))
        };
        let is_here = |service: &&ServiceKey| {
            self.slices_of(service)
                .any(|(key, slice)| slice.endpoints.iter().any(|e| pod_is_here(&key.namespace, e)))
        };
        let by_pod = self.backing.of_no_node().filter(is_here);
        let services = self.backing.of_node(node).chain(by_pod).cloned().collect();
        Touched { services, nodes: true, ..Touched::default() }
    }

    /// The slices of a service. Those mirrored from an Endpoints object count only if there are no others.
    pub fn slices_of<'a>(&'a self, service: &ServiceKey) -> impl Iterator<Item = (&'a SliceKey, &'a Slice)> {
        let keys = self.slices_of.get(service);
        let only_endpoints = keys.is_some_and(|keys| keys.iter().all(SliceKey::is_of_endpoints));
        let keys = keys.into_iter().flatten().filter(move |key| only_endpoints || !key.is_of_endpoints());
        keys.filter_map(|key| self.slices.get_key_value(key))
    }

    /// Finds a pod by namespace and UID.
    #[must_use]
    pub fn pod_with(&self, namespace: &Namespace, uid: &PodUid) -> Option<(&PodKey, &Pod)> {
        let first = PodKey { namespace: namespace.clone(), name: String::new() };
        let mut pods = self.pods.range(first..).take_while(|(key, _)| key.namespace == *namespace);
        pods.find(|(_, pod)| pod.uid.as_deref() == Some(uid.as_str()))
    }

    /// The pod behind an endpoint: the one it references, or else the one at its address. Terminated pods are not in the
    /// index.
    #[must_use]
    pub fn pod_of(&self, namespace: &Namespace, endpoint: &SliceEndpoint) -> Option<(&PodKey, &Pod)> {
        if let Some(PodRef { key, uid }) = &endpoint.pod {
            let is_it =
                |pod: &Pod| uid.as_ref().zip(pod.uid.as_ref()).is_none_or(|(named, found)| named == found);
            return self.pods.get_key_value(key).filter(|(_, pod)| is_it(pod));
        }
        self.pod_at(namespace, endpoint.address)
    }

    /// Finds the pod with this IP address, for a service in `namespace`.
    #[must_use]
    pub fn pod_at(&self, namespace: &Namespace, address: IpAddr) -> Option<(&PodKey, &Pod)> {
        let known = self.pods_at.get(&address)?.iter().filter_map(|key| self.pods.get_key_value(key));
        // Several pods may share the address until the old ones are seen to end. Prefer a ready one, then one in
        // `namespace`, then the newest.
        known.max_by_key(|(key, pod)| (pod.ready, key.namespace == *namespace, pod.started))
    }
}

fn put<K: Ord, V: PartialEq>(map: &mut BTreeMap<K, V>, key: K, value: V) -> bool {
    if map.get(&key) == Some(&value) {
        return false;
    }
    map.insert(key, value);
    true
}

fn keyed(changed: bool, key: ServiceKey) -> Touched {
    Touched { services: changed.then_some(key).into_iter().collect(), ..Touched::default() }
}

/// Treats an empty string as unset, as `kubectl apply` does. Templates write empty strings for unset values.
pub fn filled(text: Option<&str>) -> Option<&str> {
    text.filter(|text| !text.is_empty())
}

/// An object's namespace; `default` if unset, as in the API server.
pub(crate) fn namespace_of(meta: &ObjectMeta) -> Result<Namespace, FieldError> {
    Namespace::parse(filled(meta.namespace.as_deref()).unwrap_or("default"))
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
    match filled(name).unwrap_or("TCP") {
        "TCP" => Ok(Protocol::Tcp),
        "UDP" => Ok(Protocol::Udp),
        "SCTP" => Ok(Protocol::Sctp),
        other => Err(FieldError::new(field(), format!("{other:?} is not TCP, UDP or SCTP"))),
    }
}

#[cfg(test)]
mod tests;
