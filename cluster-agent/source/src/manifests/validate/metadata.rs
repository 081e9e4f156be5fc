//! Checks Sealane's labels and annotations on Services, Pods, Namespaces and Nodes with the agent's parsers. Pure.
//!
//! Invariant: each key with Sealane's prefix is checked, or is named as unchecked.

use crate::manifests::documents::ParsedDocument;
use sealane_agent_model::index::{FieldErrors, INBOUND_PORT, IndexedObject, OPEN_PORTS};
use sealane_core::labels::{LOCAL_NAME, MESH_LABEL, OPAQUE_PORTS};
use serde_json::{Map, Value};

const KEY_PREFIX: &str = "sealane.dev/";
const LABELS: &str = "labels";
const ANNOTATIONS: &str = "annotations";

/// A label or an annotation: its map in `metadata`, and its name.
type MetadataKey<'a> = (&'static str, &'a str);

const MESH: MetadataKey<'static> = (LABELS, MESH_LABEL);
const NETWORK: MetadataKey<'static> = (ANNOTATIONS, "sealane.dev/network");

/// The errors in Sealane's labels and annotations of an object, and the names of those that are not checked.
pub(super) fn check(parsed: &ParsedDocument, whole: &Value) -> (FieldErrors, Vec<String>) {
    let (checked, all_errors) = match parsed {
        ParsedDocument::Valid(object, errors) => (checked_keys(object), errors.as_slice()),
        ParsedDocument::Ignored { .. } | ParsedDocument::Invalid { .. } => (&[][..], &[][..]),
    };
    let fields = Vec::from_iter(checked.iter().map(|(map, name)| format!("metadata.{map}[{name}]")));
    let errors = all_errors.iter().filter(|error| fields.contains(&error.field));
    let unchecked = own_keys(&whole["metadata"]).filter(|key| !checked.contains(key));
    (errors.cloned().collect(), unchecked.map(|(_, name)| name.to_owned()).collect())
}

/// The names of Sealane's labels and annotations in the pod template of a workload, such as a Deployment or a CronJob.
pub(super) fn pod_template_keys(whole: &Value) -> Vec<String> {
    let specs = [&whole["spec"], &whole["spec"]["jobTemplate"]["spec"]];
    let keys = specs.into_iter().flat_map(|spec| own_keys(&spec["template"]["metadata"]));
    keys.map(|(_, name)| name.to_owned()).collect()
}

/// The keys whose values the agent's parser checks, both on Kubernetes and in a manifest cluster.
fn checked_keys(object: &IndexedObject) -> &'static [MetadataKey<'static>] {
    match object {
        IndexedObject::Service(..) => {
            &[(ANNOTATIONS, OPAQUE_PORTS), (ANNOTATIONS, LOCAL_NAME), (LABELS, LOCAL_NAME)]
        }
        IndexedObject::Namespace(..) => &[MESH, (ANNOTATIONS, LOCAL_NAME), (LABELS, LOCAL_NAME)],
        IndexedObject::Node(..) => &[NETWORK],
        IndexedObject::Pod(_, pod) if pod.mesh.node.has_sidecar() && pod.inbound_port.is_some() => {
            &[MESH, NETWORK, (ANNOTATIONS, INBOUND_PORT), (ANNOTATIONS, OPEN_PORTS)]
        }
        IndexedObject::Pod(..) => &[MESH, NETWORK, (ANNOTATIONS, INBOUND_PORT)],
        _ => &[],
    }
}

fn own_keys(metadata: &Value) -> impl Iterator<Item = MetadataKey<'_>> {
    [LABELS, ANNOTATIONS].into_iter().flat_map(|map| {
        let names = metadata[map].as_object().into_iter().flat_map(Map::keys);
        names.filter(|name| name.starts_with(KEY_PREFIX)).map(move |name| (map, name.as_str()))
    })
}

#[cfg(test)]
mod tests {
    use crate::manifests::validate::{UncheckedReason, validate};
    use serde_json::{Value, json};
    use std::path::Path;

    /// The fields with errors, and what is not checked.
    fn result(object: &Value) -> (Vec<String>, Option<UncheckedReason>) {
        let object = validate(Path::new("a.json"), object.to_string().into(), |_| None).unwrap().remove(0);
        (object.errors.into_iter().flatten().map(|(_, error)| error.field).collect(), object.unchecked)
    }

    fn object(kind: &str, map: &str, name: &str, value: &str) -> Value {
        let spec = if kind == "Service" { json!({"ports": [{"port": 80}]}) } else { json!({}) };
        json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "a", map: {name: value}}, "spec": spec})
    }

    #[test]
    fn an_invalid_label_or_annotation_is_an_error() {
        for (kind, map, name, valid) in [
            ("Service", "annotations", "sealane.dev/opaque-ports", "80"),
            ("Service", "annotations", "sealane.dev/local-name", "clusterset"),
            ("Service", "labels", "sealane.dev/local-name", "cluster"),
            ("Namespace", "annotations", "sealane.dev/local-name", "clusterset"),
            ("Namespace", "labels", "sealane.dev/local-name", "clusterset"),
            ("Namespace", "labels", "sealane.dev/mesh", "node"),
            ("Pod", "labels", "sealane.dev/mesh", "sidecar"),
            ("Pod", "annotations", "sealane.dev/inbound-port", "15008"),
            ("Pod", "annotations", "sealane.dev/network", "lan"),
            ("Node", "annotations", "sealane.dev/network", "lan"),
        ] {
            let of = |value| result(&object(kind, map, name, value));
            assert_eq!(of(valid), (vec![], Some(UncheckedReason::BuiltInKind)), "{kind} {name}");
            assert_eq!(of("a b"), (vec![format!("metadata.{map}[{name}]")], None), "{kind} {name}");
        }
    }

    #[test]
    fn a_key_without_a_check_is_named() {
        let (mesh, header) = ("sealane.dev/mesh", "sealane.dev/identity-header-ports");
        let template = json!({"template": {"metadata": {"labels": {mesh: "sidecar", "app": "a"}}}});
        for (object, name) in [
            // Only a manifest cluster reports this annotation as an error.
            (object("Pod", "annotations", header, "80"), header),
            (object("Namespace", "annotations", mesh, "sidecar"), mesh),
            (
                json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": "a-", "labels": {mesh: "on"}}}),
                mesh,
            ),
            (
                json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a"}, "spec": template}),
                mesh,
            ),
        ] {
            let named = UncheckedReason::MetadataKeys(vec![name.to_owned()]);
            assert_eq!(result(&object), (vec![], Some(named)), "{object}");
        }
    }
}
