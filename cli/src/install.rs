//! Installs Sealane in existing clusters, with the charts that are built into the program.
//!
//! Invariant: every step is idempotent. The steps run helm and kubectl, as a user would, with arguments that are a function
//! of the cluster's state. No secret leaves the cluster that it belongs to.

mod admission;
mod aws;
mod charts;
mod cidr_overlap;
mod client_only;
mod cluster;
pub mod cluster_add;
mod crds;
mod dns_setup;
mod expose;
mod lanes;
mod membership;
mod orphaned_gateways;
mod platform;
mod release;
mod rollout;
mod servers;

pub(crate) use admission::delete_managed;
pub use cluster::run as cluster;
pub use expose::Expose;
pub(crate) use platform::Platform;
pub use servers::{HELP as SERVERS_HELP, InstallArgs, run as federation};

use crate::k8s::tools::{KubectlCluster, NAMESPACE, ProgramFailure};
use anyhow::{Context, Result, ensure};
use aws::MetadataMap;
use clap::Args;
use release::ChartRelease;
use sealane_client::output::{self, OutputFormat, print_progress};
use serde::Serialize;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// The options that all installations share.
#[derive(Debug, Default, Args)]
pub struct InstallOptions {
    /// How other clusters reach the installed programs [default: load-balancer if the cluster runs in a cloud, else
    /// node-port].
    #[arg(long, value_enum, value_name = "HOW", requires = "kube_context")]
    pub expose: Option<Expose>,
    /// A file with values for the chart, which override those of this command. Repeat the option for several files.
    #[arg(long, value_name = "FILE", requires = "kube_context")]
    pub values: Vec<PathBuf>,
    /// Change nothing, and print what would be installed: the chart's values as comments, and the manifests.
    #[arg(long)]
    pub dry_run: bool,
    /// Install even if the platform is unsupported (such as EKS Fargate or AKS Automatic) or cannot be detected.
    #[arg(long, requires = "kube_context")]
    pub skip_platform_check: bool,
}

impl InstallOptions {
    /// Rejects unreadable values files before anything changes.
    fn ensure_readable(&self) -> Result<()> {
        // Skip URLs, which Helm also accepts as values files.
        let files = self.values.iter().filter(|path| !path.to_string_lossy().contains("://"));
        for path in files {
            readable(path).with_context(|| format!("--values {}", path.display()))?;
        }
        Ok(())
    }

    /// Whether there are values files that Helm can read twice. A pipe can be read only once.
    fn can_be_checked(&self) -> bool {
        !self.values.is_empty() && self.values.iter().all(|path| path.is_file())
    }

    /// Rejects a dry run that needs the addresses of load balancers that do not exist yet.
    fn ensure_not_dry_run(&self, value: &str) -> Result<()> {
        ensure!(
            !self.dry_run,
            "the load balancers do not exist yet, so their addresses are not known: state {value} in a \
             file for --values, and give --expose none"
        );
        Ok(())
    }
}

/// Checks that a file is readable without reading its content, since a pipe can be read only once.
fn readable(path: &Path) -> Result<()> {
    let metadata = std::fs::metadata(path)?;
    ensure!(!metadata.is_dir(), "it is a directory");
    if metadata.is_file() {
        std::fs::File::open(path)?;
    }
    Ok(())
}

/// Runs a step. Its name goes to standard error, and into the error if it fails.
async fn step<T>(what: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    print_progress(what);
    work.await.with_context(|| format!("cannot {what}"))
}

/// Creates the namespace if it is missing.
async fn ensure_namespace(cluster: &KubectlCluster) -> Result<()> {
    let namespace = format!("namespace/{NAMESPACE}");
    let kubectl_args = ["get", &namespace, "--ignore-not-found", "--output=name"];
    if !cluster.kubectl(&kubectl_args, b"").await?.is_empty() {
        return Ok(());
    }
    let already_exists = |refused: &ProgramFailure| refused.stderr.contains("(AlreadyExists)");
    match cluster.kubectl(&["create", "namespace", NAMESPACE], b"").await {
        // Ignore "already exists": a concurrent command created the namespace first.
        Err(error) if error.downcast_ref().is_some_and(already_exists) => Ok(()),
        made => made.map(drop),
    }
}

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
async fn print_plan(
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
    fn a_values_file_that_cannot_be_read_is_named_before_anything_changes() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("values.yaml");
        std::fs::write(&file, "a: 1").unwrap();
        let check = |path: &Path| {
            let url = PathBuf::from("https://example.org/values.yaml");
            let common = InstallOptions { values: vec![url, path.to_owned()], ..InstallOptions::default() };
            common.ensure_readable().map_err(|error| format!("{error:#}"))
        };
        assert_eq!(check(&file), Ok(()));
        let missing = directory.path().join("nope.yaml");
        let refused = check(&missing).unwrap_err();
        assert!(refused.starts_with(&format!("--values {}: ", missing.display())), "{refused}");
        assert!(check(directory.path()).unwrap_err().ends_with(": it is a directory"));
    }

    #[test]
    fn only_files_that_can_be_read_twice_are_checked_first() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("values.yaml");
        std::fs::write(&file, "a: 1").unwrap();
        let check = |values: &[&Path]| {
            let values = values.iter().map(|path| path.to_path_buf()).collect();
            InstallOptions { values, ..InstallOptions::default() }.can_be_checked()
        };
        assert!(check(&[&file]) && !check(&[]));
        assert!(!check(&[&file, Path::new("/dev/null")]));
    }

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
