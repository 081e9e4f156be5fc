//! Detects which fields the API server's schemas declare. An older server or third-party CRD has fewer and rejects an apply
//! with an unknown field, so those fields are omitted.

use serde_json::Value;
use std::collections::BTreeSet;

/// The ServiceImport spec fields that some versions of the CRD lack.
const OPTIONAL_SPEC_FIELDS: [&str; 5] = [
    "ipFamilies",
    "internalTrafficPolicy",
    "trafficDistribution",
    "sessionAffinity",
    "sessionAffinityConfig",
];
const OPTIONAL_STATUS_FIELDS: [&str; 2] = ["conditions", "endpointSliceObjects"];

/// The fields that the API server's schemas lack.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UnsupportedFields {
    pub(super) spec: BTreeSet<&'static str>,
    pub(super) status: BTreeSet<&'static str>,
    /// Whether an import may have only one address, as in the first version of the CRD.
    pub(super) one_address: bool,
    /// Whether EndpointSlices lack node hints, which came with Kubernetes 1.33.
    pub(super) node_hints: bool,
}

impl UnsupportedFields {
    /// Finds the ServiceImport fields that the installed CRD lacks, from the API group's OpenAPI v3 document; `None` if it
    /// does not describe ServiceImports.
    #[must_use]
    pub fn of(document: &Value) -> Option<Self> {
        let schemas = document.pointer("/components/schemas")?.as_object()?;
        let import = schemas.values().find(|schema| {
            let kinds = schema["x-kubernetes-group-version-kind"].as_array();
            kinds.is_some_and(|kinds| kinds.iter().any(|k| k["kind"] == "ServiceImport"))
        })?;
        let lacks = |part: &str, fields: &[&'static str]| {
            let part = &import["properties"][part];
            // A `spec` or `status` without its own schema accepts every field.
            let Some(declared) = part["properties"].as_object() else { return BTreeSet::new() };
            let open = part["x-kubernetes-preserve-unknown-fields"] == true;
            fields.iter().copied().filter(|f| !open && !declared.contains_key(*f)).collect()
        };
        let (spec, status) = (lacks("spec", &OPTIONAL_SPEC_FIELDS), lacks("status", &OPTIONAL_STATUS_FIELDS));
        let one_address = import.pointer("/properties/spec/properties/ips/maxItems") == Some(&Value::from(1));
        Some(UnsupportedFields { spec, status, one_address, node_hints: false })
    }

    /// Adds the unsupported EndpointSlice fields, based on the OpenAPI v3 document of `discovery.k8s.io/v1`.
    #[must_use]
    pub fn with_slice_schema(self, document: &Value) -> Self {
        let schemas = document.pointer("/components/schemas").and_then(Value::as_object);
        let mut hints = schemas.into_iter().flatten().filter(|(name, _)| name.ends_with(".EndpointHints"));
        UnsupportedFields {
            node_hints: hints.all(|(_, schema)| schema["properties"]["forNodes"].is_null()),
            ..self
        }
    }

    /// Whether the ServiceImport CRD has no `status.conditions`.
    pub(super) fn lacks_conditions(&self) -> bool {
        self.status.contains("conditions")
    }

    /// Removes the unsupported fields from a ServiceImport.
    pub fn prune(&self, object: &mut Value) {
        for (part, missing) in [("spec", &self.spec), ("status", &self.status)] {
            if let Some(Value::Object(part)) = object.get_mut(part) {
                part.retain(|field, _| !missing.contains(field.as_str()));
            }
        }
        if let Some(Value::Array(addresses)) = object.pointer_mut("/spec/ips").filter(|_| self.one_address) {
            addresses.truncate(1);
        }
    }

    /// The paths of an import's missing fields, for messages.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let spec = self.spec.iter().map(|field| format!("spec.{field}"));
        spec.chain(self.status.iter().map(|field| format!("status.{field}"))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn document(status: Value) -> Value {
        let spec = json!({ "properties": { "type": {}, "ports": {}, "ips": {}, "sessionAffinity": {},
            "sessionAffinityConfig": {} } });
        json!({ "components": { "schemas": {
            "x.ServiceExport": { "x-kubernetes-group-version-kind": [{ "kind": "ServiceExport" }] },
            "x.ServiceImport": {
                "properties": { "spec": spec, "status": status },
                "x-kubernetes-group-version-kind": [{ "kind": "ServiceImport" }],
            },
        } } })
    }

    #[test]
    fn what_an_older_crd_does_not_declare_is_left_out() {
        let missing = UnsupportedFields::of(&document(json!({ "properties": { "clusters": {} } }))).unwrap();
        assert_eq!(
            missing.names(),
            [
                "spec.internalTrafficPolicy",
                "spec.ipFamilies",
                "spec.trafficDistribution",
                "status.conditions",
                "status.endpointSliceObjects",
            ]
        );
        let mut object = json!({
            "metadata": { "name": "web" },
            "spec": { "type": "Headless", "ipFamilies": ["IPv4"] },
            "status": { "clusters": [], "conditions": [], "endpointSliceObjects": "Present" },
        });
        missing.prune(&mut object);
        let left = json!({ "metadata": { "name": "web" }, "spec": { "type": "Headless" }, "status": { "clusters": [] } });
        assert_eq!(object, left);
    }

    #[test]
    fn an_import_of_the_first_crd_has_one_address() {
        let mut first = document(json!({ "properties": { "clusters": {} } }));
        let ips =
            first.pointer_mut("/components/schemas/x.ServiceImport/properties/spec/properties/ips").unwrap();
        *ips = json!({ "type": "array", "maxItems": 1 });
        let mut object = json!({ "spec": { "ips": ["10.0.0.1", "fd00::1"] } });
        UnsupportedFields::of(&first).unwrap().prune(&mut object);
        assert_eq!(object, json!({ "spec": { "ips": ["10.0.0.1"] } }));
    }

    #[test]
    fn node_hints_are_used_only_if_declared() {
        let lacks = |hints: Value| {
            let schemas = json!({ "io.k8s.api.discovery.v1.EndpointHints": { "properties": hints },
                "io.k8s.api.discovery.v1.ForNode": { "properties": { "name": {} } } });
            UnsupportedFields::default()
                .with_slice_schema(&json!({ "components": { "schemas": schemas } }))
                .node_hints
        };
        assert!(!lacks(json!({ "forNodes": { "type": "array" }, "forZones": {} })));
        assert!(lacks(json!({ "forZones": {} })));
    }

    #[test]
    fn schemaless_part_lacks_no_field() {
        for open in [json!({}), json!({ "properties": {}, "x-kubernetes-preserve-unknown-fields": true })] {
            assert!(UnsupportedFields::of(&document(open)).unwrap().status.is_empty());
        }
        assert_eq!(UnsupportedFields::of(&json!({ "components": { "schemas": {} } })), None);
    }
}
