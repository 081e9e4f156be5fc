//! Describes how a stored object differs from what was written, for the cluster's operator. Pure.
//!
//! A webhook or an admission policy may mutate an object, while the write still succeeds.

use crate::kubernetes::cache::object::{Kind, Part, REVISION};
use crate::kubernetes::cache::owned_fields::whole;
use crate::kubernetes::objects::slices::KUBE_PROXY;
use crate::kubernetes::objects::{derived, remote_networks};
use sealane_agent_k8s::object::Object;
use sealane_core::labels::{MANAGED_BY, SLICE_MANAGER, SLICE_SERVICE, SLICE_SOURCE};
use serde_json::{Value, json};

const NAMED: usize = 3;
/// Longer values are truncated in messages.
const SHOWN: usize = 160;

/// Fields that an API server declares but drops if their feature gate is off. Routing works without them.
const OPTIONAL: [&str; 3] = ["trafficDistribution", "hints", "forNodes"];
/// Lists to which other writers may add items.
const OPEN: [&str; 2] = ["conditions", "ownerReferences"];
/// The labels and annotations by which kube-proxy, DNS and the agent find an object. Losing any other one is harmless.
const MARKS: [&str; 8] = [
    MANAGED_BY,
    SLICE_MANAGER,
    SLICE_SERVICE,
    SLICE_SOURCE,
    KUBE_PROXY,
    derived::ANNOTATION,
    remote_networks::RECORD,
    remote_networks::ENDPOINT,
];

/// How an object differs from what was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Difference {
    /// A human-readable message.
    pub(crate) said: String,
    /// Whether the difference may misroute clients.
    pub(crate) grave: bool,
}

/// Compares a stored object with the applied body `wanted`; `None` if no relevant field differs.
pub(crate) fn difference(kind: Kind, part: Part, wanted: &Value, found: &Object) -> Option<Difference> {
    let mut all = Vec::new();
    let bare = ["apiVersion", "kind", "metadata", "status"];
    match part {
        Part::Status => walk("status", "status", &wanted["status"], found.data.get("status"), &mut all),
        Part::Main => {
            for (field, value) in
                wanted.as_object()?.iter().filter(|(field, _)| !bare.contains(&field.as_str()))
            {
                walk(field, field, value, found.data.get(field), &mut all);
            }
            let meta = &found.metadata;
            let found = json!({ "labels": meta.labels, "annotations": meta.annotations, "ownerReferences": meta.owner_references });
            for field in ["labels", "annotations", "ownerReferences"] {
                walk(
                    &format!("metadata.{field}"),
                    field,
                    &wanted["metadata"][field],
                    found.get(field),
                    &mut all,
                );
            }
        }
    }
    if let Some(whole) = whole(kind, part) {
        let parent = whole.parent;
        for (field, added) in whole.of(&found.data) {
            if holds(added) && !holds(&wanted[parent][field]) {
                all.push((
                    format!("{parent}.{field}"),
                    format!("{parent}.{field} was added: {}", show(added)),
                ));
            }
        }
    }
    if all.is_empty() {
        return None;
    }
    let slight = |path: &str| {
        path.strip_prefix("metadata.")
            .is_some_and(|of| !MARKS.iter().any(|mark| of.ends_with(&format!("[{mark}]"))))
    };
    let grave = all.iter().any(|(path, _)| !slight(path));
    // Severe differences come first.
    all.sort_by_key(|(path, _)| slight(path));
    let mut said: Vec<String> = all.iter().take(NAMED).map(|(_, said)| said.clone()).collect();
    if all.len() > NAMED {
        said.push(format!("and {} more", all.len() - NAMED));
    }
    Some(Difference { said: said.join(", "), grave })
}

/// Whether a value has content. The API server omits empty values.
fn holds(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Object(fields) => fields.values().any(holds),
        Value::Array(items) => items.iter().any(holds),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
    }
}

/// Whether a field is checked elsewhere: a Service's addresses and the revision annotation.
fn is_apart(name: &str) -> bool {
    ["clusterIP", "clusterIPs", REVISION].contains(&name)
}

/// Recursively collects the path and a description of each differing field.
fn walk(path: &str, name: &str, wanted: &Value, found: Option<&Value>, all: &mut Vec<(String, String)>) {
    if !holds(wanted) || (found.is_none() && OPTIONAL.contains(&name)) {
        return;
    }
    if let Value::Object(fields) = wanted {
        for (name, value) in fields.iter().filter(|(name, _)| !is_apart(name)) {
            let of_key = name.contains(['.', '/']);
            let path = if of_key { format!("{path}[{name}]") } else { format!("{path}.{name}") };
            walk(&path, name, value, found.and_then(|found| found.get(name)), all);
        }
        return;
    }
    let none = Value::Null;
    let found = found.unwrap_or(&none);
    if covers(name, found, wanted) {
        return;
    }
    let said = match (wanted, found) {
        (_, found) if !holds(found) => format!("{path} is missing"),
        (Value::Array(wanted), Value::Array(found)) => of_lists(path, name, wanted, found),
        _ => format!("{path} is {} instead of {}", show(found), show(wanted)),
    };
    all.push((path.to_owned(), said));
}

/// Whether `found` contains all of `wanted`, and no extra items in lists where they matter.
fn covers(name: &str, found: &Value, wanted: &Value) -> bool {
    match (found, wanted) {
        (_, wanted) if !holds(wanted) => true,
        (Value::Object(found), Value::Object(wanted)) => {
            wanted.iter().all(|(name, value)| match found.get(name) {
                None => !holds(value) || OPTIONAL.contains(&name.as_str()),
                Some(found) => covers(name, found, value),
            })
        }
        (Value::Array(found), Value::Array(wanted)) => {
            let is = |found: &Value, wanted: &Value| covers("", found, wanted);
            let mut pairs = wanted.iter().enumerate();
            // Fast path: the order is usually the same.
            let all = pairs.all(|(at, wanted)| {
                found.get(at).is_some_and(|found| is(found, wanted))
                    || found.iter().any(|found| is(found, wanted))
            });
            all && (found.len() == wanted.len() || OPEN.contains(&name))
        }
        (found, wanted) => found == wanted,
    }
}

fn of_lists(path: &str, name: &str, wanted: &[Value], found: &[Value]) -> String {
    let missing = wanted.iter().find(|wanted| !found.iter().any(|found| covers("", found, wanted)));
    let added = found.iter().find(|found| !wanted.iter().any(|wanted| covers("", found, wanted)));
    match (missing, added.filter(|_| !OPEN.contains(&name))) {
        (Some(missing), Some(added)) => format!("{path} has {} instead of {}", show(added), show(missing)),
        (Some(missing), None) => format!("{path} lacks {}", show(missing)),
        (None, Some(added)) => format!("{path} also has {}", show(added)),
        (None, None) => format!("{path} has a duplicate item"),
    }
}

fn show(value: &Value) -> String {
    let mut text = value.to_string();
    if text.len() > SHOWN {
        text.truncate(text.floor_char_boundary(SHOWN));
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The message for a derived Service after `change` mutated it.
    fn said(change: impl FnOnce(&mut Value)) -> Option<(String, bool)> {
        let wanted = json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": { "name": "s", "labels": { MANAGED_BY: "sealane-agent", "team": "a" }, "annotations": { REVISION: "1.7" } },
            "spec": {
                "type": "ClusterIP",
                "clusterIP": "10.96.0.1",
                "ports": [{ "name": "http", "port": 80, "protocol": "TCP" }],
                "internalTrafficPolicy": "Cluster",
                "trafficDistribution": "PreferClose",
            },
        });
        let mut found = wanted.clone();
        // The API server's defaults.
        found["spec"]["ports"][0]["targetPort"] = json!(80);
        found["metadata"]["annotations"] = json!({ REVISION: "1.6", "theirs": "1" });
        change(&mut found);
        let found: Object = serde_json::from_value(found).unwrap();
        difference(Kind::Service, Part::Main, &wanted, &found).map(|d| (d.said, d.grave))
    }

    fn is(text: &str, grave: bool) -> Option<(String, bool)> {
        Some((text.to_owned(), grave))
    }

    #[test]
    fn what_is_otherwise_is_named_and_what_does_not_matter_is_not() {
        assert_eq!(said(|_| {}), None);
        let dropped = |service: &mut Value| {
            drop(service["spec"].as_object_mut().unwrap().remove("trafficDistribution"))
        };
        assert_eq!(said(dropped), None, "an older API server leaves it out");
        assert_eq!(
            said(|service| service["spec"]["internalTrafficPolicy"] = json!("Local")),
            is(r#"spec.internalTrafficPolicy is "Local" instead of "Cluster""#, true)
        );
        assert_eq!(
            said(|service| service["spec"]["selector"] = json!({ "app": "x" })),
            is(r#"spec.selector was added: {"app":"x"}"#, true)
        );
        assert_eq!(
            said(|service| service["metadata"]["labels"]["team"] = json!("b")),
            is(r#"metadata.labels.team is "b" instead of "a""#, false)
        );
        assert_eq!(
            said(|service| drop(service["metadata"]["labels"].as_object_mut().unwrap().remove(MANAGED_BY))),
            is("metadata.labels[app.kubernetes.io/managed-by] is missing", true)
        );
    }

    #[test]
    fn ports_are_told_one_by_one() {
        let port = |number: u16| json!({ "name": "http", "port": number, "protocol": "TCP" });
        let ports = |ports: Value| said(|service| service["spec"]["ports"] = ports);
        let (one, other) = (port(80).to_string(), port(81).to_string());
        assert_eq!(ports(json!([port(81)])), is(&format!("spec.ports has {other} instead of {one}"), true));
        assert_eq!(ports(json!([port(81), port(80)])), is(&format!("spec.ports has {other} as well"), true));
        assert_eq!(ports(json!([])), is("spec.ports is missing", true));
    }

    #[test]
    fn others_may_add_conditions_and_more_than_a_few_differences_are_counted() {
        let wanted = json!({ "status": { "conditions": [{ "type": "Ready", "status": "True" }], "clusters": [{ "cluster": "west" }] } });
        let found = |status: Value| {
            serde_json::from_value::<Object>(json!({ "metadata": {}, "status": status })).unwrap()
        };
        let said =
            |status: Value| difference(Kind::Import, Part::Status, &wanted, &found(status)).map(|d| d.said);
        let conditions = json!([{ "type": "Theirs" }, { "type": "Ready", "status": "True" }]);
        let clusters = json!([{ "cluster": "west" }]);
        assert_eq!(said(json!({ "conditions": conditions, "clusters": clusters })), None);
        let added = json!([{ "cluster": "west" }, { "cluster": "north" }]);
        let expected = r#"status.clusters has {"cluster":"north"} as well"#;
        assert_eq!(said(json!({ "conditions": conditions, "clusters": added })).as_deref(), Some(expected));

        let labels: Value =
            (0..5).map(|n| (format!("l{n}"), json!("x"))).collect::<serde_json::Map<_, _>>().into();
        let bare = serde_json::from_value::<Object>(json!({ "metadata": {} })).unwrap();
        let wanted = json!({ "metadata": { "labels": labels } });
        let told = difference(Kind::Slice, Part::Main, &wanted, &bare).unwrap();
        assert!(told.said.ends_with(", and 2 more") && !told.grave, "{told:?}");
    }
}
