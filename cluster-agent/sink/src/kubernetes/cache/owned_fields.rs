//! The fields of managed objects that the agent owns exclusively. Pure.
//!
//! A server-side apply leaves fields alone that it does not name. If another writer changed a derived Service's port, the
//! apply would yield two ports with one name, which the API server rejects. So these fields are compared in full. Before
//! overwriting them, the agent claims them in its `managedFields` entry; the apply then removes what it does not name.

use super::object::{ObjectPart, SinkKind, part_of};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{FieldsV1, ManagedFieldsEntry};
use sealane_agent_k8s::ownership::is_applied;
use serde_json::{Map, Value, json};

/// The Service fields that determine routing. The others follow from these, or have no effect here.
const SERVICE_ROUTING_FIELDS: [&str; 12] = [
    "type",
    "ports",
    "selector",
    "externalName",
    "externalIPs",
    "ipFamilies",
    "ipFamilyPolicy",
    "sessionAffinity",
    "sessionAffinityConfig",
    "internalTrafficPolicy",
    "trafficDistribution",
    "publishNotReadyAddresses",
];

/// The exclusively owned fields under one parent field.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExclusiveFields {
    /// The object's top-level field that contains the exclusively owned fields: `spec` or `status`.
    pub(crate) parent: &'static str,
    /// The names of the fields under `parent` that only the agent may own.
    pub(crate) fields: &'static [&'static str],
}

/// The exclusively owned fields of one part of an object.
pub(crate) fn exclusive_fields(kind: SinkKind, part: ObjectPart) -> Option<ExclusiveFields> {
    match (kind, part) {
        (SinkKind::Service, ObjectPart::Main) => {
            Some(ExclusiveFields { parent: "spec", fields: &SERVICE_ROUTING_FIELDS })
        }
        (SinkKind::Import, ObjectPart::Status) => {
            Some(ExclusiveFields { parent: "status", fields: &["clusters"] })
        }
        _ => None,
    }
}

/// For a list field: the keys that identify its items, and the item fields that the agent sets.
fn list_item_schema(field: &str) -> Option<(&'static [&'static str], &'static [&'static str])> {
    match field {
        "ports" => Some((&["port", "protocol"], &["name", "port", "protocol", "appProtocol"])),
        "clusters" => Some((&["cluster"], &["cluster"])),
        _ => None,
    }
}

fn pick(item: &Value, names: &[&str]) -> Value {
    let picked = names.iter().filter_map(|name| Some(((*name).to_owned(), item.get(name)?.clone())));
    Value::Object(picked.collect())
}

impl ExclusiveFields {
    /// The exclusive fields that an object has, regardless of their field manager.
    pub(crate) fn present_in<'a>(
        &self,
        object: &'a Value,
    ) -> impl Iterator<Item = (&'static str, &'a Value)> {
        let parent = object.get(self.parent);
        self.fields.iter().filter_map(move |field| Some((*field, parent?.get(field)?)))
    }

    /// Replaces the exclusive fields in `owned` with the object's actual values.
    pub(crate) fn copy_into(&self, object: &Value, owned: &mut Value) {
        for field in self.fields {
            if let Some(Value::Object(parent)) = owned.get_mut(self.parent) {
                parent.remove(*field);
            }
        }
        for (field, value) in self.present_in(object) {
            owned[self.parent][field] = match (list_item_schema(field), value) {
                (Some((_, owned_names)), Value::Array(all)) => {
                    all.iter().map(|item| pick(item, owned_names)).collect()
                }
                _ => value.clone(),
            };
        }
    }

    /// Whether a server-side apply could leave some of the exclusive fields unchanged, because other field managers own them
    /// too or the agent does not.
    pub(crate) fn is_shared(&self, object: &Value, entries: &[ManagedFieldsEntry], part: ObjectPart) -> bool {
        let is_agent_entry = |entry: &&ManagedFieldsEntry| is_applied(entry) && part_of(entry) == part;
        let other_entries = entries.iter().filter(|entry| !is_agent_entry(entry));
        if other_entries
            .filter_map(|entry| self.parent_field_set(entry))
            .any(|f| self.fields.iter().any(|n| f.contains_key(&fields_v1_key(n))))
        {
            return true;
        }
        let Some(entry) = entries.iter().find(is_agent_entry) else { return false };
        let own = self.parent_field_set(entry);
        self.present_in(object).any(|(field, value)| {
            match own.and_then(|own| own.get(&fields_v1_key(field))) {
                None => true,
                Some(Value::Object(owned)) if !owned.is_empty() => {
                    let lacks = |(key, fields): (&String, &Value)| {
                        let mut fields = fields.as_object().into_iter().flat_map(Map::keys);
                        fields.any(|field| owned.get(key).is_none_or(|item| item[field].is_null()))
                    };
                    item_fields(field, value).iter().any(lacks)
                }
                Some(_) => false,
            }
        })
    }

    fn parent_field_set<'a>(&self, entry: &'a ManagedFieldsEntry) -> Option<&'a Map<String, Value>> {
        entry.fields_v1.as_ref()?.0.get(fields_v1_key(self.parent))?.as_object()
    }

    /// The `managedFields` that make the agent the sole owner of the exclusive fields; `None` if the agent never applied
    /// `part`.
    pub(crate) fn claim(
        &self,
        object: &Value,
        entries: &[ManagedFieldsEntry],
        part: ObjectPart,
    ) -> Option<Vec<ManagedFieldsEntry>> {
        let at = entries.iter().position(|entry| is_applied(entry) && part_of(entry) == part)?;
        let mut claimed = entries.to_vec();
        for (number, entry) in claimed.iter_mut().enumerate() {
            let Some(FieldsV1(fields)) = &mut entry.fields_v1 else { continue };
            if number == at {
                self.present_in(object).for_each(|(field, value)| {
                    add_to_field_set(&mut fields[fields_v1_key(self.parent)], field, value)
                });
            } else {
                self.disown(fields);
            }
        }
        // Drop `managedFields` entries that own no field.
        claimed.retain(|entry| {
            entry.fields_v1.as_ref().is_none_or(|f| f.0.as_object().is_some_and(|f| !f.is_empty()))
        });
        Some(claimed)
    }

    fn disown(&self, fields: &mut Value) {
        let parent = fields_v1_key(self.parent);
        let Some(Value::Object(below)) = fields.get_mut(&parent) else { return };
        let before = below.len();
        below.retain(|name, _| !self.fields.iter().any(|field| fields_v1_key(field) == *name));
        // Remove a parent field that has no children left: in `managedFields`, an empty set means owning the whole field.
        let emptied = below.len() < before && below.keys().all(|name| name == ".");
        if let Some(fields) = fields.as_object_mut().filter(|_| emptied) {
            fields.remove(&parent);
        }
    }
}

/// A field's key in `fieldsV1`.
fn fields_v1_key(field: &str) -> String {
    format!("f:{field}")
}

/// The `fieldsV1` set of a list's items and their agent-set fields; empty for other fields.
fn item_fields(field: &str, value: &Value) -> Map<String, Value> {
    let (Some((keys, owned_names)), Value::Array(all)) = (list_item_schema(field), value) else {
        return Map::new();
    };
    let fields = |item: &Value| {
        let there = owned_names.iter().filter(|name| !item[**name].is_null()).map(|name| fields_v1_key(name));
        let fields: Map<String, Value> =
            there.chain([".".to_owned()]).map(|name| (name, json!({}))).collect();
        (format!("k:{}", pick(item, keys)), Value::Object(fields))
    };
    all.iter().map(fields).collect()
}

/// Adds a field and all its current items to a `fieldsV1` set.
fn add_to_field_set(owned: &mut Value, field: &str, value: &Value) {
    let (name, items) = (fields_v1_key(field), item_fields(field, value));
    match owned.get_mut(&name) {
        // In `managedFields`, a list that is owned as a whole has no per-item entries.
        Some(Value::Object(known)) if known.is_empty() => {}
        Some(known) => {
            for (key, fields) in items {
                for name in fields.as_object().into_iter().flat_map(Map::keys) {
                    known[&key][name] = json!({});
                }
            }
        }
        None => owned[&name] = Value::Object(items),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::labels::MANAGER_NAME;

    fn entry(manager: &str, operation: &str, fields: Value) -> ManagedFieldsEntry {
        ManagedFieldsEntry {
            manager: Some(manager.to_owned()),
            operation: Some(operation.to_owned()),
            fields_v1: Some(FieldsV1(fields)),
            ..ManagedFieldsEntry::default()
        }
    }

    fn port(number: u16) -> Value {
        json!({ "name": "http", "port": number, "protocol": "TCP", "targetPort": number })
    }

    fn key(number: u16) -> String {
        format!(r#"k:{{"port":{number},"protocol":"TCP"}}"#)
    }

    fn service() -> ExclusiveFields {
        exclusive_fields(SinkKind::Service, ObjectPart::Main).unwrap()
    }

    #[test]
    fn changed_port_is_claimed_and_nothing_else() {
        let item = json!({ ".": {}, "f:name": {}, "f:port": {}, "f:protocol": {} });
        let is_agent_entry = entry(MANAGER_NAME, "Apply", json!({ "f:spec": { "f:type": {} } }));
        let labels = json!({ "f:labels": { "f:mine": {} } });
        let other_entries = entry(
            "kubectl",
            "Update",
            json!({ "f:metadata": labels, "f:spec": { "f:ports": { key(81): item } } }),
        );
        let object = json!({ "spec": { "type": "ClusterIP", "ports": [port(81)] } });
        let entries = [other_entries, is_agent_entry];
        assert!(service().is_shared(&object, &entries, ObjectPart::Main));
        let claimed = service().claim(&object, &entries, ObjectPart::Main).unwrap();
        let expected = [
            entry("kubectl", "Update", json!({ "f:metadata": labels })),
            entry(MANAGER_NAME, "Apply", json!({ "f:spec": { "f:type": {}, "f:ports": { key(81): item } } })),
        ];
        assert_eq!(claimed, expected);
        assert!(!service().is_shared(&object, &claimed, ObjectPart::Main));
    }

    #[test]
    fn emptied_entry_is_removed_and_unowned_fields_are_claimed() {
        let item = json!({ ".": {}, "f:name": {}, "f:port": {}, "f:protocol": {} });
        let is_agent_entry =
            entry(MANAGER_NAME, "Apply", json!({ "f:spec": { "f:ports": { key(80): item } } }));
        let other_entries = entry("kubectl", "Update", json!({ "f:spec": { "f:externalIPs": {} } }));
        // A webhook added the selector, so no `managedFields` entry owns it.
        let object = json!({ "spec": { "ports": [port(80), port(90)], "selector": { "app": "x" }, "externalIPs": ["192.0.2.1"] } });
        let claimed = service().claim(&object, &[is_agent_entry, other_entries], ObjectPart::Main).unwrap();
        let ports = json!({ key(80): item, key(90): item });
        let fields = json!({ "f:spec": { "f:ports": ports, "f:selector": {}, "f:externalIPs": {} } });
        assert_eq!(claimed, [entry(MANAGER_NAME, "Apply", fields)]);
    }

    #[test]
    fn sole_ownership_and_port_defaults_need_no_claim() {
        let item = json!({ ".": {}, "f:name": {}, "f:port": {}, "f:protocol": {} });
        let fields = json!({ "f:spec": { "f:type": {}, "f:ports": { key(80): item } } });
        let is_agent_entry = entry(MANAGER_NAME, "Apply", fields);
        let object =
            json!({ "spec": { "type": "ClusterIP", "ports": [port(80)], "clusterIP": "10.96.0.1" } });
        assert!(!service().is_shared(&object, &[is_agent_entry], ObjectPart::Main));
        let mut owned = json!({ "spec": { "externalName": "gone" } });
        service().copy_into(&object, &mut owned);
        let owned_names = json!({ "name": "http", "port": 80, "protocol": "TCP" });
        assert_eq!(owned, json!({ "spec": { "type": "ClusterIP", "ports": [owned_names] } }));
        assert_eq!(service().claim(&object, &[], ObjectPart::Main), None);
    }
}
