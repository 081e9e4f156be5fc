//! `sealane proxies`: lists the sidecars and gateways of a Kubernetes cluster, and whether each runs the current proxy
//! version (the one that new pods get). Also lists pods that should have a sidecar but have none.
//!
//! The data comes from `kubectl`, and its evaluation is pure.

use super::watch::Watch;
use crate::k8s::tools::{Cluster, NAMESPACE};
use anyhow::{Context, Result};
use clap::Args;
use sealane_client::exit::Failure;
use sealane_client::output::{self, Format, or_dash, quoted};
use sealane_core::labels;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The examples of `sealane proxies --help`.
pub const HELP: &str = "\
Examples:
  sealane proxies --kube-context east
  sealane proxies --kube-context east --outdated      only those that new pods do not get, with the commands that replace them
  sealane proxies --kube-context east --outdated --watch      see how a rollout replaces them
  sealane proxies --kube-context east --outdated -o json | jq -r '.proxies[].command'

The command runs kubectl, with your kubeconfig. It compares images by name and tag, or by digest. It does not see that \
a tag stands for another image than before.";

/// The agent's flag for the sidecar image.
const SIDECAR_IMAGE: &str = "--sidecar-image=";
/// The advice for pods that no rollout replaces.
const ALONE: &str = "\n\nno command replaces some of these pods, such as those of a Job: they get the version of today \
     when they are recreated";
/// The labels of all gateway pods.
const GATEWAY: [(&str, &str); 2] =
    [("app.kubernetes.io/name", "sealane"), ("app.kubernetes.io/component", "gateway")];

/// Arguments of `sealane proxies`.
#[derive(Debug, Args)]
pub struct ProxiesArgs {
    /// The kubeconfig context of the cluster.
    #[arg(long, value_name = "CONTEXT")]
    pub kube_context: String,
    /// Show only proxies whose version differs from the one that new pods get, and how to replace them.
    #[arg(long)]
    pub outdated: bool,
    /// The watch options.
    #[command(flatten)]
    pub watch: Watch,
}

/// The proxies of a cluster.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Proxies {
    /// The images that new pods get.
    #[serde(rename = "new_pods")]
    new: Images,
    proxies: Vec<Proxy>,
}

/// The proxy images for new pods.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Images {
    /// Absent if the agent injects no sidecars.
    sidecar: Option<String>,
    /// Absent if the cluster has no gateways.
    gateway: Option<String>,
}

/// One sidecar or gateway.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Proxy {
    role: Role,
    namespace: String,
    pod: String,
    /// Absent if the pod should have a sidecar, but has none.
    image: Option<String>,
    /// Whether a new pod would get the same version; absent if it would get no proxy.
    current: Option<bool>,
    /// The command that updates the pod to the current version, if there is one.
    command: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Role {
    Sidecar,
    Gateway,
}

/// Shows the proxies of a cluster.
///
/// # Errors
/// Fails if kubectl fails, or Sealane is not installed in the cluster.
pub async fn run(args: &ProxiesArgs, format: Format) -> Result<()> {
    args.watch.show(async || once(args, format).await).await
}

async fn once(args: &ProxiesArgs, format: Format) -> Result<()> {
    let cluster = Cluster::new(&args.kube_context);
    let workloads =
        cluster.get(&["statefulsets,deployments", "--selector=app.kubernetes.io/name=sealane"]).await?;
    let Some(new) = Images::of(&workloads) else {
        let context = &args.kube_context;
        let said = format!("the cluster of the context {context} has no agent in the namespace {NAMESPACE}");
        return Err(Failure::NotFound(said).into());
    };
    // Skip finished pods, which stay listed until they are deleted.
    let running = "--field-selector=status.phase!=Succeeded,status.phase!=Failed";
    let pods = cluster.kubectl(&["get", "pods", "--all-namespaces", running, "--output=json"], b"").await?;
    // Parse only the needed fields: a cluster may have very many pods.
    let pods: Pods = serde_json::from_str(&pods).context("kubectl did not print a list of pods")?;
    let asking = format!("--selector={}=enabled", labels::LABEL);
    let asking = cluster.kubectl(&["get", "namespaces", &asking, "--output=name"], b"").await?;
    let asking = asking.lines().filter_map(|name| name.strip_prefix("namespace/")).collect();
    let mut found = Proxies::of(new, &pods.items, &asking, &args.kube_context);
    if args.outdated {
        found.proxies.retain(|proxy| proxy.current == Some(false));
    }
    output::print(format, &found, |found| text(found, args.outdated))
}

impl Images {
    /// Reads the images from Sealane's workloads; `None` if there is no agent.
    fn of(workloads: &Value) -> Option<Self> {
        let find = |kind: &str, name: &str| {
            let items = workloads["items"].as_array()?;
            let found = items.iter().find(|item| item["kind"] == kind && item["metadata"]["name"] == name)?;
            found["spec"]["template"]["spec"]["containers"].get(0)
        };
        let arguments = find("StatefulSet", "sealane-agent")?["args"].as_array();
        let arguments = arguments.into_iter().flatten().filter_map(Value::as_str);
        let sidecar = arguments.filter_map(|argument| argument.strip_prefix(SIDECAR_IMAGE)).next_back();
        // The first release runs gateways as a StatefulSet, which is removed once the Deployment is ready.
        let gateway = ["Deployment", "StatefulSet"].iter().find_map(|kind| find(kind, "sealane-gateway"));
        Some(Images {
            sidecar: sidecar.map(str::to_owned),
            gateway: gateway.and_then(|container| container["image"].as_str()).map(str::to_owned),
        })
    }
}

/// The relevant part of the output of `kubectl get pods`.
#[derive(Debug, Deserialize)]
struct Pods {
    items: Vec<Pod>,
}

#[derive(Debug, Deserialize)]
struct Pod {
    metadata: Metadata,
    spec: Spec,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    name: String,
    namespace: String,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
    #[serde(default)]
    owner_references: Vec<Owner>,
    deletion_timestamp: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Owner {
    api_version: String,
    kind: String,
    name: String,
    #[serde(default)]
    controller: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    containers: Vec<Container>,
    #[serde(default)]
    init_containers: Vec<Container>,
}

#[derive(Debug, Deserialize)]
struct Container {
    name: String,
    #[serde(default)]
    image: String,
}

impl Proxies {
    /// Finds the proxies among a cluster's pods, given the namespaces that have injection enabled.
    fn of(new: Images, pods: &[Pod], asking: &BTreeSet<&str>, context: &str) -> Self {
        let staying = pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
        let proxies = staying.filter_map(|pod| Proxy::of(&new, pod, asking, context)).collect();
        Proxies { new, proxies }
    }
}

impl Proxy {
    /// The proxy of a pod, if it has or should have one.
    fn of(new: &Images, pod: &Pod, asking: &BTreeSet<&str>, context: &str) -> Option<Self> {
        let Metadata { name, namespace, labels, .. } = &pod.metadata;
        let sidecar = pod.spec.init_containers.iter().find(|container| container.name == labels::PROXY);
        let is_gateway = namespace == NAMESPACE
            && GATEWAY.iter().all(|(key, said)| labels.get(*key).is_some_and(|l| l == said));
        let (role, container, usual) = match sidecar {
            Some(container) => (Role::Sidecar, Some(container), &new.sidecar),
            None if is_gateway => {
                (Role::Gateway, Some(pod.spec.containers.iter().find(|c| c.name == "gateway")?), &new.gateway)
            }
            None if new.sidecar.is_some() && lacks_sidecar(&pod.metadata, asking) => {
                (Role::Sidecar, None, &new.sidecar)
            }
            None => return None,
        };
        let image = container.map(|container| container.image.clone());
        let is_usual =
            |usual: &String| image.as_deref().is_some_and(|image| version(usual) == version(image));
        let current = usual.as_ref().map(is_usual);
        let command = || {
            let kubectl = format!("kubectl --context {} --namespace {namespace}", quoted(context));
            // Kubernetes replaces gateways by itself. `rollout status` shows what blocks that.
            let what = match role {
                Role::Sidecar => format!("restart {}", workload(&pod.metadata)?),
                Role::Gateway => "status deployment/sealane-gateway".to_owned(),
            };
            Some(format!("{kubectl} rollout {what}"))
        };
        Some(Proxy {
            role,
            namespace: namespace.clone(),
            pod: name.clone(),
            image,
            current,
            command: if current == Some(false) { command() } else { None },
        })
    }
}

/// Whether a pod requests a sidecar, but has neither one nor an annotation that says why. Then no agent answered when it
/// started.
fn lacks_sidecar(pod: &Metadata, asking: &BTreeSet<&str>) -> bool {
    let asks = match pod.labels.get(labels::LABEL) {
        Some(own) => own == "enabled",
        None => asking.contains(pod.namespace.as_str()),
    };
    let is_told = [labels::STATUS, labels::MIRROR].iter().any(|name| pod.annotations.contains_key(*name));
    asks && !is_told && ![NAMESPACE, "kube-system"].contains(&pod.namespace.as_str())
}

/// The image name and tag, without the registry, which clusters may rewrite.
fn version(image: &str) -> &str {
    image.rsplit('/').next().unwrap_or(image)
}

/// The workload that owns the pod, in the form that `kubectl rollout restart` takes.
fn workload(pod: &Metadata) -> Option<String> {
    let owner = pod.owner_references.iter().find(|owner| owner.controller)?;
    if !owner.api_version.starts_with("apps/") {
        return None;
    }
    match owner.kind.as_str() {
        "StatefulSet" => Some(format!("statefulset/{}", owner.name)),
        "DaemonSet" => Some(format!("daemonset/{}", owner.name)),
        // A Deployment's ReplicaSet is named after the Deployment and its template hash.
        "ReplicaSet" => {
            let hash = pod.labels.get("pod-template-hash")?;
            let deployment = owner.name.strip_suffix(hash.as_str())?.strip_suffix('-')?;
            Some(format!("deployment/{deployment}"))
        }
        _ => None,
    }
}

fn text(found: &Proxies, outdated: bool) -> String {
    let Proxies { new, proxies } = found;
    let said = |image: &Option<String>| image.clone().unwrap_or_else(|| "none".to_owned());
    let mut text =
        format!("new pods get\n  sidecar  {}\n  gateway  {}\n\n", said(&new.sidecar), said(&new.gateway));
    if proxies.is_empty() {
        text.push_str(if outdated { "no proxy is outdated" } else { "no proxy runs in a pod" });
        return text;
    }
    let row = |proxy: &Proxy| {
        let role = if proxy.role == Role::Sidecar { "sidecar" } else { "gateway" };
        let current = proxy.current.map(|current| if current { "yes" } else { "no" });
        let image = proxy.image.clone().unwrap_or_else(|| "none".to_owned());
        [role.to_owned(), proxy.namespace.clone(), proxy.pod.clone(), image, or_dash(current)]
    };
    text.push_str(&output::table(["proxy", "namespace", "pod", "image", "current"], proxies.iter().map(row)));
    let old = || proxies.iter().filter(|proxy| proxy.current == Some(false));
    let commands: BTreeSet<&str> = old().filter_map(|proxy| proxy.command.as_deref()).collect();
    if !commands.is_empty() {
        text.push_str("\n\nto replace the pods that are not current");
    }
    commands.iter().for_each(|command| text.push_str(&format!("\n  {command}")));
    if old().any(|proxy| proxy.command.is_none()) {
        text.push_str(ALONE);
    }
    text
}

#[cfg(test)]
mod tests;
