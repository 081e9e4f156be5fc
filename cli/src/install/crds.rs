//! Sealane's CRDs. They are a separate Helm release in every cluster, because they outlive an uninstall, and another product
//! may have installed some of them.

use super::admission;
use super::charts::CRD_CHART;
use super::membership::get_optional;
use super::release::ChartRelease;
use crate::k8s::tools::KubectlCluster;
use anyhow::Result;
use sealane_client::output::print_progress;
use serde_json::{Value, json};

/// The Helm release of the CRD chart, in the same cluster as the release `other`.
pub(super) fn release_for<'a>(other: &ChartRelease<'a>) -> ChartRelease<'a> {
    ChartRelease { chart: CRD_CHART, files: &[], ..*other }
}

/// Installs the CRDs in the servers' cluster. The servers use only the Admission CRD and also run without it, so a user who
/// may not create CRDs gets a warning, not an error.
pub(super) async fn for_servers(servers: &ChartRelease<'_>) -> Result<()> {
    let cluster = servers.cluster;
    if may_create(cluster).await {
        return release_for(servers).install(&json!({})).await;
    }
    // Warn only if the Admission CRD is missing: an administrator may have installed it already.
    if matches!(get_optional(cluster, &[admission::ADMISSION_RESOURCE]).await, Ok(None)) {
        print_progress(&missing_permission_message(cluster.name()));
    }
    Ok(())
}

/// Whether the user may create CRDs. If the access review fails, returns true, so that the installation is attempted.
async fn may_create(cluster: &KubectlCluster) -> bool {
    let attributes =
        json!({"group": "apiextensions.k8s.io", "resource": "customresourcedefinitions", "verb": "create"});
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": attributes},
    });
    let args = ["create", "--filename=-", "--output=json"];
    let output = cluster.kubectl(&args, review.to_string().as_bytes()).await;
    !output.is_ok_and(|output| denies(&output))
}

/// Whether an access review denies the permission.
fn denies(output: &str) -> bool {
    serde_json::from_str::<Value>(output).is_ok_and(|review| review["status"]["allowed"] == false)
}

/// The warning for a user who may not install CRDs.
fn missing_permission_message(context: &str) -> String {
    format!(
        "  you lack permission to create CRDs in the context {context}. Without them, Terraform and GitOps \
         cannot admit clusters with Admission objects, but `sealane cluster add` still works. If you need \
         Admissions, ask an administrator to install the chart {CRD_CHART} there"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_explicit_denial_skips_crd_install() {
        let answer = |status: Value| json!({"kind": "SelfSubjectAccessReview", "status": status}).to_string();
        assert!(denies(&answer(json!({"allowed": false, "reason": "no RBAC policy matched"}))));
        assert!(!denies(&answer(json!({"allowed": true}))));
        assert!(!denies(&answer(json!({}))) && !denies(""));
    }

    #[test]
    fn missing_permission_warning_is_one_line_with_advice() {
        let output = missing_permission_message("hub");
        assert!(
            output.contains("context hub") && output.ends_with("install the chart sealane-crds there"),
            "{output}"
        );
        assert!(!output.contains('\n'));
    }
}
