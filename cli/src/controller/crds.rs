//! `sealane kubernetes crds`: installs CustomResourceDefinitions when Helm cannot look up the existing ones.
//!
//! Invariant: a newer schema is never downgraded, and another product's CRD stays unless `--always` is given. The decision
//! is a pure function of the existing and the given CRD, and is written with the resourceVersion that was read. The
//! templates of the chart `sealane-crds` make the same decision when Helm has cluster access.

mod decide;
mod schema_version;

use crate::k8s::KubeconfigArgs;
use crate::k8s::unless_conflict;
use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use decide::{CHART_LABELS, CrdAction, CrdInstallMode, CrdState, decide};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams};
use kube::{Api, Client};
use sealane_agent_k8s::object::LenientObject;
use sealane_core::text::encoding::decode_strict;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The maximum number of attempts after write conflicts.
const MAX_ATTEMPTS: usize = 5;
/// How long a new CRD may take to become established.
const ESTABLISHED_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between checks of whether a new CRD is established.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `sealane kubernetes crds`.
#[derive(Debug, Args)]
pub struct CrdsArgs {
    /// A file with a CustomResourceDefinition to install, unless another product has installed it. Repeat the option for
    /// several files.
    #[arg(long, value_name = "FILE", required_unless_present = "always")]
    pub auto: Vec<PathBuf>,
    /// Like --auto, but also replace another product's CRD. The command fails if the installed one is newer.
    #[arg(long, value_name = "FILE")]
    pub always: Vec<PathBuf>,
    /// The cluster. In a pod, the default is the pod's own.
    #[command(flatten)]
    pub access: KubeconfigArgs,
}

/// Installs each file's CustomResourceDefinition, or keeps the existing one.
///
/// # Errors
/// Fails if a file is not a CRD, the API server refuses it, or `--always` would downgrade a schema.
pub async fn crds(args: CrdsArgs) -> Result<()> {
    let definitions = CrdApi::new(args.access.client_or_in_cluster().await?);
    let auto = args.auto.iter().map(|file| (file, CrdInstallMode::Auto));
    for (file, mode) in auto.chain(args.always.iter().map(|file| (file, CrdInstallMode::Always))) {
        let desired = read(file)?;
        definitions.install(&desired, mode).await.with_context(|| desired.name.clone())?;
    }
    Ok(())
}

/// A CustomResourceDefinition from a file.
struct CrdFile {
    name: String,
    crd: CrdState,
    object: Value,
}

fn read(file: &Path) -> Result<CrdFile> {
    let bytes = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let text = decode_strict(&bytes).with_context(|| file.display().to_string())?;
    parse_crd(&text).with_context(|| file.display().to_string())
}

fn parse_crd(text: &str) -> Result<CrdFile> {
    let mut object: Value = serde_saphyr::from_str(text).context("expected a single YAML document")?;
    ensure!(object["kind"] == "CustomResourceDefinition", "it is not a CustomResourceDefinition");
    let metadata: ObjectMeta = serde_json::from_value(object["metadata"].clone()).context("metadata")?;
    let name = metadata.name.clone().context("metadata.name is missing")?;
    // Add the labels of the chart `sealane-crds`, also to files that the chart did not render. The next run recognizes its
    // own CRDs by these labels.
    for (label, value) in CHART_LABELS {
        object["metadata"]["labels"][label] = json!(value);
    }
    if metadata.annotations.is_none() {
        object["metadata"]["annotations"] = json!({});
    }
    Ok(CrdFile { name, crd: CrdState::of(&metadata), object })
}

/// The cluster's CustomResourceDefinitions.
struct CrdApi(Api<LenientObject>, ApiResource);

impl CrdApi {
    fn new(client: Client) -> Self {
        let kind = GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
        let resource = ApiResource::from_gvk_with_plural(&kind, "customresourcedefinitions");
        CrdApi(Api::all_with(client, &resource), resource)
    }

    async fn install(&self, desired: &CrdFile, mode: CrdInstallMode) -> Result<()> {
        let name = &desired.name;
        for _ in 0..MAX_ATTEMPTS {
            let existing = unless_conflict("read it", self.0.get_opt(name)).await?.flatten();
            let current = existing.as_ref().map(|object| CrdState::of(&object.metadata));
            let step = decide(current.as_ref(), &desired.crd, mode)?;
            let version = existing.and_then(|object| object.metadata.resource_version);
            let written = match &step {
                CrdAction::Leave(why) => {
                    tracing::info!(name, why = %why, "left unchanged");
                    return Ok(());
                }
                CrdAction::Create => self.create(&desired.object).await?,
                CrdAction::Replace => self.patch(name, &replace_patch(&desired.object, version)).await?,
                CrdAction::Annotate => self.patch(name, &annotations_patch(&desired.object, version)).await?,
            };
            if written {
                self.wait_established(name).await?;
                tracing::info!(name, "{step}");
                return Ok(());
            }
        }
        bail!("it was modified concurrently {MAX_ATTEMPTS} times during the installation")
    }

    /// Creates a CRD. Returns false on a conflict.
    async fn create(&self, crd: &Value) -> Result<bool> {
        let object: DynamicObject = serde_json::from_value(crd.clone()).context("it is not an object")?;
        let all: Api<DynamicObject> = Api::all_with(self.0.clone().into_client(), &self.1);
        Ok(unless_conflict("create it", all.create(&PostParams::default(), &object)).await?.is_some())
    }

    /// Patches a CRD. Returns false on a conflict.
    async fn patch(&self, name: &str, change: &Value) -> Result<bool> {
        let change = Patch::Merge(change);
        Ok(unless_conflict("change it", self.0.patch(name, &PatchParams::default(), &change))
            .await?
            .is_some())
    }

    /// Waits until the CRD is established, since the next applied object may be of its kind.
    async fn wait_established(&self, name: &str) -> Result<()> {
        let deadline = Instant::now() + ESTABLISHED_TIMEOUT;
        loop {
            let existing = unless_conflict("read it", self.0.get_opt(name)).await?.flatten();
            if existing.is_some_and(|object| is_established(&object.data["status"]["conditions"])) {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "the API server did not start serving it within {} s",
                ESTABLISHED_TIMEOUT.as_secs()
            );
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn is_established(conditions: &Value) -> bool {
    let mut conditions = conditions.as_array().into_iter().flatten();
    conditions.any(|c| c["type"] == "Established" && c["status"] == "True")
}

/// The merge patch that replaces a CRD at the resourceVersion that was read. Other labels and annotations stay.
fn replace_patch(desired: &Value, version: Option<String>) -> Value {
    let mut spec = desired["spec"].clone();
    // Set a missing `spec.conversion` to null: a merge patch would otherwise keep the existing value.
    spec["conversion"].take();
    let metadata = &desired["metadata"];
    let metadata = json!({
        "resourceVersion": version, "labels": metadata["labels"], "annotations": metadata["annotations"],
    });
    json!({"metadata": metadata, "spec": spec})
}

/// The patch with only the annotations that keep tools from pruning a CRD.
fn annotations_patch(desired: &Value, version: Option<String>) -> Value {
    json!({"metadata": {"resourceVersion": version, "annotations": desired["metadata"]["annotations"]}})
}

#[cfg(test)]
mod tests;
