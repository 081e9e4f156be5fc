//! Rolls a Gateway with the chart's default settings behind a simulated load balancer that learns late of each change to its targets.

use super::guides::gateway::CLASS;
use super::install_crds_args;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::blocking_http;
use sealane_tests::clusters::layout::{Topology, plan};
use sealane_tests::clusters::{Environment, ObjectKind, PodNetwork, Product, in_clusters};
use serde_json::json;
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::io::BufReader;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long AWS takes to add or remove an instance target.
const TARGET_DELAY: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const STEP_TIMEOUT: Duration = Duration::from_secs(400);
const DEPLOYMENT: &str = "deployment/sealane-ingress-public";
/// A redirect needs no backend.
const SITE: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public, namespace: shop}
spec: {gatewayClassName: sealane, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: site, namespace: shop}
spec: {parentRefs: [{name: public}], rules: [{filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]}]}
";

/// The addresses of the Gateway's pods that are ready and not terminating.
async fn ready_pods(environment: &Environment) -> Result<BTreeSet<IpAddr>> {
    let pods = environment.namespace("east", "shop").list(ObjectKind::Pod, "sealane.dev/ingress").await?;
    let ready = pods.iter().filter(|pod| {
        pod["metadata"]["deletionTimestamp"].is_null()
            && pod["status"]["containerStatuses"][0]["ready"] == true
    });
    ready.map(|pod| Ok(pod["status"]["podIP"].as_str().context("no address")?.parse()?)).collect()
}

/// Keeps `targets` at the pods that were ready [`TARGET_DELAY`] ago, and opens connections to all of them until one fails.
async fn balance(
    environment: &Environment,
    network: &PodNetwork,
    targets: &RefCell<BTreeSet<IpAddr>>,
) -> Result<()> {
    let mut observations = VecDeque::new();
    loop {
        observations.push_back((Instant::now(), ready_pods(environment).await?));
        while let Some((_, ready)) = observations.pop_front_if(|(time, _)| time.elapsed() >= TARGET_DELAY) {
            targets.replace(ready);
        }
        ensure!(!targets.borrow().is_empty(), "the load balancer has no target");
        for target in targets.borrow().iter() {
            let request = || {
                let stream = network.within(|| blocking_http::connect((*target, 80).into()))?;
                blocking_http::get(&mut BufReader::new(stream), "shop", "/", "")
            };
            let (status, body) =
                request().with_context(|| format!("a request to the target {target} failed"))?;
            ensure!(status == 302, "{target} responds with {status}: {body}");
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[test]
fn no_connection_fails_in_a_rollout_behind_a_slow_load_balancer() {
    in_clusters("no_connection_fails_in_a_rollout_behind_a_slow_load_balancer", async |env_dir| {
        let plans = plan(1, Topology::Flat, &[]).map_err(anyhow::Error::msg)?;
        let values = tempfile::NamedTempFile::new()?;
        std::fs::write(&values, json!({"ingress": {"namespaces": ["shop"]}}).to_string())?;
        let values = vec![("sealane-cluster".to_owned(), values.path().to_owned())];
        let product = Product { values, ..Product::of_this_build().await? };
        let environment = &Environment::prepared(env_dir, &plans, &product).await?;
        environment
            .kubectl("east", &install_crds_args()?.iter().map(String::as_str).collect::<Vec<_>>())
            .await?;
        environment.kubectl("east", &["create", "namespace", "shop"]).await?;
        environment.install(&product).await?;
        environment.apply("east", &format!("{CLASS}---{SITE}")).await?;
        let are_ready = async || Ok(ready_pods(environment).await?.len() == 2);
        until_true("both pods are ready", STEP_TIMEOUT, are_ready).await?;

        let agents = environment.pods("east", "sealane-system", "app.kubernetes.io/component=agent").await?;
        let (network, old) = (agents[0].network()?, ready_pods(environment).await?);
        let targets = RefCell::new(old.clone());
        let rollout = async {
            environment.kubectl("east", &["rollout", "restart", "-nshop", DEPLOYMENT]).await?;
            let are_replaced = async || Ok(targets.borrow().is_disjoint(&old));
            until_true("the load balancer has only new targets", STEP_TIMEOUT, are_replaced).await.map(drop)
        };
        tokio::select! {
            result = rollout => result,
            result = balance(environment, &network, &targets) => result,
        }
    });
}
