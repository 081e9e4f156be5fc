//! Kubernetes objects, reduced to what the sink compares and caches.
//!
//! Only owned fields are compared: those that `managedFields` assigns to the agent's server-side applies, and the
//! [exclusively owned ones](super::owned_fields). So a field that another writer adds elsewhere is no difference, but
//! one that it takes over is. Only a digest of these fields is cached.

use super::owned_fields::exclusive_fields;
use crate::kubernetes::objects::derived;
use crate::kubernetes::objects::remote_networks::{self, ENDPOINT_ANNOTATION, GATEWAY_PORTS_ANNOTATION};
use crate::kubernetes::objects::slices::KUBE_PROXY_SERVICE_LABEL;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, ObjectMeta};
use sealane_agent_k8s::ownership;
use sealane_agent_model::desired::Condition;
use sealane_core::identity::FederationId;
use sealane_core::kind::Kind;
use sealane_core::labels::{MANAGED_BY, MANAGER_NAME, SLICE_MANAGER, SLICE_SERVICE};
use sealane_core::name::{EndpointId, Namespace, ServiceKey, ServiceName};
use sealane_core::time::Revision;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

/// The annotation that holds the revision at which an object was last changed.
pub const REVISION_ANNOTATION: &str = "sealane.dev/revision";

/// The annotation with the federation to which the revision belongs. Revisions of different federations are not comparable.
/// An object from an older agent lacks it, and counts as this federation's.
pub const FEDERATION_ANNOTATION: &str = "sealane.dev/federation";

/// The name for a status writer that the API server did not record.
pub(crate) const UNNAMED_MANAGER: &str = "somebody unnamed";

/// The API server's manager name for fields written before the first apply.
const BEFORE_FIRST_APPLY_MANAGER: &str = "before-first-apply";

/// The kinds that the sink writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SinkKind {
    /// A ServiceImport object.
    Import,
    /// A Service object.
    Service,
    /// An EndpointSlice object.
    Slice,
    /// ServiceExport. The agent owns only its status.
    Export,
}

impl SinkKind {
    /// The row in the table of kinds.
    #[must_use]
    pub const fn kind(self) -> Kind {
        match self {
            Self::Import => Kind::ServiceImport,
            Self::Service => Kind::Service,
            Self::Slice => Kind::EndpointSlice,
            Self::Export => Kind::ServiceExport,
        }
    }

    /// The kind's name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.kind().name()
    }
}

/// An object's kind, namespace and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectKey {
    /// The object's kind.
    pub kind: SinkKind,
    /// The object's namespace.
    pub namespace: Namespace,
    /// The object's name.
    pub name: String,
}

impl ObjectKey {
    /// The key of the object of this kind that is named after the service.
    #[must_use]
    pub fn of_service(kind: SinkKind, service: &ServiceKey) -> Self {
        ObjectKey { kind, namespace: service.namespace.clone(), name: service.name.to_string() }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}/{}", self.kind.as_str(), self.namespace, self.name)
    }
}

/// A digest of the fields that the agent owns, or should own, in one part of an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct OwnedFieldsDigest([u8; 32]);

impl fmt::Debug for OwnedFieldsDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({:02x}{:02x}..)", self.0[0], self.0[1])
    }
}

impl fmt::LowerHex for OwnedFieldsDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The part of an object that one request writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectPart {
    /// The whole object except its status.
    Main,
    /// The object's status subresource.
    Status,
}

/// The owner of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ObjectOwnership {
    /// The agent applied the object, and it has the agent's label.
    Managed,
    /// The agent applied the object, but its label was removed. It is still reconciled, but never deleted.
    Unlabelled,
    /// A user wrote over the Service of a ForeignService. The agent releases it, and never applies or deletes it.
    Adopted,
    /// The agent did not apply the object. Holds the field managers that wrote it.
    Unmanaged(Vec<String>),
}

/// The observed state of an object in the API server.
#[derive(Debug, Clone, PartialEq)]
pub struct ObservedObject {
    /// The object's UID.
    pub uid: String,
    /// The object's resource version, for conditional updates.
    pub resource_version: String,
    /// The generation of the object's spec.
    pub generation: Option<i64>,
    /// The object's owner.
    pub owner: ObjectOwnership,
    /// The revision of the agent's view of the federation at which the agent last changed the object.
    pub revision: Revision,
    /// The federation that `revision` belongs to, if the object records it.
    pub federation: Option<FederationId>,
    /// The object's addresses: a ServiceImport's clusterset addresses, a Service's addresses, or a slice's endpoint
    /// addresses.
    pub addresses: Vec<IpAddr>,
    /// The gateway ports that a slice records, by import port.
    pub gateway_ports: BTreeMap<u16, u16>,
    /// The single endpoint of a headless import that the slice or Service routes to.
    pub endpoint: Option<EndpointId>,
    /// The object's status conditions.
    pub conditions: Vec<Condition>,
    /// The field managers of the object's status, other than the agent.
    pub status_writers: Vec<String>,
    /// The field managers of the object apart from its status, other than the agent.
    pub writers: Vec<String>,
    /// The digest of the fields that the agent owns outside the status.
    pub main: OwnedFieldsDigest,
    /// The digest of the agent's fields in the status.
    pub status: OwnedFieldsDigest,
    /// Per part (main, status), the digest of the apply request that produced this state. It differs from the observed
    /// digest if the API server normalized the object.
    pub applied: [Option<OwnedFieldsDigest>; 2],
    /// Per part (main, status), whether other field managers share a field that the agent must own exclusively.
    pub shared: [bool; 2],
}

impl ObservedObject {
    /// Reduces a Kubernetes object to the fields that the sink compares and caches, given its metadata and its full JSON.
    #[must_use]
    pub fn of(kind: SinkKind, meta: &ObjectMeta, object: &Value) -> Self {
        let entries = meta.managed_fields.as_deref().unwrap_or_default();
        let texts = |path: &str| object.pointer(path).and_then(Value::as_array).cloned().unwrap_or_default();
        let addresses = match kind {
            SinkKind::Import => texts("/spec/ips"),
            SinkKind::Service => texts("/spec/clusterIPs"),
            SinkKind::Slice => endpoints(object),
            SinkKind::Export => Vec::new(),
        };
        let conditions = texts("/status/conditions").into_iter();
        let mut conditions: Vec<_> = conditions.filter_map(|c| serde_json::from_value(c).ok()).collect();
        conditions.shrink_to_fit();
        let main = project_all(kind, object, entries, ObjectPart::Main);
        let shared =
            |part| exclusive_fields(kind, part).is_some_and(|whole| whole.is_shared(object, entries, part));
        // Read annotations only from the agent's own fields, so that copied or edited ones are ignored.
        let annotation = |name| main["metadata"]["annotations"][name].as_str();
        let revision = annotation(REVISION_ANNOTATION).and_then(|r| r.parse().ok());
        let federation = annotation(FEDERATION_ANNOTATION).and_then(|id| id.parse().ok());
        let endpoint = annotation(ENDPOINT_ANNOTATION).map(EndpointId::parse);
        let gateway_ports = match (kind, &endpoint) {
            // Ignore the slice's gateway ports if the annotation that names its single remote endpoint is invalid, so that
            // no calls are misrouted.
            (SinkKind::Slice, None | Some(Ok(_))) => {
                annotation(GATEWAY_PORTS_ANNOTATION).map(remote_networks::parse_ports_annotation)
            }
            _ => None,
        };
        ObservedObject {
            uid: meta.uid.clone().unwrap_or_default(),
            resource_version: meta.resource_version.clone().unwrap_or_default(),
            generation: meta.generation,
            owner: owner(kind, meta, entries),
            revision: revision.unwrap_or_default(),
            federation,
            addresses: addresses.iter().filter_map(|a| a.as_str()?.parse().ok()).collect(),
            gateway_ports: gateway_ports.unwrap_or_default(),
            endpoint: endpoint.and_then(Result::ok),
            conditions,
            status_writers: status_writers(entries, !texts("/status/conditions").is_empty()),
            writers: writers(entries).filter(|writer| writer != MANAGER_NAME).collect(),
            main: OwnedFieldsDigest::of(kind, ObjectPart::Main, &main),
            status: OwnedFieldsDigest::of(
                kind,
                ObjectPart::Status,
                &project_all(kind, object, entries, ObjectPart::Status),
            ),
            applied: [None, None],
            shared: [shared(ObjectPart::Main), shared(ObjectPart::Status)],
        }
    }

    /// The field managers of a part (main or status), other than the agent.
    #[must_use]
    pub fn other_writers(&self, part: ObjectPart) -> &[String] {
        match part {
            ObjectPart::Main => &self.writers,
            ObjectPart::Status => &self.status_writers,
        }
    }

    /// The controllers other than the agent that write the object's status. Manual edits with kubectl do not count.
    pub fn controllers(&self) -> impl Iterator<Item = &str> {
        self.status_writers.iter().map(String::as_str).filter(|writer| !writer.starts_with("kubectl"))
    }

    /// Whether the object was written from a newer view of this federation than `revision`. The preflight check ensures that
    /// the cluster belongs to this federation, so another federation's revision always counts as older.
    #[must_use]
    pub fn is_ahead_of(&self, federation: FederationId, revision: Revision) -> bool {
        self.federation.is_none_or(|theirs| theirs == federation) && self.revision > revision
    }

    /// Whether the object's main part or status is up to date: its observed digest, or that of the last apply request,
    /// equals `wanted`.
    #[must_use]
    pub fn matches(&self, part: ObjectPart, wanted: OwnedFieldsDigest) -> bool {
        let (seen, applied) = match part {
            ObjectPart::Main => (self.main, self.applied[0]),
            ObjectPart::Status => (self.status, self.applied[1]),
        };
        seen == wanted || applied == Some(wanted)
    }

    /// Copies the digests of the last apply requests from the object's previously cached state, for the parts (main, status)
    /// that are unchanged.
    pub fn inherit_applied(&mut self, before: &ObservedObject) {
        if self.uid == before.uid {
            let same = [self.main == before.main, self.status == before.status];
            for (at, same) in same.into_iter().enumerate() {
                if same && self.applied[at].is_none() {
                    self.applied[at] = before.applied[at];
                }
            }
        }
    }

    /// Records that this object state resulted from a server-side apply whose body had the digest `requested`.
    pub fn record_applied(&mut self, part: ObjectPart, requested: OwnedFieldsDigest) {
        self.applied[part as usize] = Some(requested);
    }

    /// Whether this is a newer resource version of the same object than `other`.
    #[must_use]
    pub fn newer_than(&self, other: &ObservedObject) -> bool {
        let number = |seen: &ObservedObject| seen.resource_version.parse::<u64>().ok();
        self.uid == other.uid
            && matches!((number(self), number(other)), (Some(mine), Some(theirs)) if mine > theirs)
    }
}

/// The addresses of a slice's endpoints.
fn endpoints(slice: &Value) -> Vec<Value> {
    let endpoints = slice["endpoints"].as_array().into_iter().flatten();
    endpoints.filter_map(|endpoint| endpoint["addresses"].as_array()).flatten().cloned().collect()
}

/// The service to which a managed object belongs: by its name, its owner reference, or its label, which any editor may
/// remove or change.
#[must_use]
pub fn service_of(kind: SinkKind, meta: &ObjectMeta) -> Option<ServiceKey> {
    let namespace = Namespace::parse(meta.namespace.as_deref()?).ok()?;
    let service =
        |name: &str| Some(ServiceKey { namespace: namespace.clone(), name: ServiceName::parse(name).ok()? });
    if matches!(kind, SinkKind::Import | SinkKind::Export) {
        return service(meta.name.as_deref()?);
    }
    let owner = |kind: SinkKind| {
        let owners = meta.owner_references.as_deref().unwrap_or_default();
        owners.iter().find(|owner| owner.kind == kind.as_str()).map(|owner| owner.name.as_str())
    };
    let label = meta.labels.as_ref().and_then(|labels| labels.get(SLICE_SERVICE)).and_then(|l| service(l));
    if let Some(import) = owner(SinkKind::Import) {
        return service(import);
    }
    // Find the service among the prefixes of the slice's name: the slice's name starts with the service's name, and the
    // owning derived Service's name is a hash of it.
    let name = meta.name.as_deref().unwrap_or_default();
    let mut prefixes = name.match_indices('-').filter_map(|(at, _)| service(&name[..at]));
    let Some(derived) = owner(SinkKind::Service) else {
        return label.or_else(|| prefixes.find(|service| serves_endpoint(meta, service)));
    };
    let mut candidates = label.iter().cloned().chain(prefixes);
    candidates.find(|service| derived::name(service) == derived).or(label)
}

/// Whether a slice routes to a single endpoint of this service. Such a slice lacks the label by which DNS servers would find
/// it.
fn serves_endpoint(meta: &ObjectMeta, service: &ServiceKey) -> bool {
    let annotation = meta.annotations.as_ref().and_then(|all| all.get(ENDPOINT_ANNOTATION));
    let endpoint = annotation.and_then(|id| EndpointId::parse(id).ok());
    let derived = meta.labels.as_ref().and_then(|labels| labels.get(KUBE_PROXY_SERVICE_LABEL));
    endpoint.is_some_and(|id| derived == Some(&derived::name_of_endpoint(service, &id)))
}

pub(crate) fn part_of(entry: &ManagedFieldsEntry) -> ObjectPart {
    if ownership::is_status_entry(entry) { ObjectPart::Status } else { ObjectPart::Main }
}

/// The field managers that wrote the object's main part: everything except its status.
fn writers(entries: &[ManagedFieldsEntry]) -> impl Iterator<Item = String> {
    let main = entries.iter().filter(|e| part_of(e) == ObjectPart::Main).filter_map(|e| e.manager.clone());
    main.collect::<BTreeSet<String>>().into_iter()
}

fn owner(kind: SinkKind, meta: &ObjectMeta, entries: &[ManagedFieldsEntry]) -> ObjectOwnership {
    let label = if kind == SinkKind::Slice { SLICE_MANAGER } else { MANAGED_BY };
    if ownership::is_managed(meta, label) {
        ObjectOwnership::Managed
    } else if kind == SinkKind::Service && ownership::is_adopted(meta) {
        ObjectOwnership::Adopted
    } else if ownership::is_applied_by_agent(meta) {
        ObjectOwnership::Unlabelled
    } else {
        let writers: BTreeSet<String> = entries.iter().filter_map(|e| e.manager.clone()).collect();
        ObjectOwnership::Unmanaged(writers.into_iter().collect())
    }
}

/// The other field managers of the status. The API server records no managers for an object without any owned field, which
/// is common for a ServiceExport. Then existing conditions imply an unnamed writer.
fn status_writers(entries: &[ManagedFieldsEntry], conditions: bool) -> Vec<String> {
    let owns_status =
        |e: &ManagedFieldsEntry| e.fields_v1.as_ref().is_some_and(|f| f.0.get("f:status").is_some());
    let mut writers: Vec<&ManagedFieldsEntry> = entries.iter().collect();
    writers.retain(|e| part_of(e) == ObjectPart::Status || owns_status(e));
    if writers.is_empty() && conditions {
        return vec![UNNAMED_MANAGER.to_owned()];
    }
    let others = writers.iter().filter_map(|e| e.manager.as_deref()).filter(|m| *m != MANAGER_NAME);
    let named = others.map(|manager| {
        if manager == BEFORE_FIRST_APPLY_MANAGER { UNNAMED_MANAGER } else { manager }.to_owned()
    });
    named.collect::<BTreeSet<String>>().into_iter().collect()
}

/// The fields of an object that the agent's `managedFields` entries own, plus those that the agent must own exclusively.
fn project_all(kind: SinkKind, object: &Value, entries: &[ManagedFieldsEntry], part: ObjectPart) -> Value {
    let mut owned = Value::Object(Map::new());
    for entry in entries.iter().filter(|e| ownership::is_applied(e) && part_of(e) == part) {
        if let Some(Value::Object(fields)) = entry.fields_v1.as_ref().map(|f| &f.0) {
            merge(&mut owned, project(object, fields));
        }
    }
    if let Some(whole) = exclusive_fields(kind, part) {
        whole.copy_into(object, &mut owned);
    }
    owned
}

/// Merges two JSON subsets of one object's fields. They overlap only in parent fields.
fn merge(into: &mut Value, from: Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            for (key, value) in from {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (Value::Array(into), Value::Array(from)) => into.extend(from),
        (into, from) => *into = from,
    }
}

/// Projects a value onto a `fieldsV1` set: `f:name` selects a field, `k:{..}` a list item by its keys, and `v:value` an item
/// by value. An empty set selects everything.
fn project(value: &Value, fields: &Map<String, Value>) -> Value {
    if fields.is_empty() {
        return value.clone();
    }
    let below = |field: &Value| field.as_object().cloned().unwrap_or_default();
    match value {
        Value::Object(object) => {
            let named = fields.iter().filter_map(|(key, field)| {
                let name = key.strip_prefix("f:")?;
                Some((name.to_owned(), project(object.get(name)?, &below(field))))
            });
            Value::Object(named.collect())
        }
        Value::Array(items) => {
            let found = fields.iter().filter_map(|(key, field)| {
                let item = items.iter().find(|item| key_matches_item(key, item))?;
                Some(project(item, &below(field)))
            });
            Value::Array(found.collect())
        }
        other => other.clone(),
    }
}

fn key_matches_item(key: &str, item: &Value) -> bool {
    if let Some(keys) = key.strip_prefix("k:") {
        let keys: Map<String, Value> = serde_json::from_str(keys).unwrap_or_default();
        return !keys.is_empty() && keys.iter().all(|(k, v)| item.get(k) == Some(v));
    }
    let value = key.strip_prefix("v:").and_then(|v| serde_json::from_str::<Value>(v).ok());
    value.as_ref() == Some(item)
}

impl OwnedFieldsDigest {
    /// The digest of owned fields, or of a whole object that is to be applied.
    ///
    /// It ignores the object's identity, the revision, a Service's addresses (which the API server assigns and never
    /// changes), the order of lists of objects, and empty fields.
    #[must_use]
    pub fn of(kind: SinkKind, part: ObjectPart, owned: &Value) -> Self {
        let mut owned = owned.clone();
        if let Value::Object(object) = &mut owned {
            match part {
                ObjectPart::Main => object.remove("status"),
                ObjectPart::Status => object.remove("metadata"),
            };
            object.remove("apiVersion");
            object.remove("kind");
        }
        strip(&mut owned, "/metadata", &["name", "namespace", "resourceVersion", "uid"]);
        strip(&mut owned, "/metadata/annotations", &[REVISION_ANNOTATION]);
        if kind == SinkKind::Service {
            strip(&mut owned, "/spec", &["clusterIP", "clusterIPs"]);
        }
        let normal = normalize(owned).unwrap_or(Value::Null);
        OwnedFieldsDigest(sealane_trust::sha256(normal.to_string().as_bytes()))
    }
}

fn strip(object: &mut Value, parent: &str, names: &[&str]) {
    if let Some(Value::Object(parent)) = object.pointer_mut(parent) {
        for name in names {
            parent.remove(*name);
        }
    }
}

/// Removes empty values and sorts lists of objects.
fn normalize(value: Value) -> Option<Value> {
    match value {
        Value::Null => None,
        Value::Object(object) => {
            let normalized: Map<String, Value> =
                object.into_iter().filter_map(|(k, v)| Some((k, normalize(v)?))).collect();
            (!normalized.is_empty()).then_some(Value::Object(normalized))
        }
        Value::Array(items) => {
            let mut normalized: Vec<Value> = items.into_iter().filter_map(normalize).collect();
            if normalized.iter().all(Value::is_object) {
                normalized.sort_by_cached_key(Value::to_string);
            }
            (!normalized.is_empty()).then_some(Value::Array(normalized))
        }
        other => Some(other),
    }
}

#[cfg(test)]
mod tests;
