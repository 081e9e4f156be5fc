//! The text with which a route travels. The servers compare its bytes, so it has every default that an API server adds. Then a
//! manifest equals the object that an API server makes of it.

use super::RoutingObject;
use crate::kind::ObjectKind;
use serde_json::{Value, json};
use std::sync::Arc;

impl RoutingObject {
    /// The `spec` with sorted keys, without white space, and with the defaults of Gateway API.
    #[must_use]
    pub fn canonical_spec(&self) -> Arc<str> {
        let kind = self.meta.key.kind;
        let spec =
            (kind != ObjectKind::TrafficPolicy).then(|| serde_json::from_str::<Value>(&self.spec).ok());
        let Some(mut spec) = spec.flatten() else { return self.spec.clone() };
        for (path, field, value) in defaults(kind) {
            let path: Vec<&str> = path.split_terminator('.').collect();
            set_default(&mut spec, &path, field, &value);
        }
        spec.to_string().into()
    }
}

/// Each default with the path of its parent, parents first.
fn defaults(kind: ObjectKind) -> Vec<(&'static str, &'static str, Value)> {
    let mut defaults =
        vec![("parentRefs", "group", json!(super::GATEWAY_GROUP)), ("parentRefs", "kind", json!("Gateway"))];
    match kind {
        ObjectKind::HttpRoute => defaults.extend([
            ("", "rules", json!([{}])),
            ("rules", "matches", json!([{}])),
            ("rules.matches", "path", json!({})),
            ("rules.matches.path", "type", json!("PathPrefix")),
            ("rules.matches.path", "value", json!("/")),
            ("rules.matches.queryParams", "type", json!("Exact")),
        ]),
        _ => defaults.push(("rules.matches.method", "type", json!("Exact"))),
    }
    defaults.extend([
        ("rules.matches.headers", "type", json!("Exact")),
        ("rules.backendRefs", "weight", json!(1)),
    ]);
    for path in [
        "rules.backendRefs",
        "rules.filters.requestMirror.backendRef",
        "rules.backendRefs.filters.requestMirror.backendRef",
    ] {
        defaults.extend([(path, "group", json!("")), (path, "kind", json!("Service"))]);
    }
    defaults.extend([
        ("rules.filters.requestMirror.fraction", "denominator", json!(100)),
        ("rules.filters.requestRedirect", "statusCode", json!(302)),
        ("rules.filters.cors", "maxAge", json!(5)),
        ("rules.backendRefs.filters.requestMirror.fraction", "denominator", json!(100)),
        ("rules.backendRefs.filters.requestRedirect", "statusCode", json!(302)),
        ("rules.backendRefs.filters.cors", "maxAge", json!(5)),
    ]);
    defaults
}

/// Adds a missing field to the objects at `path`. A list on the way stands for each of its items.
fn set_default(value: &mut Value, path: &[&str], field: &str, default: &Value) {
    match (value, path) {
        (Value::Array(items), _) => items.iter_mut().for_each(|item| set_default(item, path, field, default)),
        (Value::Object(fields), []) => drop(fields.entry(field).or_insert_with(|| default.clone())),
        (Value::Object(fields), [next, rest @ ..]) => {
            fields.get_mut(*next).into_iter().for_each(|inner| set_default(inner, rest, field, default));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::{ObjectKey, ObjectMetadata};
    use sealane_core::time::Millis;

    fn route(rules: &Value) -> RoutingObject {
        let key = ObjectKey {
            kind: ObjectKind::HttpRoute,
            namespace: "shop".parse().unwrap(),
            name: "cart".to_owned(),
        };
        let parent = json!({"group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": "cart"});
        let meta = ObjectMetadata { key, generation: 0, created: Millis(0), scope: None };
        RoutingObject::parse(meta, &json!({"parentRefs": [parent], "rules": rules}))
    }

    #[test]
    fn a_manifest_has_the_text_of_the_stored_object() {
        let written = route(&json!([
            {"backendRefs": [{"name": "v1", "port": 80}]},
            {"matches": [{"headers": [{"name": "a", "value": "b"}]}], "backendRefs": [{"name": "v2", "port": 80, "weight": 0}]},
        ]));
        let path = json!({"type": "PathPrefix", "value": "/"});
        let backend = |name, weight| json!([{"group": "", "kind": "Service", "name": name, "port": 80, "weight": weight}]);
        let stored = route(&json!([
            {"matches": [{"path": path}], "backendRefs": backend("v1", 1)},
            {"matches": [{"path": path, "headers": [{"type": "Exact", "name": "a", "value": "b"}]}], "backendRefs": backend("v2", 0)},
        ]));
        assert_eq!(
            [written.canonical_spec(), stored.canonical_spec()],
            [stored.spec.clone(), stored.spec.clone()]
        );
        assert_eq!(written.content, stored.content);
    }
}
