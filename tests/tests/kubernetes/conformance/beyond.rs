//! Extra tests (rows X) for behaviour that the official suite does not cover.

use super::cluster::SpecCluster;
use super::fixture::{SpecFixture, absent, condition_is, imported, pod, pods};
use super::names::name;
use super::objects::{self, HELLO, PORT, REQUEST};
use super::traffic::{answers, answers_in, connect};
use super::wait::{
    CONVERGE_TIMEOUT, SLICE_TIMEOUT, STABILITY_PERIOD, consistently, consistently_during, eventually,
    in_a_row,
};
use anyhow::{Context, Result, ensure};
use sealane_tests::clusters::ObjectKind;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The number of requests that sample the load balancing.
const REQUEST_COUNT: usize = 30;

/// `kubectl wait` detects when exports and imports become ready, also after an export changes.
pub(crate) async fn x1_kubectl_waits_for_ready(stage: &SpecFixture) -> Result<()> {
    stage.hello().await?;
    stage.export().await?;
    let wait = |object: &'static str| ["wait", "--for=condition=Ready", object, "--timeout=20s"];
    stage.east().kubectl(&wait("serviceexport/hello")).await?;
    for cluster in &stage.clusters {
        eventually("there is an import", CONVERGE_TIMEOUT, async || {
            cluster.get(ObjectKind::ServiceImport, HELLO).await
        })
        .await?;
        // An import is ready only if its pods are ready.
        cluster.kubectl(&["wait", "--for=condition=Ready", "serviceimport/hello", "--timeout=60s"]).await?;
    }
    let labels = json!({"spec": {"exportedLabels": {"tier": "gold"}}});
    stage.east().patch(ObjectKind::ServiceExport, HELLO, &labels).await?;
    stage.east().kubectl(&wait("serviceexport/hello")).await?;
    eventually("the conditions are about the newest export", CONVERGE_TIMEOUT, async || {
        let export = stage.east().get(ObjectKind::ServiceExport, HELLO).await?;
        let generation = &export["metadata"]["generation"];
        let conditions = export["status"]["conditions"].as_array().context("no conditions")?;
        ensure!(*generation == 2, "its generation is {generation}");
        ensure!(conditions.iter().all(|c| c["observedGeneration"] == *generation), "{conditions:?}");
        Ok(())
    })
    .await
}

/// An export may be created before its Service, and may outlive it.
pub(crate) async fn x2_an_export_without_a_service(stage: &SpecFixture) -> Result<()> {
    stage.deploy(&[objects::deployment(1), objects::export()]).await?;
    condition_is(stage.east(), "Valid", "False", "NoService").await?;
    consistently("no import", STABILITY_PERIOD, async || {
        for cluster in &stage.clusters {
            absent(cluster, HELLO).await?;
        }
        Ok(())
    })
    .await?;
    stage.east().create(&objects::service()).await?;
    condition_is(stage.east(), "Valid", "True", "Valid").await?;
    stage.imported("is there", |_| Ok(())).await?;
    stage.east().delete(ObjectKind::Service, HELLO).await?;
    condition_is(stage.east(), "Valid", "False", "NoService").await?;
    stage.wait_until_import_gone().await
}

/// Tests an exported Service that changes to ExternalName, a type that cannot be exported, and then changes back.
pub(crate) async fn x3_a_service_of_another_type(stage: &SpecFixture) -> Result<()> {
    stage.hello().await?;
    stage.export().await?;
    stage.imported("is there", |_| Ok(())).await?;
    let external = json!({"spec": {
        "type": "ExternalName", "externalName": "example.com", "clusterIP": null, "clusterIPs": null,
        "ipFamilies": null, "ipFamilyPolicy": null,
    }});
    stage.east().patch(ObjectKind::Service, HELLO, &external).await?;
    condition_is(stage.east(), "Valid", "False", "InvalidServiceType").await?;
    condition_is(stage.east(), "Ready", "False", "").await?;
    stage.wait_until_import_gone().await?;
    let one_again = json!({"spec": {"type": "ClusterIP", "externalName": null}});
    stage.east().patch(ObjectKind::Service, HELLO, &one_again).await?;
    condition_is(stage.east(), "Valid", "True", "Valid").await?;
    stage.imported("is there again", |_| Ok(())).await
}

/// A conflict that appears and disappears changes neither the import nor the traffic. The only pod belongs to the newer
/// export, which causes the conflict, so the other cluster reaches it only through the import.
pub(crate) async fn x4_a_conflict_changes_no_traffic(stage: &SpecFixture) -> Result<()> {
    // Give both Services one IP family: only one cluster is dual-stack, and different families would cause a second export
    // conflict.
    let service = objects::service_with(json!({"ipFamilyPolicy": "SingleStack", "ipFamilies": ["IPv4"]}));
    stage.deploy(std::slice::from_ref(&service)).await?;
    stage.west().create(&objects::deployment(1)).await?;
    stage.west().create(&service).await?;
    let pod = pod(stage.west()).await?;
    stage.export_both().await?;
    stage.wait_for_condition_on_both("Conflict", "False", "NoConflicts").await?;
    answers(stage, PORT, &pod).await?;
    let before = specs(stage).await?;
    let ports = json!([
        {"name": "tcp", "protocol": "TCP", "port": PORT, "appProtocol": "http"},
        {"name": "udp", "protocol": "UDP", "port": 4242, "targetPort": PORT},
    ]);
    for (other, reason) in [
        (json!({"sessionAffinity": "None", "sessionAffinityConfig": null}), "SessionAffinityConflict"),
        (json!({"ports": ports}), "PortConflict"),
    ] {
        for (spec, status, reason) in [(other, "True", reason), (usual(), "False", "NoConflicts")] {
            let turn = async {
                stage.west().patch(ObjectKind::Service, HELLO, &json!({ "spec": spec })).await?;
                stage.wait_for_condition_on_both("Conflict", status, reason).await
            };
            let what = format!("{pod} answers both clusters while Conflict becomes {status} ({reason})");
            consistently_during(&what, turn, async || {
                let (east, west) = tokio::try_join!(
                    responding_pods(stage.east(), REQUEST, 0.1),
                    responding_pods(stage.west(), REQUEST, 0.1)
                )?;
                ensure!(east == west && east.iter().eq([&pod]), "{east:?} and {west:?} did");
                Ok(())
            })
            .await?;
            let after = specs(stage).await?;
            ensure!(after == before, "an import changed with Conflict {status} ({reason}): {after:?}");
        }
    }
    Ok(())
}

/// The import's spec in each cluster.
async fn specs(stage: &SpecFixture) -> Result<Vec<Value>> {
    let mut specs = Vec::new();
    for cluster in &stage.clusters {
        specs.push(cluster.get(ObjectKind::ServiceImport, HELLO).await?["spec"].clone());
    }
    Ok(specs)
}

/// The Service's default ports and session affinity.
fn usual() -> Value {
    let spec = &objects::service()["spec"];
    let fields = ["ports", "sessionAffinity", "sessionAffinityConfig"];
    fields.into_iter().map(|field| (field.to_owned(), spec[field].clone())).collect()
}

/// The pods that answer a series of requests, sent `pause` seconds apart. Every request must succeed.
pub(crate) async fn responding_pods(
    cluster: &SpecCluster,
    asking: &str,
    pause: f32,
) -> Result<BTreeSet<String>> {
    let ask = connect(&name(cluster, "clusterset.local"), PORT);
    let script = format!("for i in $(seq {REQUEST_COUNT}); do {ask} || echo; sleep {pause}; done");
    let output = cluster.shell_in(asking, &script, SLICE_TIMEOUT).await?;
    let answers: Vec<&str> =
        output.lines().map(str::trim).filter_map(|l| l.strip_prefix("pod ip ")).collect();
    ensure!(
        answers.len() == REQUEST_COUNT,
        "{} answers to {REQUEST_COUNT} requests: {output:?}",
        answers.len()
    );
    Ok(answers.into_iter().map(str::to_owned).collect())
}

/// Session affinity takes effect: without it, all pods answer a client; with it, only one does.
pub(crate) async fn x5_client_affinity_takes_effect(stage: &SpecFixture) -> Result<()> {
    let none = json!({"sessionAffinity": "None", "sessionAffinityConfig": null});
    stage.deploy(&[objects::deployment(2), objects::service_with(none)]).await?;
    pods(stage.east(), 2).await?;
    stage.export().await?;
    let west = stage.west();
    eventually("both pods answer", SLICE_TIMEOUT, async || {
        let answered = responding_pods(west, REQUEST, 0.0).await?;
        ensure!(answered.len() == 2, "{answered:?}");
        Ok(())
    })
    .await?;
    stage.east().patch(ObjectKind::Service, HELLO, &json!({ "spec": usual() })).await?;
    eventually("one pod answers", SLICE_TIMEOUT, async || {
        let answered = responding_pods(west, REQUEST, 0.0).await?;
        ensure!(answered.len() == 1, "{answered:?}");
        Ok(())
    })
    .await
}

/// An imported service answers UDP requests from every cluster.
pub(crate) async fn x7_udp_is_answered(stage: &SpecFixture) -> Result<()> {
    stage.hello().await?;
    let pod = pod(stage.east()).await?;
    stage.export().await?;
    for cluster in &stage.clusters {
        let ask = format!("echo hi | nc -4 -u -w 1 {} {PORT}", name(cluster, "clusterset.local"));
        in_a_row(&format!("{pod} answers over UDP in {}", cluster.name), 3, async || {
            let output = cluster.shell(&ask).await?;
            ensure!(output.trim() == format!("pod ip {pod}"), "{output:?} was said");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Local pods answer while there are any. The other cluster's pods answer as soon as there are none.
pub(crate) async fn x8_the_own_pods_come_first(stage: &SpecFixture) -> Result<()> {
    stage.hello().await?;
    stage.west().create(&objects::deployment(1)).await?;
    stage.west().create(&objects::service()).await?;
    let (first, second) = (pod(stage.east()).await?, pod(stage.west()).await?);
    stage.export_both().await?;
    answers_in(stage.east(), PORT, &first).await?;
    answers_in(stage.west(), PORT, &second).await?;
    let scale = |replicas: u32| json!({"spec": {"replicas": replicas}});
    stage.west().patch(ObjectKind::Deployment, HELLO, &scale(0)).await?;
    answers_in(stage.west(), PORT, &first).await?;
    stage.west().patch(ObjectKind::Deployment, HELLO, &scale(1)).await?;
    answers_in(stage.west(), PORT, &pod(stage.west()).await?).await
}

/// A deleted derived Service (the local Service that backs an import) is recreated with the same address.
pub(crate) async fn x9_an_address_stays(stage: &SpecFixture) -> Result<()> {
    stage.hello().await?;
    let pod = pod(stage.east()).await?;
    stage.export().await?;
    let west = stage.west();
    let has = |import: &Value| {
        ensure!(import["spec"]["ips"][0].is_string(), "no address");
        Ok(())
    };
    let import = imported(west, "has an address", has).await?;
    let derived = import["metadata"]["annotations"]["multicluster.kubernetes.io/derived-service"].as_str();
    let derived = derived.context("it names no derived Service")?;
    let uid = west.get(ObjectKind::Service, derived).await?["metadata"]["uid"].clone();
    answers_in(west, PORT, &pod).await?;
    west.delete(ObjectKind::Service, derived).await?;
    eventually("it is there again", CONVERGE_TIMEOUT, async || {
        let again = west.get(ObjectKind::Service, derived).await?;
        ensure!(again["metadata"]["uid"] != uid, "it is there still");
        ensure!(again["spec"]["clusterIPs"] == import["spec"]["ips"], "{}", again["spec"]);
        Ok(())
    })
    .await?;
    answers_in(west, PORT, &pod).await
}
