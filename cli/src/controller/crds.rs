//! `sealane kubernetes crds`: installs CustomResourceDefinitions where Helm could not ask the cluster which ones it has.
//!
//! Law: a newer schema is never lowered, and what somebody else installed stays unless the caller says otherwise. What is
//! to be done ([`decide`]) is a function of the CRD that is there and of the one that was given; it is written at the version
//! that was read. The templates of the chart `sealane-crds` decide the same where Helm can ask.

mod decide;
mod schema_version;

use crate::k8s::ask;
use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use decide::{CHART, Crd, Mode, Step, decide};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams};
use kube::{Api, Client};
use sealane_agent_k8s::Kubernetes;
use sealane_agent_k8s::object::Object;
use sealane_core::name::Namespace;
use sealane_core::text::encoding::decode_strict;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often somebody else may be faster.
const TRIES: usize = 5;
/// How long the API server may take until it serves a new kind.
const SERVED: Duration = Duration::from_secs(30);
/// How often it is asked for that.
const LOOK: Duration = Duration::from_millis(200);

/// `sealane kubernetes crds`.
#[derive(Debug, Args)]
pub struct CrdsArgs {
    /// A file with a CustomResourceDefinition, for a cluster where nobody else installed it; several are possible.
    #[arg(long, value_name = "FILE", required_unless_present = "always")]
    pub auto: Vec<PathBuf>,
    /// The same, and what somebody else installed is replaced too. Where it is newer, the command fails.
    #[arg(long, value_name = "FILE")]
    pub always: Vec<PathBuf>,
    /// How the API server is reached [default: as a pod of the cluster].
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// The context of --kubeconfig [default: its current one].
    #[arg(long, requires = "kubeconfig")]
    pub kube_context: Option<String>,
}

/// Installs each file's CustomResourceDefinition, or leaves the one that is there.
///
/// # Errors
/// When a file is none, the API server refuses it, or `--always` would lower a schema.
pub async fn crds(args: CrdsArgs) -> Result<()> {
    let kubernetes = Kubernetes {
        kubeconfig: args.kubeconfig,
        context: args.kube_context,
        namespace: Namespace::parse("default")?,
        replica: String::new(),
    };
    let definitions = Definitions::new(sealane_agent_k8s::client(&kubernetes).await?);
    let auto = args.auto.iter().map(|file| (file, Mode::Auto));
    for (file, mode) in auto.chain(args.always.iter().map(|file| (file, Mode::Always))) {
        let given = read(file)?;
        definitions.install(&given, mode).await.with_context(|| given.name.clone())?;
    }
    Ok(())
}

/// A CustomResourceDefinition of a file.
struct Given {
    name: String,
    crd: Crd,
    whole: Value,
}

fn read(file: &Path) -> Result<Given> {
    let bytes = std::fs::read(file).with_context(|| format!("can not read {}", file.display()))?;
    let text = decode_strict(&bytes).with_context(|| file.display().to_string())?;
    given(&text).with_context(|| file.display().to_string())
}

fn given(text: &str) -> Result<Given> {
    let mut whole: Value = serde_saphyr::from_str(text).context("it is not one YAML document")?;
    ensure!(whole["kind"] == "CustomResourceDefinition", "it holds no CustomResourceDefinition");
    let metadata: ObjectMeta = serde_json::from_value(whole["metadata"].clone()).context("metadata")?;
    let name = metadata.name.clone().context("metadata.name is missing")?;
    // A file that no chart rendered bears no labels of one. By them the next call knows what it may bring up to date.
    for (label, value) in CHART {
        whole["metadata"]["labels"][label] = json!(value);
    }
    if metadata.annotations.is_none() {
        whole["metadata"]["annotations"] = json!({});
    }
    Ok(Given { name, crd: Crd::of(&metadata), whole })
}

/// The definitions that the API server has.
struct Definitions(Api<Object>, ApiResource);

impl Definitions {
    fn new(client: Client) -> Self {
        let kind = GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
        let resource = ApiResource::from_gvk_with_plural(&kind, "customresourcedefinitions");
        Definitions(Api::all_with(client, &resource), resource)
    }

    async fn install(&self, given: &Given, mode: Mode) -> Result<()> {
        let name = &given.name;
        for _ in 0..TRIES {
            let there = ask("read it", self.0.get_opt(name)).await?.flatten();
            let known = there.as_ref().map(|object| Crd::of(&object.metadata));
            let step = decide(known.as_ref(), &given.crd, mode)?;
            let version = there.and_then(|object| object.metadata.resource_version);
            let written = match &step {
                Step::Leave(why) => {
                    tracing::info!(name, why = %why, "left as it is");
                    return Ok(());
                }
                Step::Create => self.create(&given.whole).await?,
                Step::Replace => self.patch(name, &replacement(&given.whole, version)).await?,
                Step::Mark => self.patch(name, &marks(&given.whole, version)).await?,
            };
            if written {
                self.served(name).await?;
                tracing::info!(name, "{step}");
                return Ok(());
            }
        }
        bail!("somebody else changed it {TRIES} times while it was being installed")
    }

    /// Whether it was made; false where somebody else was faster.
    async fn create(&self, crd: &Value) -> Result<bool> {
        let object: DynamicObject = serde_json::from_value(crd.clone()).context("it is no object")?;
        let all: Api<DynamicObject> = Api::all_with(self.0.clone().into_client(), &self.1);
        Ok(ask("make it", all.create(&PostParams::default(), &object)).await?.is_some())
    }

    /// Whether it was changed; false where somebody else was faster.
    async fn patch(&self, name: &str, change: &Value) -> Result<bool> {
        let change = Patch::Merge(change);
        Ok(ask("change it", self.0.patch(name, &PatchParams::default(), &change)).await?.is_some())
    }

    /// Waits until objects of the kind can be made: what is applied next may be one.
    async fn served(&self, name: &str) -> Result<()> {
        let deadline = Instant::now() + SERVED;
        loop {
            let there = ask("read it", self.0.get_opt(name)).await?.flatten();
            if there.is_some_and(|object| is_served(&object.data["status"]["conditions"])) {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "the API server does not serve it within {} s",
                SERVED.as_secs()
            );
            sleep(LOOK).await;
        }
    }
}

fn is_served(conditions: &Value) -> bool {
    let mut conditions = conditions.as_array().into_iter().flatten();
    conditions.any(|c| c["type"] == "Established" && c["status"] == "True")
}

/// What makes a CRD the given one, at the version that was read. Labels and annotations of others stay.
fn replacement(given: &Value, version: Option<String>) -> Value {
    let mut spec = given["spec"].clone();
    // A patch merges: what the given one has not would stay.
    spec["conversion"].take();
    let metadata = &given["metadata"];
    let metadata = json!({
        "resourceVersion": version, "labels": metadata["labels"], "annotations": metadata["annotations"],
    });
    json!({"metadata": metadata, "spec": spec})
}

/// What keeps tools from pruning a CRD, and nothing else.
fn marks(given: &Value, version: Option<String>) -> Value {
    json!({"metadata": {"resourceVersion": version, "annotations": given["metadata"]["annotations"]}})
}

#[cfg(test)]
mod tests;
