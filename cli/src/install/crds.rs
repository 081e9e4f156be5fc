//! Sealane's CRDs. They are a separate release in every cluster, because they outlive an uninstall, and another product may
//! have installed some of them.

use super::membership::found;
use super::release::Release;
use super::{admission, say};
use crate::k8s::tools::Cluster;
use anyhow::Result;
use serde_json::{Value, json};

/// The CRD chart.
pub(super) const CHART: &str = "sealane-crds";

/// The CRD release in the same cluster as another release.
pub(super) fn beside<'a>(other: &Release<'a>) -> Release<'a> {
    Release { chart: CHART, files: &[], ..*other }
}

/// Installs the CRDs in the servers' cluster. Servers use only Admission and run without it, so a user who may not create
/// CRDs gets a warning, not an error.
pub(super) async fn for_servers(servers: &Release<'_>) -> Result<()> {
    let cluster = servers.cluster;
    if may_create(cluster).await {
        return beside(servers).install(&json!({})).await;
    }
    // An administrator may have installed them already.
    if matches!(found(cluster, &[admission::KIND]).await, Ok(None)) {
        say(&missing(cluster.name()));
    }
    Ok(())
}

/// Whether the user may create CRDs. If the review fails, assume so and let the attempt decide.
async fn may_create(cluster: &Cluster) -> bool {
    let attributes =
        json!({"group": "apiextensions.k8s.io", "resource": "customresourcedefinitions", "verb": "create"});
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": attributes},
    });
    let words = ["create", "--filename=-", "--output=json"];
    let said = cluster.kubectl(&words, review.to_string().as_bytes()).await;
    !said.is_ok_and(|said| denies(&said))
}

/// Whether an access review denies the permission.
fn denies(said: &str) -> bool {
    serde_json::from_str::<Value>(said).is_ok_and(|review| review["status"]["allowed"] == false)
}

/// The warning for a user who may not install CRDs.
fn missing(context: &str) -> String {
    format!(
        "  you lack permission to create CRDs in the context {context}. Without them, Terraform and GitOps \
         cannot admit clusters with Admission objects, but `sealane cluster add` still works. If you need \
         Admissions, ask an administrator to install the chart {CHART} there"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clear_no_keeps_anybody_from_trying() {
        let answer = |status: Value| json!({"kind": "SelfSubjectAccessReview", "status": status}).to_string();
        assert!(denies(&answer(json!({"allowed": false, "reason": "no RBAC policy matched"}))));
        assert!(!denies(&answer(json!({"allowed": true}))));
        assert!(!denies(&answer(json!({}))) && !denies(""));
    }

    #[test]
    fn whoever_may_not_install_them_is_told_the_way_out_in_one_line() {
        let said = missing("hub");
        assert!(
            said.contains("context hub") && said.ends_with("install the chart sealane-crds there"),
            "{said}"
        );
        assert!(!said.contains('\n'));
    }
}
