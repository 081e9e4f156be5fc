//! The CRDs of Sealane. They are a release of their own in every cluster: they stay when all else goes, and another product may
//! have installed some of them.

use super::membership::found;
use super::release::Release;
use super::{admission, say};
use crate::k8s::tools::Cluster;
use anyhow::Result;
use serde_json::{Value, json};

/// Their chart.
pub(super) const CHART: &str = "sealane-crds";

/// Their release, in the cluster of another release.
pub(super) fn beside<'a>(other: &Release<'a>) -> Release<'a> {
    Release { chart: CHART, files: &[], ..*other }
}

/// Installs them in the cluster of the servers. These need only the kind Admission, and run without it: so whoever may not create
/// CRDs installs the servers all the same, and is told what is missing.
pub(super) async fn for_servers(servers: &Release<'_>) -> Result<()> {
    let cluster = servers.cluster;
    if may_create(cluster).await {
        return beside(servers).install(&json!({})).await;
    }
    // Somebody who may create them may have done so.
    if matches!(found(cluster, &[admission::KIND]).await, Ok(None)) {
        say(&missing(cluster.name()));
    }
    Ok(())
}

/// Whether whoever asks may create CRDs. Where the cluster does not say so, the attempt will.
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

/// Whether a cluster answered that somebody may not do something.
fn denies(said: &str) -> bool {
    serde_json::from_str::<Value>(said).is_ok_and(|review| review["status"]["allowed"] == false)
}

/// What people are told who may not install them.
fn missing(context: &str) -> String {
    format!(
        "  you may not create CRDs in the context {context}. Without them, Terraform and GitOps cannot let clusters join by an \
         Admission, and `sealane cluster add` still can. If you need Admissions, ask an administrator to install the chart \
         {CHART} there"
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
