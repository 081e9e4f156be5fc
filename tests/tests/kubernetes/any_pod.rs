//! Pods with and without a sidecar call Services in another network with overlapping addresses. They use clusterset names,
//! through the gateways of both clusters. `west` exports, and `east` calls.
//!
//! `networks` declares the tests.

#[path = "any_pod/diagnosis.rs"]
mod diagnosis;
#[path = "any_pod/end_users.rs"]
pub(crate) mod end_users;
#[path = "any_pod/foreign.rs"]
pub(crate) mod foreign;
#[path = "any_pod/load.rs"]
pub(crate) mod load;
#[path = "any_pod/maintenance.rs"]
pub(crate) mod maintenance;
#[path = "any_pod/mesh.rs"]
pub(crate) mod mesh;
#[path = "any_pod/no_proxy.rs"]
pub(crate) mod no_proxy;
#[path = "any_pod/overlap.rs"]
pub(crate) mod overlap;
#[path = "any_pod/pod_names.rs"]
pub(crate) mod pod_names;
#[path = "any_pod/policies.rs"]
pub(crate) mod policies;
#[path = "any_pod/probes.rs"]
pub(crate) mod probes;
#[path = "any_pod/sidecars.rs"]
pub(crate) mod sidecars;

use crate::clusters::POD_START_TIMEOUT;
use crate::upgrade::{IMAGE, load_application_image};
use anyhow::Result;
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::layout::{Topology, plan};
use sealane_tests::clusters::{
    Environment, ObjectKind, Product, cpu_request, export, fail_closed_injection, in_clusters, shop,
};
use serde_json::{Value, json};
use std::path::Path;

/// The name of a Service whose pods have no proxy.
const NAME: &str = "echo.shop.svc.clusterset.local.";
const GATEWAYS: &str = "deployment/sealane-gateway";
pub(crate) const AGENTS: &str = "statefulset/sealane-agent";
/// The lifetime of proxy certificates. Each is renewed every ten seconds.
const SVID_TTL_FLAG: &str = "--svid-ttl=20s";

#[test]
fn pods_in_node_mode_call_each_other() {
    in_clusters("pods_in_node_mode_call_each_other", async |env_dir| {
        let folder = tempfile::tempdir()?;
        let plans = plan(1, Topology::Flat, &[]).map_err(anyhow::Error::msg)?;
        let environment = &Environment::up_with(env_dir, &plans, &product(folder.path()).await?).await?;
        load_application_image(environment).await?;
        mesh::local_calls_are_encrypted_and_authorized(environment, "east", "node").await
    });
}

/// The Sealane installation for this test: two agents per cluster, so that one stays up during a rollout, sidecar
/// injection and the node proxy.
pub(crate) async fn product(folder: &Path) -> Result<Product> {
    // The gateways keep their default shutdown delay. It must outlast a change of the agents' leader, which writes their endpoints.
    let values = json!({
        "agent": {"replicas": 2, "lingerSeconds": 5, "extraArgs": [SVID_TTL_FLAG]},
        "injection": fail_closed_injection(),
        "nodeProxy": {"enabled": true},
    });
    let product = Product::of_this_build().await?.with_values(folder, "sealane-cluster", &values)?;
    product.with_values(folder, "sealane-federation", &json!({"bundles": {"enabled": true}}))
}

/// Deploys the workloads. `west` gets two pods without a proxy, which respond with their names, and one pod with a sidecar.
/// `east` gets an unexported pod of the same Service, and the clients.
pub(crate) async fn deploy_workloads(environment: &Environment) -> Result<()> {
    environment.apply("east", &shop("another").to_string()).await?;
    environment.apply("west", &application().to_string()).await?;
    tokio::try_join!(
        sidecars::wait_for_injection_status(environment, "east", "injected"),
        sidecars::wait_for_injection_status(environment, "west", "injected")
    )?;
    environment.apply("west", &sidecars::guarded().to_string()).await?;
    environment.apply("east", &sidecars::guest().to_string()).await?;
    let args = ["rollout", "status", "--namespace=shop", "deployment/echo", "--timeout=50s"];
    until_true("the pods run", POD_START_TIMEOUT, async || {
        environment.kubectl("west", &args).await.map(|_| true)
    })
    .await?;
    tokio::try_join!(
        wait_for_pod(environment, "west", "guarded"),
        wait_for_pod(environment, "east", "guest"),
        wait_for_pod(environment, "east", "client")
    )?;
    Ok(())
}

/// Waits until a pod of `shop` is ready.
async fn wait_for_pod(environment: &Environment, cluster: &str, pod: &str) -> Result<()> {
    let shop = environment.namespace(cluster, "shop");
    until_true(&format!("{pod} of {cluster} is ready"), POD_START_TIMEOUT, async || {
        Ok(shop.condition(ObjectKind::Pod, pod, "Ready", "status").await? == "True")
    })
    .await
    .map(drop)
}

/// Deletes a pod of `shop`, so that its probes and its sidecar take no processor time from later scenarios.
async fn delete_pod(environment: &Environment, cluster: &str, pod: &str) -> Result<()> {
    let path = format!("{}/{pod}", ObjectKind::Pod.path("shop"));
    environment.api(cluster)?.request(http::Method::DELETE, &path, None).await?;
    let is_gone =
        async || Ok(environment.namespace(cluster, "shop").find(ObjectKind::Pod, pod).await?.is_none());
    until_true(&format!("{pod} of {cluster} is gone"), POD_START_TIMEOUT, is_gone).await.map(drop)
}

fn application() -> Value {
    let labels = json!({"app": "echo"});
    let name = json!({"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}});
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "echo", "namespace": "shop"},
        "spec": {"replicas": 2, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {"terminationGracePeriodSeconds": 0, "containers": [{
                "name": "echo", "image": IMAGE, "imagePullPolicy": "IfNotPresent", "env": [name], "resources": cpu_request(),
                "args": ["serve", "--listen=0.0.0.0:8080", "--text=here is $(POD)"],
            }]},
        }},
    });
    let service = |name: &str, port: u16| {
        json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": "shop"},
            "spec": {"selector": labels, "ports": [{"name": "echo", "port": port, "targetPort": 8080}]},
        })
    };
    let (echo, mut nodes) = (service("echo", 80), service("nodes", 8080));
    nodes["spec"]["clusterIP"] = json!("None");
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    let items = [namespace, deployment, echo, nodes, export("echo")];
    json!({"apiVersion": "v1", "kind": "List", "items": items})
}
