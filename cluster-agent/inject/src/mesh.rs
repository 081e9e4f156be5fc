//! Keeps a pod's labels, its sidecar and the annotation of a meshed pod consistent. Pure.
//!
//! Invariant: an admitted pod has the annotation [`INJECTED_MESH`] exactly if its sidecar has the flag [`MESH_FLAG`].

use super::options::requested_mode;
use super::patch::{self, MESH_FLAG, MESH_SIDECAR};
use sealane_core::labels::{INJECTED_MESH, MeshMode, PROXY_CONTAINER};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Whether the pod's injected sidecar is of another mode than the labels request, as in a pod from a saved manifest.
pub(super) fn has_sidecar_of_other_mode(pod: &Value, namespace_labels: &BTreeMap<String, String>) -> bool {
    patch::has_injected_sidecar(pod)
        && match requested_mode(pod, namespace_labels) {
            Ok(MeshMode::Sidecar) => !has_mesh_sidecar(pod),
            Ok(MeshMode::ImportsOnly) => has_mesh_sidecar(pod),
            Ok(MeshMode::Disabled) => false,
            Ok(MeshMode::Node) | Err(_) => true,
        }
}

/// The patch that sets [`INJECTED_MESH`] if the pod's sidecar has [`MESH_FLAG`], and otherwise removes it.
pub(super) fn reconcile_annotation(pod: &Value) -> Vec<Value> {
    match (has_mesh_sidecar(pod), pod["metadata"]["annotations"][INJECTED_MESH].as_str()) {
        (true, Some(MESH_SIDECAR)) | (false, None) => Vec::new(),
        (true, _) => patch::annotate(pod, &[(INJECTED_MESH, MESH_SIDECAR.to_owned())]),
        (false, Some(_)) => vec![json!({"op": "remove", "path": patch::annotation_path(INJECTED_MESH)})],
    }
}

fn has_mesh_sidecar(pod: &Value) -> bool {
    let args = patch::init_container(pod, PROXY_CONTAINER).and_then(|proxy| proxy["args"].as_array());
    args.is_some_and(|args| args.iter().any(|arg| arg == MESH_FLAG))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::labels::{INJECT_LABEL, MESH_LABEL, STATUS_ANNOTATION, UnknownMeshMode};

    fn labels(labels: Value) -> BTreeMap<String, String> {
        serde_json::from_value(labels).unwrap()
    }

    fn injected(args: &[&str]) -> Value {
        json!({"metadata": {"annotations": {STATUS_ANNOTATION: "injected"}},
            "spec": {"initContainers": [{"name": PROXY_CONTAINER, "args": args}]}})
    }

    #[test]
    fn first_label_that_is_set_decides() {
        let mode =
            |pod: Value, namespace| requested_mode(&json!({"metadata": {"labels": pod}}), &labels(namespace));
        let both = json!({MESH_LABEL: "sidecar", INJECT_LABEL: "enabled"});
        assert_eq!(mode(json!({}), json!({})), Ok(MeshMode::Disabled));
        assert_eq!(mode(json!({}), both.clone()), Ok(MeshMode::Sidecar));
        assert_eq!(mode(json!({INJECT_LABEL: "enabled"}), both.clone()), Ok(MeshMode::ImportsOnly));
        assert_eq!(mode(json!({MESH_LABEL: "disabled"}), both.clone()), Ok(MeshMode::Disabled));
        assert_eq!(mode(both.clone(), json!({MESH_LABEL: "on"})), Ok(MeshMode::Sidecar));
        assert_eq!(mode(json!({MESH_LABEL: "on"}), both), Err(UnknownMeshMode("on".to_owned())));
    }

    #[test]
    fn saved_sidecar_of_another_mode_is_detected() {
        let namespaces = [json!({MESH_LABEL: "sidecar"}), json!({INJECT_LABEL: "enabled"})].map(labels);
        let differs =
            |args| namespaces.each_ref().map(|labels| has_sidecar_of_other_mode(&injected(args), labels));
        assert_eq!(differs(&["proxy"]), [true, false]);
        assert_eq!(differs(&["proxy", MESH_FLAG]), [false, true]);
    }

    #[test]
    fn annotation_follows_the_sidecar_flag() {
        for (args, expected) in [(&["proxy"][..], Value::Null), (&["proxy", MESH_FLAG], json!("sidecar"))] {
            let (plain, mut annotated) = (injected(args), injected(args));
            annotated["metadata"]["annotations"][INJECTED_MESH] = json!("sidecar");
            for pod in [plain, annotated] {
                let pod = patch::apply(&pod, &reconcile_annotation(&pod)).unwrap();
                assert_eq!(pod["metadata"]["annotations"][INJECTED_MESH], expected);
            }
        }
    }
}
