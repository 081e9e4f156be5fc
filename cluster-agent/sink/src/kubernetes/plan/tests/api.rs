//! An in-memory API server for planner tests: resource versions, UIDs, field ownership and Service addresses.

use super::super::*;
use crate::kubernetes::cache::by_service::ObservedObjects;
use crate::kubernetes::cache::object::service_of;
use crate::kubernetes::objects::adopted::release_patch;
use crate::kubernetes::objects::slices::KUBE_PROXY_SERVICE_LABEL;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_agent_k8s::object::LenientObject;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct InMemoryApiServer {
    pub(super) objects: BTreeMap<ObjectKey, Value>,
    /// The fields that the agent's applies own, by part.
    owned: BTreeMap<(ObjectKey, ObjectPart), Value>,
    pub(super) events: Vec<(String, String)>,
    /// An admission policy that mutates each written object.
    pub(super) policy: Option<fn(&ObjectKey, &mut Value)>,
    /// The cluster IPs that other Services use, so that the mock API server cannot assign them.
    pub(super) taken: BTreeSet<IpAddr>,
    version: u64,
    addresses: u8,
}

impl InMemoryApiServer {
    pub(super) fn observed(&self) -> ObservedObjects {
        let mut observed = ObservedObjects::default();
        for (key, object) in &self.objects {
            let meta: ObjectMeta = serde_json::from_value(object["metadata"].clone()).unwrap();
            if let Some(service) = service_of(key.kind, &meta) {
                observed.put(key.clone(), service, ObservedObject::of(key.kind, &meta, object));
            }
        }
        observed
    }

    pub(super) fn service_objects(&self, service: &str) -> ServiceObjects {
        self.observed().service_objects(&ServiceKey::parse(service).unwrap())
    }

    /// Returns a stored object as an API client would receive it.
    pub(super) fn object(&self, key: &ObjectKey) -> Option<LenientObject> {
        self.objects.get(key).map(|object| serde_json::from_value(object.clone()).unwrap())
    }

    /// Creates an object as another writer.
    pub(super) fn create_foreign(&mut self, key: &ObjectKey, mut object: Value) {
        object["metadata"]["namespace"] = json!(key.namespace.as_str());
        object["metadata"]["name"] = json!(key.name);
        object["metadata"]["managedFields"] = json!([{ "manager": "kubectl", "operation": "Update", "fieldsType": "FieldsV1", "fieldsV1": {} }]);
        self.store(key, object);
    }

    /// Changes an object as the field manager `by`.
    pub(super) fn change(&mut self, key: &ObjectKey, by: &str, change: impl FnOnce(&mut Value)) {
        let mut object = self.objects[key].clone();
        change(&mut object);
        object["metadata"]["generation"] = json!(object["metadata"]["generation"].as_i64().unwrap_or(0) + 1);
        let entry = json!({ "manager": by, "operation": "Update", "fieldsType": "FieldsV1", "fieldsV1": {} });
        object["metadata"]["managedFields"].as_array_mut().unwrap().push(entry);
        self.store(key, object);
    }

    /// Executes an effect. Fails with the addresses that were denied.
    pub(super) fn execute(&mut self, effect: SinkEffect) -> Result<(), Vec<IpAddr>> {
        match effect {
            SinkEffect::CheckUnmanaged(_) | SinkEffect::Compare(_) => {}
            SinkEffect::RecordEvent(note) => {
                self.events.push((note.regarding.to_string(), format!("{}: {}", note.reason, note.message)))
            }
            SinkEffect::Delete { key, uid, version, .. } => {
                let metadata = &self.objects[&key]["metadata"];
                assert_eq!((&metadata["uid"], &metadata["resourceVersion"]), (&json!(uid), &json!(version)));
                self.objects.remove(&key);
                self.owned.retain(|(owned, _), _| *owned != key);
            }
            SinkEffect::Release(key) => {
                let mut object = self.objects[&key].clone();
                merge_json(&mut object, release_patch(&self.object(&key).unwrap().metadata));
                for map in ["labels", "annotations"] {
                    object["metadata"][map].as_object_mut().unwrap().retain(|_, value| !value.is_null());
                }
                self.store(&key, object);
            }
            SinkEffect::Apply(apply) => return self.apply(apply),
        }
        Ok(())
    }

    fn apply(&mut self, apply: ApplyRequest) -> Result<(), Vec<IpAddr>> {
        let ApplyRequest { key, part, body, resource_version, .. } = apply;
        let before = self.objects.get(&key);
        let version = before.map(|b| b["metadata"]["resourceVersion"].as_str().unwrap().to_owned());
        assert_eq!(version, resource_version, "{key} is made once, and changed as it was seen");
        if let Some(before) = before.filter(|_| key.kind == SinkKind::Slice) {
            let label = |object: &Value| object["metadata"]["labels"][KUBE_PROXY_SERVICE_LABEL].clone();
            assert_eq!(label(before), label(&body), "kube-proxy would not notice");
        }
        let mut object = before.cloned().unwrap_or_else(|| json!({}));
        if let Some(previous) = self.owned.get(&(key.clone(), part)) {
            remove_owned_fields(&mut object, previous);
        }
        merge_json(&mut object, body.clone());
        let mut fields = fields(&body);
        let metadata = fields["f:metadata"].as_object_mut().unwrap();
        metadata.remove("f:name");
        metadata.remove("f:namespace");
        if metadata.is_empty() {
            fields.as_object_mut().unwrap().remove("f:metadata");
        }
        self.owned.insert((key.clone(), part), fields);
        if key.kind == SinkKind::Service {
            self.address(&mut object)?;
        }
        if let Some(policy) = self.policy {
            policy(&key, &mut object);
        }
        if part == ObjectPart::Main {
            let generation = object["metadata"]["generation"].as_i64().unwrap_or(0) + 1;
            object["metadata"]["generation"] = json!(generation);
        }
        let entry = |part: ObjectPart, name: Option<&str>| {
            let fields = self.owned.get(&(key.clone(), part))?;
            let mut entry = json!({ "manager": MANAGER_NAME, "operation": "Apply", "fieldsType": "FieldsV1", "fieldsV1": fields });
            if let Some(name) = name {
                entry["subresource"] = json!(name);
            }
            Some(entry)
        };
        let mut entries: Vec<Value> =
            [entry(ObjectPart::Main, None), entry(ObjectPart::Status, Some("status"))]
                .into_iter()
                .flatten()
                .collect();
        if part == ObjectPart::Status {
            // The `managedFields` entries of other field managers stay, with the fields that they still own.
            let all = object["metadata"]["managedFields"].as_array().into_iter().flatten();
            entries.extend(all.filter(|entry| entry["manager"] != MANAGER_NAME).cloned());
        }
        object["metadata"]["managedFields"] = json!(entries);
        self.store(&key, object);
        Ok(())
    }

    fn store(&mut self, key: &ObjectKey, mut object: Value) {
        self.version += 1;
        object["metadata"]["resourceVersion"] = json!(self.version.to_string());
        if object["metadata"]["uid"].is_null() {
            object["metadata"]["uid"] = json!(format!("uid-{}", self.version));
        }
        self.objects.insert(key.clone(), object);
    }

    fn address(&mut self, service: &mut Value) -> Result<(), Vec<IpAddr>> {
        let count = service["spec"]["ipFamilies"].as_array().unwrap().len();
        let requested: Vec<IpAddr> =
            serde_json::from_value(service["spec"]["clusterIPs"].clone()).unwrap_or_default();
        if service["metadata"]["uid"].is_null() && requested.iter().any(|a| self.taken.contains(a)) {
            return Err(requested);
        }
        let mut assigned: Vec<String> = requested.iter().take(count).map(ToString::to_string).collect();
        while assigned.len() < count {
            self.addresses += 1;
            let v4 = service["spec"]["ipFamilies"][assigned.len()] == json!("IPv4");
            let n = self.addresses;
            assigned.push(if v4 { format!("10.96.0.{n}") } else { format!("fd00::{n}") });
        }
        service["spec"]["clusterIP"] = json!(assigned[0]);
        service["spec"]["clusterIPs"] = json!(assigned);
        Ok(())
    }
}

fn fields(value: &Value) -> Value {
    match value {
        Value::Object(object) => {
            Value::Object(object.iter().map(|(k, v)| (format!("f:{k}"), fields(v))).collect())
        }
        _ => json!({}),
    }
}

fn merge_json(into: &mut Value, from: Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            from.into_iter().for_each(|(key, value)| merge_json(into.entry(key).or_insert(json!({})), value));
        }
        (into, from) => *into = from,
    }
}

fn remove_owned_fields(object: &mut Value, owned: &Value) {
    let (Value::Object(object), Value::Object(owned)) = (object, owned) else { return };
    for (key, below) in owned {
        let name = key.strip_prefix("f:").unwrap();
        if below.as_object().is_some_and(|b| !b.is_empty()) {
            object.get_mut(name).into_iter().for_each(|value| remove_owned_fields(value, below));
        } else {
            object.remove(name);
        }
    }
}
