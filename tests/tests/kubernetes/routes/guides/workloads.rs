//! The pods and Services that the guides assume.

use crate::clusters::POD_START_TIMEOUT;
use anyhow::Result;
use sealane_core::labels::MESH_LABEL;
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::{Environment, PAUSE_IMAGE, export};
use sealane_tests::oci::layer::LayerTree;
use sealane_tests::oci::product::{default_name, program};
use sealane_tests::third_party::debian::with_libraries;
use serde_json::{Value, json};

/// The image that the ingress guide names. The test gives this name to Debian's nginx.
const NGINX_IMAGE: &str = "docker.io/nginxinc/nginx-unprivileged:stable";

/// A pod of the sample application, which responds with `CLUSTER/APP`.
pub(super) fn server(cluster: &str, app: &str, name: &str, mesh: &str) -> Value {
    let container = json!({"name": "app", "image": default_name(), "imagePullPolicy": "Never",
        "args": ["app", "--listen=0.0.0.0:8080", format!("--name={cluster}/{app}")]});
    pod(name, &json!({"app": app, MESH_LABEL: mesh}), &container)
}

/// An idle pod. The test sends requests from its network namespace.
pub(super) fn caller(name: &str, mesh: &str) -> Value {
    let container = json!({"name": "idle", "image": PAUSE_IMAGE, "imagePullPolicy": "Never"});
    pod(name, &json!({"app": name, MESH_LABEL: mesh}), &container)
}

fn pod(name: &str, labels: &Value, container: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop", "labels": labels},
        "spec": {"terminationGracePeriodSeconds": 1, "containers": [container]}})
}

pub(super) fn service(name: &str, app: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": "shop"},
        "spec": {"selector": {"app": app}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]}})
}

/// `west` gets two versions of `cart` under `mtls: Strict`, with a sidecar and in node mode, and one unmeshed pod for `stock`,
/// `bare` and `late`. `east` gets four pods of `stock`, and a caller in each role. Both export a pod of `store`.
pub(super) async fn deploy(environment: &Environment) -> Result<()> {
    let is_meshed = json!({"key": MESH_LABEL, "operator": "In", "values": ["sidecar", "node"]});
    let strict = json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "AccessPolicy",
        "metadata": {"name": "strict", "namespace": "shop"},
        "spec": {"mtls": "Strict", "podSelector": {"matchExpressions": [is_meshed]}}});
    let mut west = vec![service("cart", "cart-primary"), server("west", "stock", "stock", "disabled")];
    for (name, mode) in [("cart-primary", "sidecar"), ("cart-canary", "node")] {
        west.extend([service(name, name), server("west", name, name, mode)]);
    }
    west.extend(["bare", "late"].into_iter().flat_map(|name| [service(name, "stock"), export(name)]));
    let mut east = vec![caller("meshed", "sidecar"), caller("enrolled", "node"), caller("plain", "disabled")];
    east.extend((0..4).map(|at| {
        // Without the probe, a restarted pod would be an endpoint before it listens.
        let mut stock = server("east", "stock", &format!("stock-{at}"), "disabled");
        stock["spec"]["containers"][0]["readinessProbe"] =
            json!({"tcpSocket": {"port": 8080}, "periodSeconds": 2, "timeoutSeconds": 5});
        stock
    }));
    for (items, cluster, mode) in [(&mut west, "west", "sidecar"), (&mut east, "east", "disabled")] {
        // The sample application does not finish its requests when it is stopped.
        let mut store = server(cluster, "store", "store", mode);
        store["spec"]["containers"][0]["lifecycle"] = json!({"preStop": {"sleep": {"seconds": 20}}});
        store["spec"]["terminationGracePeriodSeconds"] = json!(22);
        items.extend([store, service("store", "store"), export("store")]);
    }
    tokio::try_join!(
        deploy_in(environment, "west", Some(strict), west),
        deploy_in(environment, "east", None, east)
    )
    .map(drop)
}

/// `west` gets the meshed Deployment `cart`, which responds with `west/v1`, and the exports for Flagger's Services. `east` gets a
/// meshed caller.
pub(super) async fn deploy_for_flagger(environment: &Environment) -> Result<()> {
    let mut template = server("west", "cart", "cart", "sidecar");
    template["spec"]["containers"][0]["args"][2] = json!("--name=west/v1");
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "cart", "namespace": "shop"},
        "spec": {"selector": {"matchLabels": {"app": "cart"}},
            "template": {"metadata": {"labels": template["metadata"]["labels"]}, "spec": template["spec"]}}});
    let west = vec![deployment, export("cart"), export("cart-primary"), export("cart-canary")];
    tokio::try_join!(
        deploy_in(environment, "west", None, west),
        deploy_in(environment, "east", None, vec![caller("meshed", "sidecar")])
    )
    .map(drop)
}

pub(super) async fn deploy_in(
    environment: &Environment,
    cluster: &str,
    policy: Option<Value>,
    items: Vec<Value>,
) -> Result<()> {
    let list = |items: Vec<Value>| json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string();
    let retry = async |what: &str, args: &[&str]| {
        let succeeds = async || environment.kubectl(cluster, args).await.map(|_| true);
        until_true(&format!("{what} in {cluster}"), POD_START_TIMEOUT, succeeds).await.map(drop)
    };
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    environment.apply(cluster, &list(vec![namespace, service("stock", "stock"), export("stock")])).await?;
    // A pod's capture rules depend on the policy, so the policy comes first.
    if let Some(policy) = policy {
        environment.apply(cluster, &policy.to_string()).await?;
        retry(
            "the policy is accepted",
            &["wait", "-nshop", "--for=condition=Accepted", "accesspolicy/strict"],
        )
        .await?;
    }
    for mode in ["sidecar", "node"] {
        environment.wait_for_webhook(cluster, "shop", mode).await?;
    }
    environment.apply(cluster, &list(items)).await?;
    retry(
        "the pods are ready",
        &["wait", "-nshop", "--for=condition=Ready", "pods", "--selector", MESH_LABEL],
    )
    .await
}

pub(super) async fn load_nginx_image(environment: &Environment) -> Result<()> {
    let nginx = with_libraries("nginx", "nginx", "usr/sbin/nginx")?;
    let mut image = program("nginx", &nginx.binary, vec![NGINX_IMAGE.to_owned()])?;
    image.entrypoint.extend(["-e", "stderr", "-g", "daemon off;"].map(str::to_owned));
    let configuration =
        "pid /tmp/nginx.pid; events {} http { access_log off; include /etc/nginx/conf.d/*.conf; }";
    let files =
        LayerTree::new().file("etc/nginx/nginx.conf", 0o644, configuration).directory("var/lib/nginx", 0o777);
    image.layers.push(files.into());
    let archive = tempfile::NamedTempFile::new()?;
    image.write(archive.path())?;
    environment.load(archive.path()).await.map(drop)
}
