//! Extra tests for routing that depends on the client's node.

use super::beyond::responding_pods;
use super::cluster::SpecCluster;
use super::fixture::{SpecFixture, imported, pods};
use super::names::name;
use super::objects::{self, HELLO, PORT, REQUEST};
use super::traffic::{answers_in, connect};
use super::wait::{SLICE_TIMEOUT, eventually, in_a_row};
use anyhow::{Context, Result, ensure};
use sealane_tests::clusters::ObjectKind;
use sealane_tests::clusters::scenario::ScenarioSkipped;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The name of a second Service that selects the same pods.
const OPEN: &str = "open";

/// Starts a server pod on each of these nodes of the first cluster, and a client pod on every node. Returns the server pods'
/// addresses.
async fn on(stage: &SpecFixture, nodes: &[String]) -> Result<Vec<String>> {
    let east = stage.east();
    for node in east.nodes() {
        east.create(&objects::request_on(&node)).await?;
    }
    for node in nodes {
        east.create(&objects::hello_on(node)).await?;
    }
    for node in east.nodes() {
        east.wait_for_pod(&from(&node)).await?;
    }
    let pods = pods(east, nodes.len()).await?;
    let address = |node: &String| {
        let pod = pods.iter().find(|pod| pod["spec"]["nodeName"] == **node);
        let address = pod.and_then(|pod| pod["status"]["podIP"].as_str()).map(str::to_owned);
        address.with_context(|| format!("no pod has an address on {node}"))
    };
    nodes.iter().map(address).collect()
}

/// The name of the client pod on a node.
fn from(node: &str) -> String {
    objects::on(REQUEST, node)
}

/// Waits until exactly these pods answer a client.
async fn answered(cluster: &SpecCluster, asking: &str, by: &[&String]) -> Result<()> {
    let expected: BTreeSet<String> = by.iter().map(|pod| (*pod).clone()).collect();
    eventually(
        &format!("{asking} in {} is answered by {expected:?}", cluster.name),
        SLICE_TIMEOUT,
        async || {
            let found = responding_pods(cluster, asking, 0.0).await?;
            ensure!(found == expected, "it is by {found:?}");
            Ok(())
        },
    )
    .await
}

/// With the internal traffic policy Local, a client reaches only pods on its own node. Requests from another node or another
/// cluster fail.
pub(crate) async fn x6_internal_traffic_policy_takes_effect(stage: &SpecFixture) -> Result<()> {
    let (mut open, first) = (objects::service(), stage.east().nodes()[..1].to_vec());
    open["metadata"]["name"] = json!(OPEN);
    stage.deploy(&[objects::service(), open]).await?;
    let pod = on(stage, &first).await?.remove(0);
    stage.export().await?;
    stage.east().create(&objects::export_of(OPEN)).await?;
    let east = stage.east().nodes().into_iter().map(|node| (stage.east(), from(&node)));
    let clients: Vec<(&SpecCluster, String)> = east.chain([(stage.west(), REQUEST.to_owned())]).collect();
    for (cluster, asking) in &clients {
        answered(cluster, asking, &[&pod]).await?;
    }
    let policy = |policy: &str| json!({"spec": {"internalTrafficPolicy": policy}});
    stage.east().patch(ObjectKind::Service, HELLO, &policy("Local")).await?;
    let name = name(stage.east(), "clusterset.local");
    // Call both Services in one script, so that a client that reaches nothing at all does not pass the test.
    let both = [name.replacen(HELLO, OPEN, 1), name].map(|name| connect(&name, PORT)).join("; echo; ");
    for (cluster, asking) in &clients[1..] {
        in_a_row(&format!("only {OPEN} answers {asking} in {}", cluster.name), 3, async || {
            let output = cluster.shell_in(asking, &both, SLICE_TIMEOUT).await?;
            ensure!(output.trim() == format!("pod ip {pod}"), "{output:?} was said");
            Ok(())
        })
        .await?;
    }
    answered(stage.east(), &clients[0].1, &[&pod]).await?;
    stage.east().patch(ObjectKind::Service, HELLO, &policy("Cluster")).await?;
    answers_in(stage.west(), PORT, &pod).await
}

/// A traffic distribution takes effect: pods in the client's own zone or node answer while there are any. Without a
/// distribution, all pods answer.
pub(crate) async fn x12_traffic_distribution_takes_effect(stage: &SpecFixture) -> Result<()> {
    let (east, nodes) = (stage.east(), stage.east().nodes());
    let [here, there] = &nodes[..] else {
        return Err(ScenarioSkipped::because(
            "the first cluster needs two nodes: `clusters up --worker east`",
        ));
    };
    let none = json!({"sessionAffinity": "None", "sessionAffinityConfig": null});
    stage.deploy(&[objects::service_with(none)]).await?;
    let pods = on(stage, &nodes).await?;
    let [near, far] = &pods[..] else { anyhow::bail!("not two pods: {pods:?}") };
    stage.export().await?;
    let distribute = async |distribution: Value| {
        east.patch(ObjectKind::Service, HELLO, &json!({"spec": {"trafficDistribution": distribution}})).await
    };
    for distribution in ["PreferClose", "PreferSameZone", "PreferSameNode"] {
        for node in &nodes {
            answered(east, &from(node), &[near, far]).await.context("without a distribution")?;
        }
        distribute(json!(distribution)).await?;
        for (node, pod) in [(here, near), (there, far)] {
            answered(east, &from(node), &[pod]).await.context(distribution)?;
        }
        imported(stage.west(), "has its distribution", |import| {
            ensure!(import["spec"]["trafficDistribution"] == distribution, "not yet");
            Ok(())
        })
        .await?;
        // The cluster `west` has no node in the server pods' zones, so both pods answer its client.
        answered(stage.west(), REQUEST, &[near, far]).await.context(distribution)?;
        distribute(Value::Null).await?;
    }
    distribute(json!("PreferSameZone")).await?;
    answered(east, &from(here), &[near]).await?;
    east.delete(ObjectKind::Pod, &objects::on(HELLO, here)).await?;
    answered(east, &from(here), &[far]).await.context("the zone has no pod any more")
}
