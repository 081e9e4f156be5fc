//! Dynamic volume provisioning: a default StorageClass, and a script that creates `local` volumes from folders of the node.
//! The kubelet sets their owner as it does on a disk.

use super::layout::Plan;
use super::node::StartingNode;
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::path::Path;

/// The provisioner script, which runs on the node.
const SCRIPT: &str = include_str!("../../clusters/volumes.sh");

/// The default StorageClass.
pub(super) fn class() -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {
            "name": "standard",
            "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
        },
        "provisioner": "sealane.test/folder",
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "Immediate",
    })
}

/// Starts the volume provisioner script on a node.
pub(super) fn serve(node: &mut StartingNode<'_>, state: &Path, plan: &Plan, kubectl: &Path) -> Result<()> {
    let script = state.join("volumes.sh");
    std::fs::write(&script, SCRIPT).context("can not write volumes.sh")?;
    let admin = state.join("admin.kubeconfig");
    let args = [&script, state, Path::new(&plan.name), kubectl, &admin].map(|w| w.display().to_string());
    node.script("volumes", &args)
}
