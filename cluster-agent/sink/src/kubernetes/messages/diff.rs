//! Describes how a stored object differs from what was written, for the cluster's operator. Pure.
//!
//! A webhook or an admission policy may mutate an object, while the write still succeeds.

use crate::kubernetes::cache::object::{ObjectPart, REVISION_ANNOTATION, SinkKind};
use crate::kubernetes::cache::owned_fields::exclusive_fields;
use crate::kubernetes::objects::slices::KUBE_PROXY_SERVICE_LABEL;
use crate::kubernetes::objects::{derived, remote_networks};
use sealane_agent_k8s::object::LenientObject;
use sealane_core::labels::{MANAGED_BY, SLICE_MANAGER, SLICE_SERVICE, SLICE_SOURCE};
use serde_json::{Value, json};

const MAX_LISTED_DIFFERENCES: usize = 3;
/// The maximum length of a field value in a difference message. Longer values are truncated.
const MAX_VALUE_BYTES: usize = 160;

/// Fields that an API server declares but drops if their feature gate is off. Routing works without them.
const FEATURE_GATED_FIELDS: [&str; 3] = ["trafficDistribution", "hints", "forNodes"];
/// Lists to which other writers may add items.
const EXTENSIBLE_LISTS: [&str; 2] = ["conditions", "ownerReferences"];
/// The labels and annotations by which kube-proxy, DNS and the agent find an object. Losing any other one is harmless.
const ESSENTIAL_METADATA_KEYS: [&str; 8] = [
    MANAGED_BY,
    SLICE_MANAGER,
    SLICE_SERVICE,
    SLICE_SOURCE,
    KUBE_PROXY_SERVICE_LABEL,
    derived::DERIVED_SERVICE_ANNOTATION,
    remote_networks::GATEWAY_PORTS_ANNOTATION,
    remote_networks::ENDPOINT_ANNOTATION,
];

/// How an object differs from what was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ObjectDiff {
    /// A human-readable message.
    pub(crate) message: String,
    /// Whether the difference may misroute clients.
    pub(crate) severe: bool,
}

/// Compares a stored object with the applied body `wanted`; `None` if no relevant field differs.
pub(crate) fn difference(
    kind: SinkKind,
    part: ObjectPart,
    wanted: &Value,
    found: &LenientObject,
) -> Option<ObjectDiff> {
    let mut all = Vec::new();
    let bare = ["apiVersion", "kind", "metadata", "status"];
    match part {
        ObjectPart::Status => walk("status", "status", &wanted["status"], found.data.get("status"), &mut all),
        ObjectPart::Main => {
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
    if let Some(whole) = exclusive_fields(kind, part) {
        let parent = whole.parent;
        for (field, added) in whole.present_in(&found.data) {
            if is_non_empty(added) && !is_non_empty(&wanted[parent][field]) {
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
    let is_minor = |path: &str| {
        path.strip_prefix("metadata.")
            .is_some_and(|of| !ESSENTIAL_METADATA_KEYS.iter().any(|mark| of.ends_with(&format!("[{mark}]"))))
    };
    let severe = all.iter().any(|(path, _)| !is_minor(path));
    // Only the first few differences are listed in the message, so put the severe ones first.
    all.sort_by_key(|(path, _)| is_minor(path));
    let mut message: Vec<String> =
        all.iter().take(MAX_LISTED_DIFFERENCES).map(|(_, message)| message.clone()).collect();
    if all.len() > MAX_LISTED_DIFFERENCES {
        message.push(format!("and {} more", all.len() - MAX_LISTED_DIFFERENCES));
    }
    Some(ObjectDiff { message: message.join(", "), severe })
}

/// Whether a value has content. The API server omits empty values.
fn is_non_empty(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Object(fields) => fields.values().any(is_non_empty),
        Value::Array(items) => items.iter().any(is_non_empty),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
    }
}

/// Whether a field is checked elsewhere: a Service's addresses and the revision annotation.
fn is_compared_elsewhere(name: &str) -> bool {
    ["clusterIP", "clusterIPs", REVISION_ANNOTATION].contains(&name)
}

/// Recursively collects the path and a description of each differing field.
fn walk(path: &str, name: &str, wanted: &Value, found: Option<&Value>, all: &mut Vec<(String, String)>) {
    if !is_non_empty(wanted) || (found.is_none() && FEATURE_GATED_FIELDS.contains(&name)) {
        return;
    }
    if let Value::Object(fields) = wanted {
        for (name, value) in fields.iter().filter(|(name, _)| !is_compared_elsewhere(name)) {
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
    let message = match (wanted, found) {
        (_, found) if !is_non_empty(found) => format!("{path} is missing"),
        (Value::Array(wanted), Value::Array(found)) => describe_list_diff(path, name, wanted, found),
        _ => format!("{path} is {} instead of {}", show(found), show(wanted)),
    };
    all.push((path.to_owned(), message));
}

/// Whether `found` contains all of `wanted`, and no extra items in lists where they matter.
fn covers(name: &str, found: &Value, wanted: &Value) -> bool {
    match (found, wanted) {
        (_, wanted) if !is_non_empty(wanted) => true,
        (Value::Object(found), Value::Object(wanted)) => {
            wanted.iter().all(|(name, value)| match found.get(name) {
                None => !is_non_empty(value) || FEATURE_GATED_FIELDS.contains(&name.as_str()),
                Some(found) => covers(name, found, value),
            })
        }
        (Value::Array(found), Value::Array(wanted)) => {
            let is = |found: &Value, wanted: &Value| covers("", found, wanted);
            let mut pairs = wanted.iter().enumerate();
            // Fast path: the two lists usually have the same order, so try the item at the same index first.
            let all = pairs.all(|(at, wanted)| {
                found.get(at).is_some_and(|found| is(found, wanted))
                    || found.iter().any(|found| is(found, wanted))
            });
            all && (found.len() == wanted.len() || EXTENSIBLE_LISTS.contains(&name))
        }
        (found, wanted) => found == wanted,
    }
}

fn describe_list_diff(path: &str, name: &str, wanted: &[Value], found: &[Value]) -> String {
    let missing = wanted.iter().find(|wanted| !found.iter().any(|found| covers("", found, wanted)));
    let added = found.iter().find(|found| !wanted.iter().any(|wanted| covers("", found, wanted)));
    match (missing, added.filter(|_| !EXTENSIBLE_LISTS.contains(&name))) {
        (Some(missing), Some(added)) => format!("{path} has {} instead of {}", show(added), show(missing)),
        (Some(missing), None) => format!("{path} lacks {}", show(missing)),
        (None, Some(added)) => format!("{path} also has {}", show(added)),
        (None, None) => format!("{path} has a duplicate item"),
    }
}

fn show(value: &Value) -> String {
    sealane_core::text::truncate_with_ellipsis(value.to_string(), MAX_VALUE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies `change` to a derived Service. Returns the message that describes the difference, and whether it is severe.
    fn diff_after(change: impl FnOnce(&mut Value)) -> Option<(String, bool)> {
        let wanted = json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": { "name": "s", "labels": { MANAGED_BY: "sealane-agent", "team": "a" }, "annotations": { REVISION_ANNOTATION: "1.7" } },
            "spec": {
                "type": "ClusterIP",
                "clusterIP": "10.96.0.1",
                "ports": [{ "name": "http", "port": 80, "protocol": "TCP" }],
                "internalTrafficPolicy": "Cluster",
                "trafficDistribution": "PreferClose",
            },
        });
        let mut found = wanted.clone();
        // Add the defaults that the API server sets.
        found["spec"]["ports"][0]["targetPort"] = json!(80);
        found["metadata"]["annotations"] = json!({ REVISION_ANNOTATION: "1.6", "theirs": "1" });
        change(&mut found);
        let found: LenientObject = serde_json::from_value(found).unwrap();
        difference(SinkKind::Service, ObjectPart::Main, &wanted, &found).map(|d| (d.message, d.severe))
    }

    fn is(text: &str, severe: bool) -> Option<(String, bool)> {
        Some((text.to_owned(), severe))
    }

    #[test]
    fn relevant_differences_are_named_and_others_ignored() {
        assert_eq!(diff_after(|_| {}), None);
        let dropped = |service: &mut Value| {
            drop(service["spec"].as_object_mut().unwrap().remove("trafficDistribution"))
        };
        assert_eq!(diff_after(dropped), None, "an older API server leaves it out");
        assert_eq!(
            diff_after(|service| service["spec"]["internalTrafficPolicy"] = json!("Local")),
            is(r#"spec.internalTrafficPolicy is "Local" instead of "Cluster""#, true)
        );
        assert_eq!(
            diff_after(|service| service["spec"]["selector"] = json!({ "app": "x" })),
            is(r#"spec.selector was added: {"app":"x"}"#, true)
        );
        assert_eq!(
            diff_after(|service| service["metadata"]["labels"]["team"] = json!("b")),
            is(r#"metadata.labels.team is "b" instead of "a""#, false)
        );
        assert_eq!(
            diff_after(|service| drop(
                service["metadata"]["labels"].as_object_mut().unwrap().remove(MANAGED_BY)
            )),
            is("metadata.labels[app.kubernetes.io/managed-by] is missing", true)
        );
    }

    #[test]
    fn port_differences_are_reported_individually() {
        let port = |number: u16| json!({ "name": "http", "port": number, "protocol": "TCP" });
        let ports = |ports: Value| diff_after(|service| service["spec"]["ports"] = ports);
        let (one, other) = (port(80).to_string(), port(81).to_string());
        assert_eq!(ports(json!([port(81)])), is(&format!("spec.ports has {other} instead of {one}"), true));
        assert_eq!(ports(json!([port(81), port(80)])), is(&format!("spec.ports also has {other}"), true));
        assert_eq!(ports(json!([])), is("spec.ports is missing", true));
    }

    #[test]
    fn others_may_add_conditions_and_more_than_a_few_differences_are_counted() {
        let wanted = json!({ "status": { "conditions": [{ "type": "Ready", "status": "True" }], "clusters": [{ "cluster": "west" }] } });
        let found = |status: Value| {
            serde_json::from_value::<LenientObject>(json!({ "metadata": {}, "status": status })).unwrap()
        };
        let message = |status: Value| {
            difference(SinkKind::Import, ObjectPart::Status, &wanted, &found(status)).map(|d| d.message)
        };
        let conditions = json!([{ "type": "Theirs" }, { "type": "Ready", "status": "True" }]);
        let clusters = json!([{ "cluster": "west" }]);
        assert_eq!(message(json!({ "conditions": conditions, "clusters": clusters })), None);
        let added = json!([{ "cluster": "west" }, { "cluster": "north" }]);
        let expected = r#"status.clusters also has {"cluster":"north"}"#;
        assert_eq!(
            message(json!({ "conditions": conditions, "clusters": added })).as_deref(),
            Some(expected)
        );

        let labels: Value =
            (0..5).map(|n| (format!("l{n}"), json!("x"))).collect::<serde_json::Map<_, _>>().into();
        let bare = serde_json::from_value::<LenientObject>(json!({ "metadata": {} })).unwrap();
        let wanted = json!({ "metadata": { "labels": labels } });
        let diff = difference(SinkKind::Slice, ObjectPart::Main, &wanted, &bare).unwrap();
        assert!(diff.message.ends_with(", and 2 more") && !diff.severe, "{diff:?}");
    }
}
