//! What the API server holds, against what was written: in words, for the owner of the cluster. Pure.
//!
//! A webhook or an admission policy may store something else than what it was sent, and answer that all is well.

use crate::kubernetes::cache::object::{Kind, Part, REVISION};
use crate::kubernetes::cache::owned_fields::whole;
use crate::kubernetes::objects::slices::KUBE_PROXY;
use crate::kubernetes::objects::{derived, remote_networks};
use sealane_agent_k8s::object::Object;
use sealane_core::labels::{MANAGED_BY, SLICE_MANAGER, SLICE_SERVICE, SLICE_SOURCE};
use serde_json::{Value, json};

/// How many differences are named.
const NAMED: usize = 3;
/// How much of a value is shown.
const SHOWN: usize = 160;

/// What API servers without these features leave out, though they declare it. Clients get where they should without it.
const OPTIONAL: [&str; 3] = ["trafficDistribution", "hints", "forNodes"];
/// Lists to which others may add.
const OPEN: [&str; 2] = ["conditions", "ownerReferences"];
/// The labels and annotations by which kube-proxy, DNS and we find an object. Without the others it does what it should.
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

/// What is otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Difference {
    /// For people.
    pub(crate) said: String,
    /// Whether clients may not get where they should.
    pub(crate) grave: bool,
}

/// What an object is otherwise than `wanted`, which was applied; `None` where that does not matter.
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
    // What matters comes first.
    all.sort_by_key(|(path, _)| slight(path));
    let mut said: Vec<String> = all.iter().take(NAMED).map(|(_, said)| said.clone()).collect();
    if all.len() > NAMED {
        said.push(format!("and {} more", all.len() - NAMED));
    }
    Some(Difference { said: said.join(", "), grave })
}

/// Whether a value says anything: the API server leaves out what does not.
fn holds(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Object(fields) => fields.values().any(holds),
        Value::Array(items) => items.iter().any(holds),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
    }
}

/// Whether a field of which Services get their addresses, or by which revisions are told apart, is compared elsewhere.
fn is_apart(name: &str) -> bool {
    ["clusterIP", "clusterIPs", REVISION].contains(&name)
}

/// Goes down to the fields that are otherwise: each by its path, and in words.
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

/// Whether a value says all that is wanted, and nothing else where that matters.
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
            // Most often they are in the same order.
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
        (None, Some(added)) => format!("{path} has {} as well", show(added)),
        (None, None) => format!("{path} has an item twice"),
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

    /// What is said of a derived Service that was to be like this, and became what `change` makes of it.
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
        // As the API server completes it.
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
