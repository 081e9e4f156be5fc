//! The objects of the game day's application. Both clusters get the same ones, as from GitOps, apart from the database and the callers.

use super::super::gateway::CLASS;
use super::super::workloads::{caller, service};
use super::HUB;
use crate::clusters::POD_START_TIMEOUT;
use crate::routes::install_crds_args;
use crate::upgrade::{IMAGE, load_application_image};
use anyhow::{Result, ensure};
use sealane_core::labels::MESH_LABEL;
use sealane_demo::harness::wait::until_ok;
use sealane_lab::tiered_app::rewriting_route;
use sealane_tests::clusters::{Environment, ObjectKind, cpu_request, export};
use serde_json::{Value, json};

/// The AccessPolicy that `cart` requires.
pub(super) const POLICY: &str = "no-guests";
const CART_PATH: &str = "/v2/items";
/// Each HTTP service, with its path and its next tier.
const SERVICES: [(&str, &str, &str); 3] = [
    ("web", "/", "--service=cart.shop:80"),
    ("cart", CART_PATH, "--service=stock.shop:80"),
    ("stock", "/", "--database=db.shop:5432"),
];
const SERVICE_PODS: &str = "role=tier";

const GATEWAY: &str = "apiVersion: v1
kind: ConfigMap
metadata: {name: public, namespace: shop}
data: {parameters.yaml: '{replicas: 1, service: {type: NodePort}}'}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public, namespace: shop}
spec:
  gatewayClassName: sealane
  infrastructure: {parametersRef: {group: '', kind: ConfigMap, name: public}}
  listeners: [{name: http, port: 80, protocol: HTTP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: public, namespace: shop}
spec:
  parentRefs: [{name: public}]
  rules: [{backendRefs: [{name: web, port: 80}]}]
";

pub(super) fn deny_guests() -> Value {
    json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "AccessPolicy",
        "metadata": {"name": POLICY, "namespace": "shop"},
        "spec": {"podSelector": {"matchLabels": {"app": "cart"}},
            "rules": [{"deny": {"identities": ["*/ns/shop/sa/guest"]}}]}})
}

fn list(items: impl IntoIterator<Item = Value>) -> String {
    json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter(items)}).to_string()
}

/// A Deployment of one meshed pod. `role` is the command of the program `traffic`. The pod has no graceful shutdown.
fn deployment(cluster: &str, name: &str, role: &str, options: &[&str]) -> Value {
    let identity = format!("--name={cluster}/{name}");
    let args = [&[role, "--listen=0.0.0.0:8080", identity.as_str()], options].concat();
    let container = json!({"name": "app", "image": IMAGE, "imagePullPolicy": "Never", "args": args, "resources": cpu_request(),
        "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 2, "timeoutSeconds": 5}});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name, "namespace": "shop"},
        "spec": {"selector": {"matchLabels": {"app": name}}, "template": {
            "metadata": {"labels": {"app": name, "role": role, MESH_LABEL: "sidecar"}},
            "spec": {"terminationGracePeriodSeconds": 1, "containers": [container]}}}})
}

/// The Services and exports of the HTTP services, the deny rule, and the database's Service.
fn services() -> Vec<Value> {
    let mut database = service("db", "db");
    database["spec"]["ports"] = json!([{"name": "sql", "port": 5432, "targetPort": 8080}]);
    let mut objects = vec![deny_guests(), database];
    for (name, ..) in SERVICES {
        let mut export = export(name);
        if name == "cart" {
            export["metadata"]["annotations"] = json!({"sealane.dev/require-policy": POLICY});
        }
        objects.extend([service(name, name), export]);
    }
    objects
}

/// The database, the denied caller and the outside client.
fn only_in_east() -> Vec<Value> {
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "guest", "namespace": "shop"}});
    let mut guest = caller("guest", "sidecar");
    guest["spec"]["serviceAccountName"] = json!("guest");
    vec![
        deployment("east", "db", "database", &[]),
        export("db"),
        account,
        guest,
        caller("outside", "disabled"),
    ]
}

pub(super) async fn deploy(environment: &Environment) -> Result<()> {
    // West has Gateway API's CRDs already.
    let install_crds = install_crds_args()?;
    environment.kubectl("east", &Vec::from_iter(install_crds.iter().map(String::as_str))).await?;
    load_application_image(environment).await?;
    environment.apply("west", &list(services())).await?;
    until_ok("west is the first exporter", POD_START_TIMEOUT, async || {
        let member = environment.member(HUB, "west").await?;
        ensure!(member["exports"] == SERVICES.len(), "{member}");
        Ok(())
    })
    .await?;
    environment.apply("east", &list(services())).await?;
    tokio::try_join!(
        deploy_in(environment, "west", Vec::new()),
        deploy_in(environment, "east", only_in_east())
    )
    .map(drop)
}

async fn deploy_in(environment: &Environment, cluster: &str, others: Vec<Value>) -> Result<()> {
    environment
        .kubectl(cluster, &["annotate", "namespace", "shop", "sealane.dev/local-name=clusterset"])
        .await?;
    environment.kubectl(cluster, &["wait", "--for=condition=Established", "crds", "--all"]).await?;
    let route = rewriting_route(
        CART_PATH,
        "{group: multicluster.x-k8s.io, kind: ServiceImport, name: cart, port: 80}",
    );
    environment.apply(cluster, &[CLASS, GATEWAY, &route].join("---\n")).await?;
    environment.wait_for_webhook(cluster, "shop", "sidecar").await?;
    let tiers = SERVICES.map(|(name, path, next)| deployment(cluster, name, "tier", &["--path", path, next]));
    environment.apply(cluster, &list(tiers.into_iter().chain(others))).await?;
    for labels in [SERVICE_PODS, "sealane.dev/ingress", MESH_LABEL] {
        wait_until_ready(environment, cluster, labels).await?;
    }
    Ok(())
}

async fn wait_until_ready(environment: &Environment, cluster: &str, labels: &str) -> Result<()> {
    let wait = ["wait", "-nshop", "--for=condition=Ready", "pods", "--selector", labels];
    let what = format!("the pods with {labels} are ready in {cluster}");
    until_ok(&what, POD_START_TIMEOUT, async || environment.kubectl(cluster, &wait).await.map(drop)).await
}

/// Deletes the pods of all HTTP services at once, and waits until only new ones exist and are ready.
pub(super) async fn replace_pods(environment: &Environment, cluster: &str) -> Result<()> {
    let names = async || {
        environment.namespace(cluster, "shop").fields(ObjectKind::Pod, SERVICE_PODS, "/metadata/name").await
    };
    let old = names().await?;
    ensure!(old.len() == SERVICES.len(), "the pods are {old:?}");
    environment
        .kubectl(cluster, &["delete", "-nshop", "pods", "--selector", SERVICE_PODS, "--wait=false"])
        .await?;
    until_ok("the old pods are replaced", POD_START_TIMEOUT, async || {
        let pods = names().await?;
        ensure!(pods.len() == old.len() && !pods.iter().any(|pod| old.contains(pod)), "{pods:?}");
        Ok(())
    })
    .await?;
    wait_until_ready(environment, cluster, SERVICE_PODS).await
}
