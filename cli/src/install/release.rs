//! A Helm release of one of the charts, named after its chart.

use super::charts::{CRD_CHART, UnpackedCharts};
use crate::k8s::tools::{KubectlCluster, NAMESPACE, ProgramFailure};
use anyhow::{Context, Result, anyhow};
use serde_json::{Value, json};
use std::path::PathBuf;

/// The errors of Helm 3 and 4 when another command is installing the same release.
const CONCURRENT_INSTALL_ERRORS: [&str; 3] = [
    "another operation (install/upgrade/rollback) is in progress",
    "release: already exists",
    "a name that is still in use",
];

/// A Helm release, which may not be installed yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct ChartRelease<'a> {
    pub(super) cluster: &'a KubectlCluster,
    pub(super) charts: &'a UnpackedCharts,
    pub(super) chart: &'static str,
    /// The user's Helm values files, which take precedence over the values that this command sets.
    pub(super) files: &'a [PathBuf],
}

impl ChartRelease<'_> {
    /// The release's values; `None` if it is not installed.
    pub(super) async fn values(&self) -> Result<Option<Value>> {
        let filter = format!("--filter=^{}$", self.chart);
        let releases = self.helm_json(&["list", &filter, "--output=json"]).await?;
        if !is_installed(&releases[0]) {
            return Ok(None);
        }
        let values = self.helm_json(&["get", "values", self.chart, "--output=json"]).await?;
        Ok(Some(if values.is_null() { json!({}) } else { values }))
    }

    /// Installs or upgrades the release. Existing values stay unless overridden.
    pub(super) async fn install(&self, values: &Value) -> Result<()> {
        let files = self.files(values)?;
        let chart = self.charts.path(self.chart);
        let mut args = vec!["upgrade", self.chart, &chart, "--install", "--reset-then-reuse-values"];
        args.extend(files.iter().map(String::as_str));
        let installed = self.cluster.helm(&args).await;
        installed
            .map(drop)
            .map_err(|error| explain_concurrent_install(error, self.cluster.name(), self.chart))
    }

    /// Renders the release's objects as YAML.
    pub(super) async fn render(&self, values: &Value) -> Result<String> {
        let files = self.files(values)?;
        let chart = self.charts.path(self.chart);
        let mut args = vec!["template", self.chart, &chart];
        if self.chart == CRD_CHART {
            // Skip schema validation: the user's values files belong to another chart, and would fail the CRD chart's
            // schema.
            args.push("--skip-schema-validation");
        }
        args.extend(files.iter().map(String::as_str));
        self.cluster.helm(&args).await
    }

    fn files(&self, values: &Value) -> Result<Vec<String>> {
        let own = self.charts.write(self.chart, values)?;
        let user_files = self.charts.values_in_utf8(self.files)?;
        Ok(std::iter::once(own).chain(user_files).map(|file| format!("--values={file}")).collect())
    }

    async fn helm_json(&self, args: &[&str]) -> Result<Value> {
        serde_json::from_str(&self.cluster.helm(args).await?).context("helm did not print JSON")
    }
}

/// The LoadBalancer Services in rendered manifests, with Helm's ownership annotations.
pub(super) fn load_balancer_services(rendered: &str, release: &str) -> Result<Vec<Value>> {
    let mut found = Vec::new();
    for document in rendered.split("\n---\n").filter(|text| text.contains("\nkind: Service\n")) {
        let mut object: Value = serde_saphyr::from_str(document.trim_start_matches("---\n"))
            .context("cannot parse the manifests that helm rendered")?;
        if object["spec"]["type"] == "LoadBalancer" {
            let marks = &mut object["metadata"]["annotations"];
            marks["meta.helm.sh/release-name"] = json!(release);
            marks["meta.helm.sh/release-namespace"] = json!(NAMESPACE);
            found.push(object);
        }
    }
    Ok(found)
}

/// Explains Helm's error for a concurrent installation, with advice. An installation that was killed causes the same error.
fn explain_concurrent_install(error: anyhow::Error, context: &str, chart: &str) -> anyhow::Error {
    let is_concurrent = |refused: &ProgramFailure| {
        CONCURRENT_INSTALL_ERRORS.iter().any(|pattern| refused.stderr.contains(pattern))
    };
    if !error.downcast_ref().is_some_and(is_concurrent) {
        return error;
    }
    anyhow!(
        "another command is installing {chart} in the context {context} at the same time, so this one has stopped. Wait until \
         that command has ended, then run this one again. If no other command runs, an earlier one was interrupted: first \
         delete Helm's record of it with `kubectl --context {context} --namespace {NAMESPACE} delete secret --selector \
         'owner=helm,name={chart},status in (pending-install,pending-upgrade,pending-rollback)'`"
    )
}

/// Whether an entry of `helm list` counts as installed. A failed first installation does not. Helm 4 also lists releases
/// that were uninstalled with `--keep-history`.
fn is_installed(release: &Value) -> bool {
    !release.is_null()
        && release["status"] != "uninstalled"
        && (release["status"] != "failed" || release["revision"] != "1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_first_installation_is_not_installed() {
        let list = |status: &str, revision: &str| json!([{"status": status, "revision": revision}]);
        assert!(!is_installed(&json!([])[0]) && !is_installed(&list("failed", "1")[0]));
        assert!(is_installed(&list("deployed", "1")[0]) && is_installed(&list("failed", "2")[0]));
    }

    #[test]
    fn an_uninstalled_release_with_kept_history_is_not_installed() {
        assert!(!is_installed(&json!({"status": "uninstalled", "revision": "3"})));
    }

    #[test]
    fn concurrent_install_error_is_explained() {
        let explain = |stderr: &str| {
            let refused = ProgramFailure { program: "helm", code: Some(1), stderr: stderr.to_owned() };
            explain_concurrent_install(refused.into(), "east", "sealane-crds").to_string()
        };
        for stderr in [
            "Error: UPGRADE FAILED: another operation (install/upgrade/rollback) is in progress",
            "Error: UPGRADE FAILED: release: already exists",
            "Error: release name check failed: cannot reuse a name that is still in use",
        ] {
            let explain = explain(stderr);
            assert!(
                explain.starts_with("another command is installing sealane-crds in the context east"),
                "{explain}"
            );
            assert!(
                explain.contains("run this one again") && explain.contains("name=sealane-crds,status in"),
                "{explain}"
            );
        }
        assert_eq!(explain("Error: Unauthorized"), "helm: Error: Unauthorized");
    }

    #[test]
    fn only_load_balancer_services_are_created_in_advance() {
        let rendered = "---\n# Source: a\napiVersion: v1\nkind: Service\nmetadata:\n  name: a\nspec:\n  type: LoadBalancer\n\
                        ---\napiVersion: v1\nkind: Service\nmetadata:\n  name: b\nspec:\n  type: ClusterIP\n\
                        ---\napiVersion: v1\nkind: Secret\nmetadata:\n  name: c\n";
        let found = load_balancer_services(rendered, "sealane-cluster").unwrap();
        assert_eq!(found.len(), 1);
        let marks = json!({
            "meta.helm.sh/release-name": "sealane-cluster",
            "meta.helm.sh/release-namespace": "sealane-system",
        });
        assert_eq!(found[0]["metadata"], json!({"name": "a", "annotations": marks}));
    }
}
