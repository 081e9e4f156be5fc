//! Follows the guides about routes on two clusters in separate networks. `west` exports `cart`, and `east` calls it. `east`
//! does not have Gateway API's CRDs. Every check runs for callers in each role that it applies to.

#[path = "guides/egress.rs"]
mod egress;
#[path = "guides/flagger.rs"]
mod flagger;
#[path = "guides/gateway.rs"]
mod gateway;
#[path = "guides/load.rs"]
mod load;
#[path = "guides/moving.rs"]
mod moving;
#[path = "guides/page.rs"]
mod page;
#[path = "guides/roles.rs"]
mod roles;
#[path = "guides/tutorial.rs"]
mod tutorial;
#[path = "guides/workloads.rs"]
mod workloads;

use super::start_clusters;
use crate::clusters::POD_START_TIMEOUT;
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use load::{HttpConnection, SteadyLoad};
use page::GuidePage;
use sealane_demo::harness::wait::{until, until_true};
use sealane_tests::clusters::layout::Topology;
use sealane_tests::clusters::{Environment, Pod, in_clusters};
use sealane_tests::oci::product::default_name;
use std::net::SocketAddr;
use std::time::Duration;

/// The calling pods: with a sidecar, in node mode, and with neither, so that gateways carry its calls.
const CALLERS: [&str; 3] = ["meshed", "enrolled", "plain"];
const PRIMARY: &str = "west/cart-primary";
const CANARY: &str = "west/cart-canary";
const CANARY_HEADER: &str = "x-canary: yes-please\r\n";
/// Marks the last command of each step of a guide.
const WAIT: &str = "sealane wait";
/// One sample of a share has thousands of requests, which take minutes on a busy machine.
const SHARE_TIMEOUT: Duration = Duration::from_secs(300);

#[test]
fn canary_spill_over_and_ingress_work_across_networks() {
    in_clusters("canary_spill_over_and_ingress_work_across_networks", async |env_dir| {
        let environment = &start_clusters(env_dir, 2, Topology::Networks).await?;
        tokio::try_join!(workloads::deploy(environment), workloads::load_nginx_image(environment))?;
        let routes = async {
            canary(environment).await.context("canary.md")?;
            rollout_controllers(environment).await.context("rollouts.md")
        };
        let (routes, policy) = tokio::join!(routes, spill_over(environment));
        routes.and(policy.context("spill-over.md"))?;
        let mut page = GuidePage::open(environment, "ingress.md")?;
        gateway::survives_changes(environment, &mut page).await.context("the Gateway of ingress.md")?;
        other_ingress(environment, page).await.context("nginx of ingress.md")?;
        roles::check_reaches_an_import_from_a_worker(environment).await?;
        roles::access_rules_and_rate_limits_hold_between_all_roles(environment).await?;
        roles::a_worker_calls_a_new_import_without_an_agent(environment).await?;
        roles::an_export_during_the_outage_is_not_called_in_plaintext(environment).await
    });
}

async fn pod(environment: &Environment, cluster: &str, app: &str) -> Result<Pod> {
    environment
        .pods(cluster, "shop", &format!("app={app}"))
        .await?
        .pop()
        .with_context(|| format!("no pod {app}"))
}

async fn import_address(environment: &Environment, import: &str) -> Result<SocketAddr> {
    let get = ["get", "-nshop", "serviceimport", import, "-ojsonpath={.spec.ips[0]}"];
    Ok(SocketAddr::new(environment.kubectl("east", &get).await?.parse()?, 80))
}

/// Connects a pod of `east` to an import, once that responds.
async fn connect(environment: &Environment, caller: &str, import: &str) -> Result<HttpConnection> {
    let network = pod(environment, "east", caller).await?.network()?;
    let what = format!("{caller} reaches {import}");
    let connected = until(&what, POD_START_TIMEOUT, async || {
        let mut connection = HttpConnection::open(&network, import_address(environment, import).await?)?;
        connection.get("").map(|_| Some(connection))
    });
    Ok(connected.await?.0)
}

/// Steady load on one connection from each caller.
struct CallerLoads(Vec<(&'static str, SteadyLoad)>);

impl CallerLoads {
    async fn start(environment: &Environment, import: &str) -> Result<Self> {
        let start = async |caller: &&'static str| {
            anyhow::Ok((*caller, SteadyLoad::start(connect(environment, caller, import).await?)))
        };
        try_join_all(CALLERS.iter().map(start)).await.map(CallerLoads)
    }

    async fn expect_share(&self, name: &str, percent: u32) -> Result<()> {
        let expect = async |(caller, load): &(&'static str, SteadyLoad)| {
            load.expect_share(name, percent).await.context(*caller)
        };
        try_join_all(self.0.iter().map(expect)).await.map(drop)
    }
}

/// Each caller keeps one connection through all steps. The shares are checked once, right after `sealane wait`.
async fn canary(environment: &Environment) -> Result<()> {
    let mut page = GuidePage::open(environment, "canary.md")?;
    page.run_through(WAIT).await?;
    let loads = CallerLoads::start(environment, "cart").await?;
    for percent in [0, 10, 50, 100] {
        if percent > 0 {
            page.run_through(WAIT).await?;
        }
        loads.expect_share(CANARY, percent).await?;
    }
    page.finish()
}

/// Applies the routes as Flagger and Argo Rollouts write them. `flagger` runs the real Flagger.
async fn rollout_controllers(environment: &Environment) -> Result<()> {
    let mut page = GuidePage::open(environment, "rollouts.md")?;
    let load = CallerLoads::start(environment, "cart").await?;
    page.run_through(WAIT).await?;
    load.expect_share(CANARY, 5).await?;
    page.run_through(WAIT).await?;
    load.expect_share(CANARY, 0).await?;
    for caller in CALLERS {
        ensure!(connect(environment, caller, "cart").await?.get(CANARY_HEADER)? == CANARY, "{caller}");
    }
    page.finish()
}

/// The node port of a Service's HTTP or HTTPS port. A Gateway also has a health port.
async fn node_port(
    environment: &Environment,
    cluster: &str,
    namespace: &str,
    name: &str,
) -> Result<SocketAddr> {
    let node = ["get", "nodes", "-ojsonpath={.items[0].status.addresses[0].address}"];
    let port = ["get", "service", name, "-n", namespace, "-ojsonpath={.spec.ports[?(@.port<1024)].nodePort}"];
    let node = environment.kubectl(cluster, &node).await?;
    Ok(format!("{node}:{}", environment.kubectl(cluster, &port).await?).parse()?)
}

/// Calls nginx through its node port from the other cluster. The route is the last one of `rollouts.md`.
async fn other_ingress(environment: &Environment, mut page: GuidePage<'_>) -> Result<()> {
    page.run_through("rollout status").await?;
    let outside = pod(environment, "west", "stock").await?.network()?;
    let address = node_port(environment, "east", "ingress", "nginx").await?;
    until_true("the ingress responds", POD_START_TIMEOUT, async || {
        Ok(HttpConnection::open(&outside, address)?.get("")? == PRIMARY)
    })
    .await?;
    ensure!(HttpConnection::open(&outside, address)?.get(CANARY_HEADER)? == CANARY);
    let backend = SocketAddr::new(pod(environment, "west", "cart-primary").await?.address()?, 8080);
    let plaintext = HttpConnection::open(&outside, backend).and_then(|mut connection| connection.get(""));
    ensure!(plaintext.is_err(), "a plaintext caller reached a pod under mtls: Strict");
    page.finish()
}

/// Kills three of four local pods. With a threshold of 70 %, the last one keeps 25 / 70 of the requests.
async fn spill_over(environment: &Environment) -> Result<()> {
    let mut page = GuidePage::open(environment, "spill-over.md")?;
    page.run_through(WAIT).await?;
    // An image that does not exist kills the container, and keeps it from restarting.
    for (image, local_percent) in [(None, 100), (Some("missing".to_owned()), 36), (Some(default_name()), 100)]
    {
        if let Some(image) = image {
            let set = [
                "set",
                "image",
                "-nshop",
                "pod/stock-1",
                "pod/stock-2",
                "pod/stock-3",
                &format!("app={image}"),
            ];
            environment.kubectl("east", &set).await?;
            let ready = format!("--for=condition=Ready={}", local_percent == 100);
            let wait = [&["wait", &ready, "--timeout=55s"], &set[2..6]].concat();
            environment.kubectl("east", &wait).await?;
        }
        // No proxy carries the calls of an unmeshed pod to endpoints in its own cluster.
        for caller in &CALLERS[..2] {
            until_true(&format!("the local share of {caller} is right"), SHARE_TIMEOUT, async || {
                let load = SteadyLoad::start(connect(environment, caller, "stock").await?);
                load.expect_share("east/stock", local_percent).await.map(|()| true)
            })
            .await?;
        }
    }
    page.finish()
}
