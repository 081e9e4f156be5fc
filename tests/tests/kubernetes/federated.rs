//! Tests a federation of two Kubernetes API servers with one agent each. Each imports the other's exports.
//!
//! API servers are slow to start, so all cases share one pair. Each begins with an empty namespace.

use super::member::{MemberCluster, pair};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_demo::harness::{LocalFederation, LocalLab};
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::control_plane::with_plane;
use serde_json::Value;

#[test]
fn what_one_cluster_exports_the_other_imports_whatever_happens() {
    with_plane("what_one_cluster_exports_the_other_imports_whatever_happens", async |lab| {
        let (mut federation, east, mut west) = pair(lab).await?;
        a_service_goes_from_cluster_to_cluster_and_back(&east, &west).await?;
        reset_namespace("an export whose name no Service can have", &east, &west).await?;
        an_export_whose_name_no_service_can_have_is_not_valid(&east).await?;
        reset_namespace("an import of somebody else", &east, &west).await?;
        a_foreign_import_is_reported_everywhere(&federation, &east, &west).await?;
        reset_namespace("an object that was written at an impossible time", &east, &west).await?;
        an_object_that_was_written_at_an_impossible_time_stops_nothing(lab, &east, &mut west).await?;
        reset_namespace("a namespace that is absent", &east, &west).await?;
        a_namespace_that_is_absent_gets_nothing_until_it_is_there(lab, &east, &west).await?;
        reset_namespace("an agent that comes back", &east, &west).await?;
        an_agent_that_comes_back_finds_everything_as_it_was(&mut federation, &east, &mut west).await?;
        reset_namespace("a removed cluster", &east, &west).await?;
        a_removed_cluster_takes_out_what_it_imported(&federation, &east, &west).await
    });
}

/// Empties the namespace, and prints the next case's name for failure logs.
async fn reset_namespace(next: &str, east: &MemberCluster, west: &MemberCluster) -> Result<()> {
    for member in [east, west] {
        member.plane.kubectl(&["delete", "serviceexports", "--all", "--namespace=shop"]).await?;
    }
    for member in [east, west] {
        let what = format!("nothing is left in {}", member.plane.name());
        until_true(&what, WAIT_TIMEOUT, async || Ok(member.managed_objects().await?.is_empty())).await?;
        member.plane.kubectl(&["delete", "services,endpointslices", "--all", "--namespace=shop"]).await?;
    }
    println!("{next}");
    Ok(())
}

async fn a_service_goes_from_cluster_to_cluster_and_back(
    east: &MemberCluster,
    west: &MemberCluster,
) -> Result<()> {
    west.export("web").await?;
    west.wait_for_condition("web", "Valid", "NoService").await?;
    west.plane.kubectl(&["delete", "serviceexport/web", "--namespace=shop"]).await?;

    east.serve("web", 80, "10.1.0.1").await?;
    east.export("web").await?;
    west.wait_for_import("web", &["10.1.0.1"]).await?;
    east.wait_for_import("web", &["10.1.0.1"]).await?;
    let wait = ["wait", "--for=condition=Ready", "serviceexport/web", "--namespace=shop", "--timeout=20s"];
    east.plane.kubectl(&wait).await?;
    east.wait_for_condition("web", "Conflict", "NoConflicts").await?;

    // An import uses the cluster's own endpoints first, and remote ones only when there are no local ones.
    west.serve("web", 80, "10.2.0.1").await?;
    west.export("web").await?;
    west.wait_for_import("web", &["10.2.0.1"]).await?;
    east.wait_for_import("web", &["10.1.0.1"]).await?;
    west.plane.kubectl(&["delete", "endpointslice/web-1", "--namespace=shop"]).await?;
    west.wait_for_import("web", &["10.1.0.1"]).await?;
    west.serve("web", 80, "10.2.0.1").await?;
    west.wait_for_import("web", &["10.2.0.1"]).await?;

    // With different ports, both exports report a conflict. The conflict clears when the exports no longer disagree.
    west.serve("web", 81, "10.2.0.1").await?;
    west.plane.kubectl(&["patch", "service/web", "--namespace=shop", "--type=json", "--patch",
        r#"[{"op": "replace", "path": "/spec/ports", "value": [{"name": "http", "port": 81, "protocol": "TCP"}]}]"#]).await?;
    east.wait_for_condition("web", "Conflict", "PortConflict").await?;
    west.wait_for_condition("web", "Conflict", "PortConflict").await?;
    west.wait_for_import("web", &["10.1.0.1"]).await?;
    west.plane.kubectl(&["delete", "serviceexport/web", "--namespace=shop"]).await?;
    east.wait_for_condition("web", "Conflict", "NoConflicts").await?;

    east.plane.kubectl(&["delete", "serviceexport/web", "--namespace=shop"]).await?;
    for member in [east, west] {
        let what = format!("nothing is left in {}", member.plane.name());
        until_true(&what, WAIT_TIMEOUT, async || Ok(member.managed_objects().await?.is_empty())).await?;
    }
    Ok(())
}

async fn a_namespace_that_is_absent_gets_nothing_until_it_is_there(
    lab: &LocalLab,
    east: &MemberCluster,
    west: &MemberCluster,
) -> Result<()> {
    west.plane.kubectl(&["delete", "namespace", "shop", "--wait=false"]).await?;
    // Remove the namespace's finalizers by hand: without controllers, nothing else finishes deleting it.
    let end = r#"{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}, "spec": {"finalizers": []}}"#;
    let file = lab.path().join("end.json");
    std::fs::write(&file, end)?;
    let file = file.to_string_lossy().into_owned();
    west.plane
        .kubectl(&["replace", "--raw", "/api/v1/namespaces/shop/finalize", "--filename", &file])
        .await?;
    east.serve("web", 80, "10.1.0.1").await?;
    east.export("web").await?;
    east.wait_for_import("web", &["10.1.0.1"]).await?;
    assert!(west.plane.kubectl(&["get", "namespace", "shop"]).await.is_err());
    west.plane.kubectl(&["create", "namespace", "shop"]).await?;
    west.wait_for_import("web", &["10.1.0.1"]).await?;
    Ok(())
}

async fn an_agent_that_comes_back_finds_everything_as_it_was(
    federation: &mut LocalFederation,
    east: &MemberCluster,
    west: &mut MemberCluster,
) -> Result<()> {
    east.serve("web", 80, "10.1.0.1").await?;
    east.export("web").await?;
    west.wait_for_import("web", &["10.1.0.1"]).await?;
    let all = ["get", "serviceimports,services,endpointslices", "--namespace=shop", "--output=json"];
    let items =
        |text: String| -> Result<Value> { Ok(serde_json::from_str::<Value>(&text)?["items"].clone()) };
    let before = items(west.plane.kubectl(&all).await?)?;
    if let Some(agent) = west.agents.remove("a") {
        agent.kill();
    }
    // The federation servers are down too. The restarted agent serves its last view and deletes nothing.
    federation.kill_all();
    west.plane.kill_server();
    west.plane.restart_server().await?;
    west.start("a", None).await?;
    west.wait_for_import("web", &["10.1.0.1"]).await?;
    assert_eq!(items(west.plane.kubectl(&all).await?)?, before);
    federation.start_all().await?;
    east.serve("web", 80, "10.1.0.2").await?;
    west.wait_for_import("web", &["10.1.0.2"]).await?;
    Ok(())
}

async fn a_removed_cluster_takes_out_what_it_imported(
    federation: &LocalFederation,
    east: &MemberCluster,
    west: &MemberCluster,
) -> Result<()> {
    east.serve("web", 80, "10.1.0.1").await?;
    east.export("web").await?;
    west.wait_for_import("web", &["10.1.0.1"]).await?;
    west.serve("api", 80, "10.2.0.1").await?;
    west.export("api").await?;
    west.wait_for_condition("api", "Ready", "Exported").await?;
    federation.sealane(&["cluster", "remove", "west"]).await?;
    until_true("nothing is left in west", WAIT_TIMEOUT, async || {
        Ok(west.managed_objects().await?.is_empty())
    })
    .await?;
    west.wait_for_condition("api", "Ready", "Failed").await?;
    east.wait_for_import("web", &["10.1.0.1"]).await?;
    Ok(())
}

/// A ServiceImport named `shop/web` that no controller created.
const FOREIGN_IMPORT: &str = r#"{"apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceImport",
    "metadata": {"name": "web", "namespace": "shop"},
    "spec": {"type": "ClusterSetIP", "ports": [{"port": 80, "protocol": "TCP"}]}}"#;

async fn a_foreign_import_is_reported_everywhere(
    federation: &LocalFederation,
    east: &MemberCluster,
    west: &MemberCluster,
) -> Result<()> {
    west.plane.apply(FOREIGN_IMPORT).await?;
    east.serve("web", 80, "10.1.0.1").await?;
    east.export("web").await?;
    east.wait_for_condition("web", "Ready", "Exported").await?;
    let why = "it is not taken over: remove or rename it";
    west.wait_for_status("what is in the way", "a", |status| {
        status["output"]["troubles"]["shop/web"].as_str().is_some_and(|error| error.ends_with(why))
    })
    .await?;
    let explain = ["explain", "shop/web", "--from", "west"];
    until_true("it is explained", WAIT_TIMEOUT, async || {
        let error = federation.sealane(&explain).await?;
        Ok(error
            .lines()
            .any(|line| line.starts_with("  west: the import is not ready: ") && line.ends_with(why))
            && error.contains("\nnot ready: "))
    })
    .await?;
    let events = ["get", "events", "--namespace=shop", "--output=jsonpath={.items[*].reason}"];
    until_true("there is an Event", WAIT_TIMEOUT, async || {
        Ok(west.plane.kubectl(&events).await?.contains("ForeignObject"))
    })
    .await?;
    west.plane.kubectl(&["delete", "serviceimport/web", "--namespace=shop"]).await?;
    west.wait_for_import("web", &["10.1.0.1"]).await?;
    until_true("it is over", WAIT_TIMEOUT, async || {
        Ok(!federation.sealane(&explain).await?.contains("the import is not ready"))
    })
    .await?;
    Ok(())
}

async fn an_export_whose_name_no_service_can_have_is_not_valid(east: &MemberCluster) -> Result<()> {
    let long = "a".repeat(64);
    for name in ["my.service", &long] {
        east.export(name).await?;
        east.wait_for_condition(name, "Valid", "NoService").await?;
        east.wait_for_condition(name, "Ready", "Pending").await?;
    }
    // An export with a valid name is not affected.
    east.serve("web", 80, "10.1.0.1").await?;
    east.export("web").await?;
    east.wait_for_condition("web", "Ready", "Exported").await?;
    Ok(())
}

/// An object with an impossible `managedFields` timestamp must not stop the agent, because anyone who can write the object
/// can set those timestamps.
async fn an_object_that_was_written_at_an_impossible_time_stops_nothing(
    lab: &LocalLab,
    east: &MemberCluster,
    west: &mut MemberCluster,
) -> Result<()> {
    west.export("odd").await?;
    west.wait_for_condition("odd", "Valid", "NoService").await?;
    let get = ["get", "serviceexport/odd", "--namespace=shop", "--output=json", "--show-managed-fields"];
    let mut odd: Value = serde_json::from_str(&west.plane.kubectl(&get).await?)?;
    for entry in odd["metadata"]["managedFields"].as_array_mut().into_iter().flatten() {
        entry["time"] = "9999-12-31T23:59:59Z".into();
    }
    odd["metadata"]["annotations"]["odd"] = "yes".into();
    let file = lab.path().join("odd.json");
    std::fs::write(&file, odd.to_string())?;
    west.plane.kubectl(&["replace", "--filename", &file.to_string_lossy()]).await?;
    ensure!(west.plane.kubectl(&get).await?.contains("9999-12-31"), "the API server takes no such time");
    // The bad timestamp must not stop a restarted agent either, which relists all objects.
    east.serve("web", 80, "10.1.0.1").await?;
    east.export("web").await?;
    west.wait_for_import("web", &["10.1.0.1"]).await?;
    west.agents.remove("a").context("an agent")?.kill();
    west.start("a", None).await?;
    east.serve("web", 80, "10.1.0.2").await?;
    west.wait_for_import("web", &["10.1.0.2"]).await?;
    Ok(())
}
