//! The cluster as the agent knows it: each Kubernetes object reduced to the parts of it that can change.
//!
//! An object that did not change in those parts changes nothing here, and [`Index::apply`] then names no service, so
//! that nobody is woken. Conversions of objects into parts refuse with the field and the reason.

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

/// A field of an object that was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {reason}")]
pub struct FieldError {
    /// The field, as a path from the object's root.
    pub field: String,
    /// Why it was refused.
    pub reason: String,
}

impl FieldError {
    /// An error in `field`.
    pub fn new(field: impl Into<String>, reason: impl fmt::Display) -> Self {
        FieldError { field: field.into(), reason: reason.to_string() }
    }
}

/// What of an object was left out, so that the rest of it counts.
pub type Flaws = Vec<FieldError>;

/// The items of a list that are good; the others are told. Where none is, the object is refused: what was known of it says more
/// than nothing.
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

/// One object, reduced.
#[derive(Debug, Clone, PartialEq)]
pub enum Part {
    /// A Service.
    Service(ServiceKey, ServiceFacts),
    /// An EndpointSlice.
    Slice(SliceKey, Slice),
    /// An Endpoints object, where no API server makes EndpointSlices of it.
    Endpoints(ServiceKey, EndpointsPart),
    /// A Pod.
    Pod(PodKey, Pod),
    /// A ServiceExport.
    Export(ServiceKey, ServiceExport),
    /// A Namespace.
    Namespace(Namespace, NamespacePart),
    /// A Node.
    Node(String, Node),
    /// An AccessPolicy.
    Policy(PolicyKey, Policy),
}

/// Which object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartKey {
    /// A Service.
    Service(ServiceKey),
    /// An EndpointSlice.
    Slice(SliceKey),
    /// An Endpoints object.
    Endpoints(ServiceKey),
    /// A Pod.
    Pod(PodKey),
    /// A ServiceExport.
    Export(ServiceKey),
    /// A Namespace.
    Namespace(Namespace),
    /// A Node.
    Node(String),
    /// An AccessPolicy.
    Policy(PolicyKey),
}

impl PartKey {
    /// The service, where it is a Service or a ServiceExport.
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
    /// Which object this is.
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

    /// The service that it belongs to, where it is of one.
    #[must_use]
    pub fn service(&self) -> Option<ServiceKey> {
        match self {
            Part::Slice(key, slice) => Some(key.service(slice)),
            part => part.key().service().cloned(),
        }
    }
}

/// One change of the cluster.
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// The object is so now.
    Put(Part),
    /// The object is gone.
    Remove(PartKey),
}

/// What a change can affect.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Touched {
    /// Services whose export, endpoints or backing pods may differ now.
    pub services: BTreeSet<ServiceKey>,
    /// Whether the set of namespaces, or their labels, changed.
    pub namespaces: bool,
    /// Whether the set of nodes, or where they are, changed.
    pub nodes: bool,
    /// Whether a policy changed, or the labels by which policies select a pod.
    pub policies: bool,
}

impl Touched {
    /// Whether nothing is affected.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.services.is_empty() && !self.namespaces && !self.nodes && !self.policies
    }

    /// Adds what another change affected.
    pub fn merge(&mut self, other: Touched) {
        self.services.extend(other.services);
        self.namespaces |= other.namespaces;
        self.nodes |= other.nodes;
        self.policies |= other.policies;
    }
}

/// Every known object, by kind and key.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Index {
    /// Services.
    pub services: BTreeMap<ServiceKey, ServiceFacts>,
    /// ServiceExports.
    pub exports: BTreeMap<ServiceKey, ServiceExport>,
    /// EndpointSlices.
    pub slices: BTreeMap<SliceKey, Slice>,
    /// Pods.
    pub pods: BTreeMap<PodKey, Pod>,
    /// Nodes.
    pub nodes: BTreeMap<String, Node>,
    /// Namespaces.
    pub namespaces: BTreeMap<Namespace, NamespacePart>,
    /// AccessPolicies.
    pub policies: BTreeMap<PolicyKey, Policy>,
    system: System,
    slices_of: BTreeMap<ServiceKey, BTreeSet<SliceKey>>,
    /// Several only as long as it is not known that the others have ended.
    pods_at: BTreeMap<IpAddr, BTreeSet<PodKey>>,
    /// Whom the addresses of pods belong to.
    pub owners: Owners,
    /// What is wrong with the objects of services, as sentences for their owners.
    pub mistakes: BTreeMap<ServiceKey, String>,
    backing: Backing,
    outage: Outage,
}

impl Index {
    /// That of an agent in a namespace, whose policies apply to the whole cluster.
    #[must_use]
    pub fn of_agent_in(namespace: Namespace) -> Self {
        Index { system: System(namespace), ..Index::default() }
    }

    /// Takes a change in, and says what it can affect; nothing when it changed nothing.
    pub fn apply(&mut self, change: Change) -> Touched {
        match change {
            Change::Put(part) => self.put(part),
            Change::Remove(key) => self.remove(&key),
        }
    }

    /// Takes in what is wrong with the objects of services now, all of it.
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

    /// Takes a slice out of the index by service; its service is affected.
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

    /// The nodes, and the services that have an endpoint on this one, by the endpoint's word or its pod's.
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

    /// The slices of a service; those of an Endpoints object only where it has no other.
    pub fn slices_of<'a>(&'a self, service: &ServiceKey) -> impl Iterator<Item = (&'a SliceKey, &'a Slice)> {
        let keys = self.slices_of.get(service);
        let only_endpoints = keys.is_some_and(|keys| keys.iter().all(SliceKey::is_of_endpoints));
        let keys = keys.into_iter().flatten().filter(move |key| only_endpoints || !key.is_of_endpoints());
        keys.filter_map(|key| self.slices.get_key_value(key))
    }

    /// The pod of a namespace with this UID.
    #[must_use]
    pub fn pod_with(&self, namespace: &Namespace, uid: &PodUid) -> Option<(&PodKey, &Pod)> {
        let first = PodKey { namespace: namespace.clone(), name: String::new() };
        let mut pods = self.pods.range(first..).take_while(|(key, _)| key.namespace == *namespace);
        pods.find(|(_, pod)| pod.uid.as_deref() == Some(uid.as_str()))
    }

    /// The pod behind an endpoint: the one that it names, or else the one that runs at its address. Pods that have ended are not
    /// known here.
    #[must_use]
    pub fn pod_of(&self, namespace: &Namespace, endpoint: &SliceEndpoint) -> Option<(&PodKey, &Pod)> {
        if let Some(PodRef { key, uid }) = &endpoint.pod {
            let is_it =
                |pod: &Pod| uid.as_ref().zip(pod.uid.as_ref()).is_none_or(|(named, found)| named == found);
            return self.pods.get_key_value(key).filter(|(_, pod)| is_it(pod));
        }
        self.pod_at(namespace, endpoint.address)
    }

    /// The pod that has an address, for a service in a namespace.
    #[must_use]
    pub fn pod_at(&self, namespace: &Namespace, address: IpAddr) -> Option<(&PodKey, &Pod)> {
        let known = self.pods_at.get(&address)?.iter().filter_map(|key| self.pods.get_key_value(key));
        // Several have it until it is known that the others have ended. The one that is ready took it over, or else the last one.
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

/// A text that says something. Templates write empty ones where a value is not set, and `kubectl apply` takes them for none.
pub fn filled(text: Option<&str>) -> Option<&str> {
    text.filter(|text| !text.is_empty())
}

/// The namespace of a namespaced object; `default` where it says none, as the API server does.
pub(crate) fn namespace_of(meta: &ObjectMeta) -> Result<Namespace, FieldError> {
    Namespace::parse(filled(meta.namespace.as_deref()).unwrap_or("default"))
        .map_err(|e| FieldError::new("metadata.namespace", e))
}

/// The name of an object, which must not be missing.
pub(crate) fn name_of(meta: &ObjectMeta) -> Result<&str, FieldError> {
    match meta.name.as_deref() {
        Some(name) if !name.is_empty() => Ok(name),
        _ => Err(FieldError::new("metadata.name", "is missing")),
    }
}

/// A time of Kubernetes; the beginning of all where there is none.
pub(crate) fn millis(time: Option<Time>) -> Millis {
    Millis(time.and_then(|t| u64::try_from(t.0.as_millisecond()).ok()).unwrap_or(0))
}

/// A port number of Kubernetes, which is signed there.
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
