//! Pods with a proxy and without one call Services of a cluster in another network, which has the same addresses: by their
//! clusterset names, through the gateways of both clusters. `west` exports, `east` calls.
//!
//! Clusters take a minute to begin, so all cases share one pair. Those that take nothing away run at once, while other pods
//! call without a pause; then come those that do, one after the other.

#[path = "any_pod/load.rs"]
mod load;
#[path = "any_pod/overlap.rs"]
mod overlap;
#[path = "any_pod/plain.rs"]
mod plain;
#[path = "any_pod/policies.rs"]
mod policies;
#[path = "any_pod/probes.rs"]
mod probes;
#[path = "any_pod/sidecars.rs"]
mod sidecars;
#[path = "any_pod/upkeep.rs"]
mod upkeep;

use crate::clusters::POD;
use crate::first_call::User;
use crate::upgrade::{IMAGE, applications};
use anyhow::{Context, Result};
use load::{Load, spell};
use sealane_demo::harness::wait::until_true;
use sealane_tests::benchmark;
use sealane_tests::clusters::layout::{Topology, plan};
use sealane_tests::clusters::{Environment, Product, export, in_clusters, shop};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// Its pods have no proxy.
const NAME: &str = "echo.shop.svc.clusterset.local.";
const GATEWAYS: &str = "deployment/sealane-gateway";
const AGENTS: &str = "statefulset/sealane-agent";
/// For how long requests may fail after a gateway was killed.
const PROMISED: Duration = Duration::from_secs(2);
/// How long certificates of proxies last: each is renewed every ten seconds.
const LIFE: &str = "--svid-ttl=20s";

#[test]
fn any_pod_calls_services_of_another_network() {
    in_clusters("any_pod_calls_services_of_another_network", async |place| {
        let folder = tempfile::tempdir()?;
        let plans = plan(2, Topology::Networks, &[]).map_err(anyhow::Error::msg)?;
        let product = product(folder.path()).await?;
        let environment = &Environment::up_with(place, &plans, &product).await?;
        let pods = furnish(environment).await?;
        let mut load = Load::begin(environment).await?;
        tokio::try_join!(
            plain::pods_without_a_proxy_call(environment, &pods),
            async {
                sidecars::the_called_side_knows_who_calls(environment).await?;
                sidecars::a_port_of_the_pod_leads_to_an_import(environment).await?;
                policies::a_policy_is_tried_and_then_holds(environment).await?;
                upkeep::pods_start_without_a_sidecar_while_nobody_answers_the_webhook(environment).await
            },
            probes::probes_tell_the_living_from_the_dead(environment),
            upkeep::a_root_is_exchanged(environment, "east"),
            upkeep::a_root_is_exchanged(environment, "west"),
        )?;
        load.lost_nothing("certificates were renewed, roots were exchanged and the webhook was away").await?;

        upkeep::without_the_store(environment, &mut load).await?;
        tokio::try_join!(upkeep::upgrade(environment, "east"), upkeep::upgrade(environment, "west"))?;
        load.lost_nothing("gateways and agents were upgraded, and gateways came and went").await?;
        for cluster in ["east", "west"] {
            environment.kill_one(cluster, "--role=gateway")?;
            let lost = load.lost().await?;
            let lasted = spell(&lost)?;
            eprintln!("a gateway of {cluster} was killed: {} failures in {lasted:?}", lost.len());
            benchmark::check_duration("period of failed requests", lasted, PROMISED)
                .with_context(|| format!("{lost:#?}"))?;
            environment.rolled_out(cluster, GATEWAYS).await?;
        }
        overlap::one_network_is_refused_before_calls_fail(&User::new(environment, &product), &mut load).await
    });
}

/// Two agents in each cluster, so that one is there while the other is replaced; they add sidecars.
async fn product(folder: &Path) -> Result<Product> {
    let file = folder.join("cluster.json");
    // One node hears at once of pods that go.
    let values = json!({
        "agent": {"replicas": 2, "lingerSeconds": 5, "extraArgs": [LIFE]},
        "gateway": {"lingerSeconds": 5},
        "injection": {"enabled": true},
    });
    std::fs::write(&file, values.to_string())?;
    Ok(Product { values: vec![("sealane-cluster".to_owned(), file)], ..Product::of_this_build().await? })
}

/// In `west` two pods without a proxy, which say their names, and one with a sidecar; in `east` one of the same Service, which it
/// does not export, and who calls. Gives the first two.
async fn furnish(environment: &Environment) -> Result<BTreeSet<String>> {
    applications(environment).await?;
    environment.apply("east", &shop("another").to_string()).await?;
    environment.apply("west", &application().to_string()).await?;
    tokio::try_join!(
        sidecars::come(environment, "east", "injected"),
        sidecars::come(environment, "west", "injected")
    )?;
    environment.apply("west", &sidecars::guarded().to_string()).await?;
    environment.apply("east", &sidecars::guest().to_string()).await?;
    let words = ["rollout", "status", "--namespace=shop", "deployment/echo", "--timeout=50s"];
    until_true("the pods run", POD, async || environment.kubectl("west", &words).await.map(|_| true)).await?;
    tokio::try_join!(run(environment, "west", "guarded"), run(environment, "east", "guest"))?;
    let names = "--output=jsonpath={.items[*].metadata.name}";
    let names = ["get", "pods", "--namespace=shop", "--selector=app=echo", names];
    let pods = environment.kubectl("west", &names).await?;
    Ok(pods.split_whitespace().map(str::to_owned).collect())
}

/// Waits until a pod of `shop` is ready.
async fn run(environment: &Environment, cluster: &str, pod: &str) -> Result<()> {
    let object = format!("pod/{pod}");
    let wait = ["wait", "--namespace=shop", "--for=condition=Ready", &object, "--timeout=50s"];
    let what = format!("{object} of {cluster} runs");
    until_true(&what, POD, async || environment.kubectl(cluster, &wait).await.map(|_| true)).await.map(drop)
}

fn application() -> Value {
    let labels = json!({"app": "echo"});
    let name = json!({"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}});
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "echo", "namespace": "shop"},
        "spec": {"replicas": 2, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {"terminationGracePeriodSeconds": 0, "containers": [{
                "name": "echo", "image": IMAGE, "imagePullPolicy": "IfNotPresent", "env": [name],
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
