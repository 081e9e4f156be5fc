//! `sealane proxies`: which sidecars and gateways of a Kubernetes cluster run the proxy that new pods get, and which an older one.
//! A pod that should have a sidecar and has none is listed too.
//!
//! `kubectl` says what runs; what follows from that is pure.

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

/// The examples of `--help`.
pub const HELP: &str = "\
Examples:
  sealane proxies --kube-context east
  sealane proxies --kube-context east --outdated      only those that new pods do not get, with the commands that replace them
  sealane proxies --kube-context east --outdated --watch      see how a rollout replaces them
  sealane proxies --kube-context east --outdated -o json | jq -r '.proxies[].command'

The command runs kubectl, with your kubeconfig. It compares images by name and tag, or by digest. It does not see that \
a tag stands for another image than before.";

/// What a sidecar's image is told to the agent by.
const SIDECAR_IMAGE: &str = "--sidecar-image=";
/// What to do with pods that no rollout replaces.
const ALONE: &str = "\n\nno command replaces some of these pods, such as those of a Job: they get the version of today when \
                     somebody makes them anew";
/// What all pods of a gateway have in common.
const GATEWAY: [(&str, &str); 2] =
    [("app.kubernetes.io/name", "sealane"), ("app.kubernetes.io/component", "gateway")];

/// `sealane proxies`.
#[derive(Debug, Args)]
pub struct ProxiesArgs {
    /// The kubeconfig context of the cluster.
    #[arg(long, value_name = "CONTEXT")]
    pub kube_context: String,
    /// Show only proxies of another version than new pods get, and how to replace them.
    #[arg(long)]
    pub outdated: bool,
    /// Whether to ask again and again.
    #[command(flatten)]
    pub watch: Watch,
}

/// The proxies of a cluster.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Proxies {
    /// The images that new pods get today.
    #[serde(rename = "new_pods")]
    new: Images,
    proxies: Vec<Proxy>,
}

/// What new pods get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Images {
    /// Absent where the agent adds no sidecars.
    sidecar: Option<String>,
    /// Absent where the cluster has no gateways.
    gateway: Option<String>,
}

/// One of them.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Proxy {
    role: Role,
    namespace: String,
    pod: String,
    /// Absent where the pod should have a sidecar, and has none.
    image: Option<String>,
    /// Whether a new pod would get the same version; absent where it would get none.
    current: Option<bool>,
    /// What gives the pod the version of today, where that is one command.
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
/// When kubectl refuses, or Sealane is not installed there.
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
    // Pods that have ended stay in the list until somebody deletes them.
    let running = "--field-selector=status.phase!=Succeeded,status.phase!=Failed";
    let pods = cluster.kubectl(&["get", "pods", "--all-namespaces", running, "--output=json"], b"").await?;
    // Of each pod only what is needed is kept: a cluster may have very many.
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
    /// Reads them from the workloads of Sealane; `None` where there is no agent.
    fn of(workloads: &Value) -> Option<Self> {
        let find = |kind: &str, name: &str| {
            let items = workloads["items"].as_array()?;
            let found = items.iter().find(|item| item["kind"] == kind && item["metadata"]["name"] == name)?;
            found["spec"]["template"]["spec"]["containers"].get(0)
        };
        let arguments = find("StatefulSet", "sealane-agent")?["args"].as_array();
        let arguments = arguments.into_iter().flatten().filter_map(Value::as_str);
        let sidecar = arguments.filter_map(|argument| argument.strip_prefix(SIDECAR_IMAGE)).next_back();
        // The first version had a StatefulSet, which goes when the Deployment is ready.
        let gateway = ["Deployment", "StatefulSet"].iter().find_map(|kind| find(kind, "sealane-gateway"));
        Some(Images {
            sidecar: sidecar.map(str::to_owned),
            gateway: gateway.and_then(|container| container["image"].as_str()).map(str::to_owned),
        })
    }
}

/// What `kubectl get pods` prints, as far as it matters.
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
    /// The proxies among the pods of a cluster that is reached by this context, where these namespaces ask for sidecars.
    fn of(new: Images, pods: &[Pod], asking: &BTreeSet<&str>, context: &str) -> Self {
        let staying = pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
        let proxies = staying.filter_map(|pod| Proxy::of(&new, pod, asking, context)).collect();
        Proxies { new, proxies }
    }
}

impl Proxy {
    /// The proxy of a pod, where it has one.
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
            // Kubernetes replaces gateways by itself: who waits sees what keeps it from that.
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

/// Whether a pod without a sidecar asks for one, and nobody wrote why it has none: no agent answered when it started.
fn lacks_sidecar(pod: &Metadata, asking: &BTreeSet<&str>) -> bool {
    let asks = match pod.labels.get(labels::LABEL) {
        Some(own) => own == "enabled",
        None => asking.contains(pod.namespace.as_str()),
    };
    let is_told = [labels::STATUS, labels::MIRROR].iter().any(|name| pod.annotations.contains_key(*name));
    asks && !is_told && ![NAMESPACE, "kube-system"].contains(&pod.namespace.as_str())
}

/// What tells two versions of one image apart, wherever it came from: clusters may rewrite the registry.
fn version(image: &str) -> &str {
    image.rsplit('/').next().unwrap_or(image)
}

/// What makes the pod, as `kubectl rollout restart` takes it.
fn workload(pod: &Metadata) -> Option<String> {
    let owner = pod.owner_references.iter().find(|owner| owner.controller)?;
    if !owner.api_version.starts_with("apps/") {
        return None;
    }
    match owner.kind.as_str() {
        "StatefulSet" => Some(format!("statefulset/{}", owner.name)),
        "DaemonSet" => Some(format!("daemonset/{}", owner.name)),
        // That of a Deployment has its name and the hash of its template.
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
        text.push_str(if outdated { "no proxy is of another version" } else { "no proxy runs in a pod" });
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
