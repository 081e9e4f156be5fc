//! Locates and renders the Helm charts, and generates files from them (golden renders, README tables).
//!
//! The generated files are committed, and a test regenerates and compares them. `--bin charts -- update` writes them.

pub mod golden;
pub mod packages;

pub use sealane_lab::repository::{CHARTS, chart as path, chart_readme as readme, root, variants};

use crate::kubernetes::GOGC_ENV;
use crate::tools::HELM;
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::process::Command;

/// The namespace in which the charts are installed.
pub const NAMESPACE: &str = "sealane-system";

/// The Helm value that makes the chart `sealane-cluster` render its pre-uninstall cleanup Job. An installed release has that
/// Job, but `helm template` omits it by default.
pub const RELEASE: &str = "cleanup.always=true";
/// The value with which the chart `sealane-crds` renders the CRDs, and not the Job that installs them.
pub const WITHOUT_JOB: &str = "job.enabled=false";

/// Runs Helm and returns its output.
///
/// # Errors
/// Fails with Helm's stderr.
pub fn helm(arguments: &[&str]) -> Result<String> {
    let out = Command::new(HELM.path()?)
        .args(arguments)
        .env_remove("KUBECONFIG")
        .env(GOGC_ENV.0, GOGC_ENV.1)
        .output()
        .context("helm")?;
    if !out.status.success() {
        bail!("helm {}: {}", arguments.join(" "), String::from_utf8_lossy(&out.stderr).trim());
    }
    String::from_utf8(out.stdout).context("helm writes no text")
}

/// Renders a chart with an optional values file and individual `--set` values.
///
/// # Errors
/// Fails if Helm rejects the chart or values.
pub fn render(chart: &str, variant: Option<&str>, set: &[&str]) -> Result<String> {
    let directory = path(chart).to_string_lossy().into_owned();
    let file = variant.map(|v| format!("{directory}/{v}.yaml"));
    let mut arguments = vec!["template", "sealane", &directory, "--namespace", NAMESPACE];
    if let Some(file) = &file {
        arguments.extend(["--values", file]);
    }
    for value in set {
        arguments.extend(["--set", value]);
    }
    helm(&arguments)
}

/// Parses rendered YAML into Kubernetes objects.
///
/// # Errors
/// Fails if a document is not YAML.
pub fn objects(render: &str) -> Result<Vec<Value>> {
    let documents = render.split("\n---\n").map(|d| d.trim_start_matches("---\n"));
    let objects = documents.map(|d| Ok(serde_saphyr::from_str::<Value>(d)?)).collect::<Result<Vec<_>>>()?;
    Ok(objects.into_iter().filter(|o| !o.is_null()).collect())
}

/// The pod spec of a workload object, or null if it has none.
#[must_use]
pub fn pod(object: &Value) -> &Value {
    let spec = &object["spec"];
    let spec = if object["kind"] == "CronJob" { &spec["jobTemplate"]["spec"] } else { spec };
    &spec["template"]["spec"]
}

/// The container specifications of an object: init containers first.
#[must_use]
pub fn containers(object: &Value) -> Vec<&Value> {
    let spec = pod(object);
    let of = |key: &str| spec[key].as_array().into_iter().flatten();
    of("initContainers").chain(of("containers")).collect()
}
