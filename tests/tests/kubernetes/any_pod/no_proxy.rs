//! Pods without a proxy call ClusterSetIP and headless Services. No other client can use their identity, and their traffic
//! between clusters is encrypted.

use super::NAME;
use crate::clusters::{POD_START_TIMEOUT, exec};
use crate::first_call::node;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::charts::NAMESPACE;
use sealane_tests::clusters::{
    Environment, ISOLATION_NAMESPACE, ObjectKind, PLAINTEXT_NODE_PORT, export, shop,
};
use serde_json::json;
use std::collections::BTreeSet;

const HEADLESS: &str = "nodes.shop.svc.clusterset.local.";
/// The common prefix of both clusters' Service IP addresses. No pod address has this prefix.
const SERVICE_IP_PREFIX: &str = "10.120.";

/// The names of the pods behind the Services `echo` and `nodes` of `west`.
async fn exported_pods(environment: &Environment) -> Result<BTreeSet<String>> {
    let names =
        environment.namespace("west", "shop").fields(ObjectKind::Pod, "app=echo", "/metadata/name").await?;
    Ok(names.into_iter().collect())
}

/// A command that opens one connection and reads the server's greeting.
fn call(address: &str, port: u16) -> String {
    format!("nc -w 3 {address} {port} </dev/null")
}

/// The pod that answers one call from `east`.
async fn responding_pod(environment: &Environment, address: &str, port: u16) -> Result<String> {
    let output = environment.shell("east", &call(address, port)).await?;
    let name =
        output.trim().strip_prefix("here is ").with_context(|| format!("{address} says {output:?}"))?;
    Ok(name.to_owned())
}

/// Checks that all exported pods respond, and no others.
pub(crate) async fn a_pod_without_a_proxy_reaches_all_exported_pods(environment: &Environment) -> Result<()> {
    let pods = &exported_pods(environment).await?;
    let mut answered = BTreeSet::new();
    until_true(&format!("{pods:?} answer"), POD_START_TIMEOUT, async || {
        let name = responding_pod(environment, NAME, 80).await?;
        answered.insert(name);
        ensure!(answered.is_subset(pods), "{answered:?} do");
        Ok(answered == *pods)
    })
    .await
    .map(drop)
}

/// A headless name never resolves to a remote pod's address. Eventually it has one address per pod, which forwards to that
/// pod.
pub(crate) async fn a_headless_name_leads_to_each_remote_pod(environment: &Environment) -> Result<()> {
    let pods = &exported_pods(environment).await?;
    environment.apply("west", &export("nodes").to_string()).await?;
    let mut addresses = BTreeSet::new();
    until_true(&format!("{HEADLESS} has an address for each pod"), POD_START_TIMEOUT, async || {
        let output = environment.shell("east", &format!("dig +short {HEADLESS} A")).await?;
        addresses.extend(output.lines().map(str::to_owned));
        Ok(output.lines().count() == pods.len())
    })
    .await?;
    let foreign: Vec<&String> =
        addresses.iter().filter(|address| !address.starts_with(SERVICE_IP_PREFIX)).collect();
    ensure!(foreign.is_empty(), "{HEADLESS} had {foreign:?}");
    until_true(&format!("{addresses:?} lead to {pods:?}"), POD_START_TIMEOUT, async || {
        let mut answered = BTreeSet::new();
        for address in &addresses {
            let name = responding_pod(environment, address, 8080).await?;
            answered.insert(name);
        }
        ensure!(answered == *pods && addresses.len() == pods.len(), "they lead to {answered:?}");
        Ok(true)
    })
    .await
    .map(drop)
}

/// A host-network pod has the node's address, which does not identify it, so its calls are refused while others succeed. An
/// Event says why.
pub(crate) async fn a_host_network_pod_is_refused(environment: &Environment) -> Result<()> {
    let mut pod = shop("another")["items"][2].clone();
    pod["metadata"]["name"] = json!("host");
    pod["spec"]["hostNetwork"] = json!(true);
    environment.apply("east", &pod.to_string()).await?;
    let wait =
        ["wait", "--namespace=shop", "--for=condition=Ready", "pod/host", "pod/client", "--timeout=55s"];
    environment.kubectl("east", &wait).await?;
    let address = ["get", "--namespace=shop", "serviceimport/echo", "--output=jsonpath={.spec.ips[0]}"];
    let address = environment.kubectl("east", &address).await?;
    let ask = format!("{}; echo asked", call(&address, 80));
    for _ in 0..5 {
        let output = environment.namespace("east", "shop").shell("host", "client", &ask).await?;
        ensure!(output == "asked\n", "a pod on the network of its node is answered {output:?}");
        let output = exec(environment, "east", &["sh", "-c", &ask]).await?;
        ensure!(output.starts_with("here is "), "another pod is answered {output:?}");
    }
    until_true("an Event says why", POD_START_TIMEOUT, async || {
        let events = environment.namespace("east", NAMESPACE).list(ObjectKind::Event, "").await?;
        let refusals = events.iter().filter(|event| event["reason"] == "CallRefused");
        let output: String = refusals.map(|event| event["message"].to_string()).collect();
        ensure!(output.contains("to shop/echo: its address belongs to no pod"), "the Events say {output:?}");
        Ok(true)
    })
    .await
    .map(drop)
}

/// A packet capture between the clusters shows neither request nor response. Without the gateways it shows both.
pub(crate) async fn traffic_between_clusters_is_encrypted(environment: &Environment) -> Result<()> {
    let mut letters = export(ISOLATION_NAMESPACE);
    letters["metadata"]["namespace"] = json!(ISOLATION_NAMESPACE);
    environment.apply("west", &letters.to_string()).await?;
    let texts = ["is-anybody-there", "here is west"];
    let read = async |address: &str, port: u16| {
        let ask = format!("echo {} | nc -w 3 {address} {port}", texts[0]);
        let wait_for_reply = async || {
            until_true(&format!("{address} answers"), POD_START_TIMEOUT, async || {
                let output = environment.shell("east", &ask).await?;
                ensure!(output.trim() == texts[1], "it says {output:?}");
                Ok(true)
            })
            .await
            .map(drop)
        };
        environment.capture_plaintext(&texts, wait_for_reply).await
    };
    let response =
        read(&format!("{ISOLATION_NAMESPACE}.{ISOLATION_NAMESPACE}.svc.clusterset.local."), 42).await?;
    ensure!(response.is_empty(), "{response:?} can be read between the clusters");
    let response = read(&node(environment, "west")?, PLAINTEXT_NODE_PORT).await?;
    ensure!(response.len() == texts.len(), "of what is not encrypted only {response:?} was heard");
    Ok(())
}
