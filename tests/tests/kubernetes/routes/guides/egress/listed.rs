//! Hand-written EgressPolicies, for a pod with a sidecar and for one in node mode.

use super::super::pod;
use super::super::workloads::{caller, deploy_in};
use super::suggested::wait_for_suggestion;
use super::with_account;
use crate::clusters::POD_START_TIMEOUT;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::layout::HUB;
use sealane_tests::clusters::{Environment, PodNetwork, export};
use sealane_tests::outside::{OutsideClient, OutsideReply, policy};
use serde_json::{Value, json};

/// Each pod is named after its mode.
const MODES: [&str; 2] = ["sidecar", "node"];

fn selector() -> Value {
    json!({"matchExpressions": [{"key": "app", "operator": "In", "values": MODES}]})
}

fn object(kind: &str, name: &str, spec: &Value) -> String {
    let metadata = json!({"name": name, "namespace": "shop"});
    json!({"apiVersion": "sealane.dev/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec})
        .to_string()
}

pub(super) async fn rules_and_exits(
    environment: &Environment,
    client: &OutsideClient,
    roots: &str,
) -> Result<()> {
    environment.apply("east", &policy::manifest(&selector().to_string())).await?;
    environment
        .kubectl("east", &["wait", "-nshop", "--for=condition=Accepted", "egresspolicy/listed"])
        .await?;
    let objects = MODES.into_iter().flat_map(|mode| with_account(caller(mode, mode)));
    deploy_in(environment, "east", None, objects.collect()).await?;
    let mut pods = Vec::new();
    for mode in MODES {
        let network = pod(environment, "east", mode).await?.network()?;
        network.within(|| check_rules(client)).context(mode)?;
        pods.push(network);
    }
    environment
        .kubectl("east", &["wait", "-nshop", "--for=condition=Enforced", "egresspolicy/listed"])
        .await?;
    let unselected = pod(environment, "east", "web").await?.network()?;
    unselected
        .within(|| OutsideClient::udp((HUB, 443).into(), b"QUIC"))
        .context("UDP of an older sidecar")?;
    exits(environment, client, roots, &pods).await.context("exits")?;
    let agents =
        async |args: &[&str]| environment.kubectl("east", &[&["-nsealane-system"], args].concat()).await;
    // Only the proxy of `web` could report its caller again.
    environment.kubectl("east", &["delete", "-nshop", "pod/web"]).await?;
    agents(&["scale", "statefulset/sealane-agent", "--replicas=0"]).await?;
    agents(&["wait", "--for=delete", "pod/sealane-agent-0", "--timeout=50s"]).await?;
    pods.iter().try_for_each(|pod| pod.within(|| check_rules(client))).context("without an agent")?;
    agents(&["scale", "statefulset/sealane-agent", "--replicas=1"]).await?;
    wait_for_suggestion(environment, "east", &["sa/shopper"]).await.context("after a scale to zero")
}

fn check_rules(client: &OutsideClient) -> Result<()> {
    policy::check(client)?;
    (0..5)
        .try_for_each(|_| client.database("rotating"))
        .context("a name whose address changes with each query")?;
    ensure!(OutsideClient::udp((HUB, 443).into(), b"QUIC").is_err(), "UDP leaves the cluster");
    Ok(())
}

/// Both clusters have the exits. The hosts see which node a connection comes from.
async fn exits(
    environment: &Environment,
    client: &OutsideClient,
    roots: &str,
    pods: &[PodNetwork],
) -> Result<()> {
    let access = |name: &str, accounts: &[&str]| {
        let identities: Vec<_> = accounts.iter().map(|account| format!("*/ns/shop/sa/{account}")).collect();
        let target = json!({"group": "sealane.dev", "kind": "ForeignService", "name": name});
        object("AccessPolicy", name, &json!({"targetRef": target, "rules": [{"identities": identities}]}))
    };
    let bank = json!({"type": "External", "host": "bank.outside.test", "ports": [80], "tls": {"port": 443, "roots": roots}});
    let files = json!({"type": "External", "host": "*.files.outside.test", "ports": [443]});
    let mut rules = Vec::new();
    for (name, spec) in [("bank", bank), ("files", files)] {
        let objects = [object("ForeignService", name, &spec), export(name).to_string(), access(name, &MODES)];
        for cluster in ["east", "west"] {
            environment.apply(cluster, &objects.join("\n")).await?;
        }
        let via = json!({"service": name, "clusters": ["west", "east"]});
        rules.push(json!({"hosts": [spec["host"]], "ports": spec["ports"], "via": via}));
    }
    environment
        .apply("east", &object("EgressPolicy", "exits", &json!({"podSelector": selector(), "rules": rules})))
        .await?;
    let leaves_from = async |cluster: &str, call: &(dyn Fn() -> Result<OutsideReply> + Sync)| {
        let node =
            environment.plans().find(|plan| plan.name == cluster).context("no cluster")?.first().address();
        for pod in pods {
            let is_there = async || Ok(pod.within(call)?.client == node);
            until_true(&format!("connections leave from {cluster}"), POD_START_TIMEOUT, is_there).await?;
        }
        anyhow::Ok(())
    };
    leaves_from("west", &|| client.https("bucket.files")).await.context("a wildcard")?;
    leaves_from("west", &|| client.http("bank")).await.context("TLS origination")?;
    environment.node("west", &["ip", "route", "add", "unreachable", "198.51.100.0/24"]).await?;
    leaves_from("east", &|| client.http("bank")).await.context("the second exit")?;
    environment.apply("east", &access("bank", &MODES[..1])).await?;
    let is_refused = async || Ok(pods[1].within(|| client.http("bank")).is_err());
    until_true(
        "the exit refuses an identity, which does not connect directly",
        POD_START_TIMEOUT,
        is_refused,
    )
    .await?;
    pods[0].within(|| client.http("bank")).context("the allowed identity")?;
    environment.kubectl("east", &["delete", "-nshop", "egresspolicy/exits"]).await.map(drop)
}
