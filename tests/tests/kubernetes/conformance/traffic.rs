//! Specs for which pods receive the traffic: rows O10 to O13 of the MCS API conformance suite.

use super::cluster::SpecCluster;
use super::fixture::{SpecFixture, pod, pods_of_both};
use super::names::name;
use super::objects::{self, HELLO, PORT};
use super::wait::in_a_row;
use anyhow::{Context, Result, ensure};
use sealane_tests::clusters::ObjectKind;
use serde_json::json;

/// The number of consecutive responses required from the expected pod.
const TIMES: u32 = 10;
/// The Service port in the second cluster.
const OTHER: u16 = 4242;

/// The shell command with which the official MCS conformance suite sends one TCP request.
pub(crate) fn request(name: &str, port: u16) -> String {
    format!("echo hi | nc {name} {port}")
}

/// A command that only reads the response, within two seconds. If the client sent a request, a server that exits before
/// reading it could lose its response.
pub(crate) fn connect(name: &str, port: u16) -> String {
    format!("nc -w 2 {name} {port} </dev/null")
}

/// Sends one TCP request to the clusterset name.
pub(crate) async fn ask(cluster: &SpecCluster, port: u16) -> Result<String> {
    cluster.shell(&request(&name(cluster, "clusterset.local"), port)).await
}

/// Waits until requests to the clusterset name from every cluster are answered only by this pod.
pub(crate) async fn answers(stage: &SpecFixture, port: u16, pod: &str) -> Result<()> {
    for cluster in &stage.clusters {
        answers_in(cluster, port, pod).await?;
    }
    Ok(())
}

/// Waits until requests to the clusterset name from one cluster are answered only by this pod.
pub(crate) async fn answers_in(cluster: &SpecCluster, port: u16, pod: &str) -> Result<()> {
    in_a_row(&format!("{pod} answers at {port} in {}", cluster.name), TIMES, async || {
        let output = ask(cluster, port).await?;
        ensure!(output.trim() == format!("pod ip {pod}"), "{output:?} was said");
        Ok(())
    })
    .await
}

/// O10: an exported Service is reachable by its name from every cluster.
pub(crate) async fn o10_exported_is_reached(stage: &SpecFixture) -> Result<()> {
    stage.hello().await?;
    let pod = pod(stage.east()).await?;
    stage.export().await?;
    answers(stage, PORT, &pod).await
}

/// O11: if two clusters have the Service, only the one that exports it answers.
pub(crate) async fn o11_only_the_exporter_answers(stage: &SpecFixture) -> Result<()> {
    stage.hello().await?;
    stage.west().create(&objects::deployment(1)).await?;
    stage.west().create(&objects::service()).await?;
    let (exporter, _) = pods_of_both(stage).await?;
    stage.export().await?;
    answers(stage, PORT, &exporter).await
}

/// Deploys the workload in both clusters. The second cluster's Service has a different port number, with the port name
/// `named`.
async fn other_port(stage: &SpecFixture, named: &str) -> Result<(String, String)> {
    stage.hello().await?;
    stage.west().create(&objects::deployment(1)).await?;
    let ports = json!([{"name": named, "protocol": "TCP", "port": OTHER, "targetPort": PORT}]);
    stage.west().create(&objects::service_with(json!({ "ports": ports }))).await?;
    let pods = pods_of_both(stage).await?;
    stage.export_both().await?;
    Ok(pods)
}

/// O12: if two clusters have a port with the same name but different numbers, connections to the older number reach the
/// cluster that has it.
pub(crate) async fn o12_a_port_of_the_same_name_goes_to_its_cluster(stage: &SpecFixture) -> Result<()> {
    let (first, _) = other_port(stage, "tcp").await?;
    stage.wait_for_condition_on_both("Conflict", "True", "PortConflict").await?;
    answers(stage, PORT, &first).await?;
    for cluster in &stage.clusters {
        let import = cluster.get(ObjectKind::ServiceImport, HELLO).await?;
        let offered = import["spec"]["ports"].as_array().context("no ports")?;
        ensure!(offered.iter().all(|p| p["port"] != OTHER), "the younger number is offered: {offered:?}");
    }
    Ok(())
}

/// O13: if two clusters have different ports, connections to each port reach the cluster that has it.
pub(crate) async fn o13_each_port_goes_to_its_cluster(stage: &SpecFixture) -> Result<()> {
    let (first, second) = other_port(stage, "tcp2").await?;
    stage.wait_for_condition_on_both("Conflict", "True", "PortConflict").await?;
    answers(stage, PORT, &first).await?;
    answers(stage, OTHER, &second).await
}
