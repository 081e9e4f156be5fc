//! Starts all clusters concurrently.

use super::api::{ApiClient, ObjectKind, condition_field};
use super::cgroup::EnvironmentCgroups;
use super::command::{APPLY, COMMAND_TIMEOUT, run};
use super::images;
use super::layout::Plan;
use super::netns;
use super::node::StartingNode;
use super::progress::ProgressLog;
use super::state::{EnvironmentDir, EnvironmentRecord, RunningCluster};
use super::{Product, dns, product, tools, volumes};
use crate::kubernetes::kubeconfig::{self, KubeconfigEntry};
use anyhow::{Context, Result};
use futures::future::try_join_all;
use serde_json::{Value, json};
use std::path::PathBuf;

/// The tools that every cluster needs.
const TOOLS: [&tools::GoTool; 9] = [
    &tools::ETCD,
    &tools::API_SERVER,
    &tools::KUBECTL,
    &tools::CONTROLLERS,
    &tools::SCHEDULER,
    &tools::KUBELET,
    &tools::KUBE_PROXY,
    &tools::COREDNS,
    &tools::PAUSE,
];

/// The clusters to start, and their state directory.
#[derive(Clone, Copy)]
pub(super) struct StartRequest<'a> {
    pub(super) state_dir: &'a EnvironmentDir,
    pub(super) groups: &'a EnvironmentCgroups,
    pub(super) plans: &'a [Plan],
    /// The Sealane build that supplies the image and CRDs. `None` for clusters without Sealane.
    pub(super) product: Option<&'a Product>,
    pub(super) progress: ProgressLog,
}

/// Builds the tools and starts the clusters, until nodes and DNS are ready.
pub(super) async fn up(order: &StartRequest<'_>) -> Result<EnvironmentRecord> {
    let StartRequest { state_dir, plans, product, progress, .. } = *order;
    // If Sealane is to be installed, build Helm as well as the cluster tools.
    let needed: &[_] = if product.is_some() { &tools::ALL } else { &TOOLS };
    tools::ready(needed).await?;
    let mut archives = images::archives(&|what| progress.log(what)).await?;
    if let Some(product) = product {
        archives.push(product.image().await?);
    }
    progress.log("tools and images are there");
    netns::hub(state_dir).await?;
    for node in plans.iter().flat_map(Plan::nodes) {
        std::fs::create_dir_all(state_dir.node(node)).context("no folder for the node")?;
        netns::node(state_dir, node).await?;
    }
    netns::routes(state_dir, plans).await?;
    progress.log("networks are there");
    let clusters = try_join_all(plans.iter().map(|plan| cluster(order, plan, &archives))).await?;
    let record = EnvironmentRecord { clusters };
    merge(state_dir, plans)?;
    state_dir.write(&record)?;
    progress.log(&format!("the clusters are ready: {}", state_dir.kubeconfig().display()));
    Ok(record)
}

async fn cluster(order: &StartRequest<'_>, plan: &Plan, archives: &[PathBuf]) -> Result<RunningCluster> {
    let StartRequest { state_dir, groups, product, progress, .. } = *order;
    let say = |what: &str| progress.log(&format!("{}: {what}", plan.name));
    let mut nodes = StartingNode::prepare(state_dir, groups, plan)?;
    let inits = try_join_all(nodes.iter_mut().map(StartingNode::boot)).await?;
    say("containerd answers");
    let (hub, api) = (state_dir.hub(), ApiClient::new(state_dir, &plan.name)?);
    let import = async |init| {
        for archive in archives {
            images::import(init, archive).await?;
        }
        anyhow::Ok(())
    };
    let first = nodes.first_mut().context("a cluster without nodes")?;
    tokio::try_join!(first.start_api_server(&api), try_join_all(inits.iter().copied().map(import)))?;
    say("the API server is ready, images are imported");
    let kubectl = tools::KUBECTL.ready().await?;
    let state = state_dir.cluster(&plan.name);
    first.start_controllers().await?;
    volumes::serve(first, &state, plan, &kubectl)?;
    for node in &mut nodes {
        node.start_kubelet_and_proxy().await?;
    }
    let kubeconfig = state.join("admin.kubeconfig");
    if let Some(product) = product {
        product::crds(&hub, &kubeconfig, product).await?;
    }
    let admin = kubeconfig.display().to_string();
    let ask = |args: &[&str]| {
        let mut command = netns::inside(&hub, &kubectl, &["--kubeconfig", &admin]);
        command.args(args);
        command
    };
    let manifests = state.join("cluster.json");
    std::fs::write(&manifests, objects(plan).to_string()).context("can not write cluster.json")?;
    run(ask(&APPLY).arg("--filename").arg(&manifests), COMMAND_TIMEOUT).await?;
    for node in &mut nodes {
        let name = node.plan.name();
        node.wait_until(&format!("the node {name} is ready"), async || {
            let node = api.poll(&format!("/api/v1/nodes/{name}")).await?.context("there is no such Node")?;
            Ok((condition_field(&serde_json::from_str(&node)?, "Ready", "status") == "True").then_some(()))
        })
        .await?;
        node.label_with_locality(&api).await?;
        say(&format!("the node {name} is ready"));
    }
    let coredns = format!("{}/coredns", ObjectKind::Deployment.path("kube-system"));
    let is_available = async || {
        let deployment: Value = serde_json::from_str(&api.poll(&coredns).await?.context("no Deployment")?)?;
        Ok((deployment["status"]["availableReplicas"] == 1).then_some(()))
    };
    nodes[0].wait_until("CoreDNS is ready", is_available).await?;
    say("DNS answers");
    Ok(RunningCluster { plan: plan.clone(), inits })
}

/// The Kubernetes objects that every cluster starts with, as one list: CoreDNS, the StorageClass and the Nodes.
fn objects(plan: &Plan) -> Value {
    let mut items = dns::objects(plan);
    items.push(volumes::class());
    items.extend(plan.nodes().map(|node| {
        let pods = node.pods();
        let spec = json!({"podCIDR": pods[0], "podCIDRs": pods});
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": node.name()}, "spec": spec})
    }));
    json!({"apiVersion": "v1", "kind": "List", "items": items})
}

/// Writes one kubeconfig with a context for each cluster. The first cluster is the current context.
fn merge(env_dir: &EnvironmentDir, plans: &[Plan]) -> Result<()> {
    let folders: Vec<PathBuf> = plans.iter().map(|plan| env_dir.cluster(&plan.name).join("pki")).collect();
    let access = plans.iter().zip(&folders).map(|(plan, pki)| KubeconfigEntry {
        name: &plan.name,
        server: plan.server(),
        pki,
        client: "admin",
    });
    kubeconfig::write(&env_dir.kubeconfig(), &access.collect::<Vec<_>>())
}
