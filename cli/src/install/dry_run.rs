//! The output of `--dry-run`: the rendered charts, with their values.

use super::aws::MetadataMap;
use super::crds;
use super::options::InstallOptions;
use super::release::ChartRelease;
use crate::k8s::tools::NAMESPACE;
use anyhow::{Context, Result};
use sealane_client::output::{self, OutputFormat};
use serde::Serialize;
use serde_json::{Value, json};
use std::path::PathBuf;

/// A rendered chart, for `--dry-run`.
#[derive(Debug, Serialize)]
struct PlannedRelease {
    chart: &'static str,
    values: Value,
    manifests: String,
    /// The Admission to apply in the servers' cluster, which lets the cluster join.
    #[serde(skip_serializing_if = "Option::is_none")]
    admission: Option<Value>,
    /// The labels that the namespace needs.
    #[serde(skip_serializing_if = "MetadataMap::is_empty")]
    namespace_labels: MetadataMap,
    /// The values as YAML, for text output.
    #[serde(skip)]
    yaml: String,
}

/// Prints what would be installed, the CRDs first, and the Admission that would be written in the cluster of the servers.
pub(super) async fn print_plan(
    format: OutputFormat,
    common: &InstallOptions,
    release: ChartRelease<'_>,
    values: Value,
    admission: Option<Value>,
    namespace_labels: MetadataMap,
) -> Result<()> {
    // Pass the user's values files to the CRD chart too. A dry run only renders the charts, so the rendered CRD chart
    // installs the CRDs with a Job, which needs the image from those files.
    let files: &[PathBuf] = if common.can_be_checked() { release.files } else { &[] };
    let crds = ChartRelease { files, ..crds::release_for(&release) };
    let admission_yaml = admission.as_ref().map(serde_saphyr::to_string).transpose();
    let admission_yaml = admission_yaml.context("cannot write the Admission as YAML")?;
    let mut planned = Vec::new();
    for (release, values) in [(crds, json!({})), (release, values)] {
        let yaml = serde_saphyr::to_string(&values).context("cannot write the values as YAML")?;
        let manifests = release.render(&values).await?;
        let (chart, namespace_labels) = (release.chart, MetadataMap::new());
        planned.push(PlannedRelease { chart, values, manifests, admission: None, namespace_labels, yaml });
    }
    if let Some(last) = planned.last_mut() {
        last.admission = admission;
        last.namespace_labels = namespace_labels;
    }
    output::print(format, &planned, |planned| manifests(planned, admission_yaml.as_deref()))
}

/// Joins the rendered releases into one YAML stream that `kubectl apply` accepts. The Admission belongs in the servers'
/// cluster, so it is commented out.
fn manifests(planned: &[PlannedRelease], admission_yaml: Option<&str>) -> String {
    let comment = |yaml: &str| -> String { yaml.lines().map(|line| format!("#   {line}\n")).collect() };
    let mut text = format!("apiVersion: v1\nkind: Namespace\nmetadata:\n  name: {NAMESPACE}\n");
    for planned in planned.iter().filter(|planned| !planned.namespace_labels.is_empty()) {
        text.push_str(&format!("  labels: {}\n", json!(planned.namespace_labels)));
    }
    for PlannedRelease { chart, yaml, manifests, .. } in planned {
        let values = comment(yaml);
        text.push_str(&format!("---\n# The chart {chart} with these values:\n{values}{manifests}"));
    }
    if let Some(yaml) = admission_yaml {
        let admission = comment(yaml);
        text.push_str(&format!(
            "---\n# To let the cluster join, apply this in the cluster of the federation's servers:\n{admission}"
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dry_run_output_can_be_applied_unchanged() {
        let values = json!({"servers": {"replicas": 1}});
        let yaml = serde_saphyr::to_string(&values).unwrap();
        let manifests = "---\n# Source: a\napiVersion: v1\nkind: Secret\n".to_owned();
        let namespace_labels = MetadataMap::from_iter([("a/b".to_owned(), json!("enabled"))]);
        let planned = PlannedRelease {
            chart: "sealane-federation",
            values,
            manifests,
            admission: None,
            namespace_labels,
            yaml,
        };
        let text = super::manifests(&[planned], Some("kind: Admission\n"));
        let documents: Vec<Value> = text
            .split("---\n")
            .filter(|d| d.contains("\nkind: "))
            .map(|d| serde_saphyr::from_str(d).unwrap())
            .collect();
        let kinds: Vec<&Value> = documents.iter().map(|d| &d["kind"]).collect();
        assert_eq!(kinds, ["Namespace", "Secret"]);
        assert_eq!(documents[0]["metadata"]["labels"], json!({"a/b": "enabled"}));
        assert!(text.contains("#     replicas: 1\n"), "{text}");
        assert!(text.ends_with("servers:\n#   kind: Admission\n"), "{text}");
    }
}
