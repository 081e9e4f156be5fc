//! Tests API server outages and etcd compaction: nothing is deleted during an outage, and changes are detected after it.

use super::history;
use super::member::{MemberCluster, pair, pair_of};
use anyhow::{Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::wait::until_true;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::control_plane::with_plane;
use std::time::Duration;

/// The length of the API server outage: twelve times the TTL of a cluster's lease at the federation servers.
const OUTAGE_PERIOD: Duration = Duration::from_secs(60);

/// Kills the exporter's API server, and later also the importer's, for a minute. Checks the whole etcd history of that time
/// in both clusters.
#[test]
fn a_minute_without_api_servers_deletes_and_empties_nothing() {
    with_plane("a_minute_without_api_servers_deletes_and_empties_nothing", async |lab| {
        let (_federation, mut east, mut west) = pair(lab).await?;
        for (name, address) in [("web", "10.1.0.1"), ("cart", "10.1.0.2")] {
            east.serve(name, 80, address).await?;
            east.export(name).await?;
            west.wait_for_import(name, &[address]).await?;
            east.wait_for_import(name, &[address]).await?;
        }
        for (kind, member) in [("ServiceExport", &east), ("ServiceImport", &west)] {
            let ready = [("kind", kind), ("type", "Ready"), ("status", "True")];
            member.wait_for_metric("conditions", &ready, 2).await?;
            member.wait_for_metric("lease_held", &[], 1).await?;
            member.wait_for_metric("unreadable_kinds", &[], 0).await?;
        }
        let since =
            [history::resource_version(&east.plane).await?, history::resource_version(&west.plane).await?];
        east.plane.kill_server();
        tokio::time::sleep(OUTAGE_PERIOD / 2).await;
        west.wait_for_import("web", &["10.1.0.1"]).await?;
        west.plane.kill_server();
        for kind in ["services", "pods"] {
            east.wait_for_metric("unreadable_kinds", &[("by", "source"), ("kind", kind)], 1).await?;
        }
        tokio::time::sleep(OUTAGE_PERIOD / 2).await;
        east.plane.restart_server().await?;
        west.plane.restart_server().await?;
        for member in [&east, &west] {
            member
                .wait_for_status("the outage is over", "a", |s| s["source"]["unavailable"].is_null())
                .await?;
        }
        // Propagate a change, to be sure that the agents have reconciled.
        east.serve("web", 80, "10.1.0.3").await?;
        for (member, since) in [(&east, &since[0]), (&west, &since[1])] {
            member.wait_for_import("web", &["10.1.0.3"]).await?;
            let changes = history::changes(&member.plane.archive(lab).await?, since).await?;
            let removals: Vec<_> = changes.iter().filter(|c| c.is_removal()).collect();
            ensure!(removals.is_empty(), "{}: {removals:#?}", member.plane.name());
            ensure!(!changes.is_empty(), "the change is in the history");
        }
        // Control: the history does record deletions.
        east.plane.kubectl(&["delete", "serviceexport/web", "--namespace=shop"]).await?;
        let archive = west.plane.archive(lab).await?;
        until_true("the import's end is in the history", WAIT_TIMEOUT, async || {
            Ok(history::changes(&archive, &since[1]).await?.iter().any(history::WatchChange::is_removal))
        })
        .await?;
        Ok(())
    });
}

/// etcd is compacted while the agents are disconnected, so their watches cannot resume. The agents still detect changes to
/// exports and to the objects they wrote.
#[test]
fn changes_are_detected_after_watch_compaction() {
    with_plane("changes_are_detected_after_watch_compaction", async |lab| {
        let (_federation, mut east, mut west) = pair_of(lab, &["--etcd-compaction-interval=1s"]).await?;
        for (name, address) in [("web", "10.1.0.1"), ("cart", "10.1.0.2")] {
            east.serve(name, 80, address).await?;
            east.export(name).await?;
            west.wait_for_import(name, &[address]).await?;
        }
        let before = history::resource_version(&west.plane).await?;
        for member in [&mut east, &mut west] {
            member.agent("a")?.signal(Signal::STOP)?;
            member.plane.kill_server();
            member.plane.restart_server().await?;
        }
        east.serve("web", 80, "10.1.0.4").await?;
        east.plane.kubectl(&["delete", "serviceexport/cart", "--namespace=shop"]).await?;
        let derived = derived_service_name(&west, "web").await?;
        west.plane.kubectl(&["delete", "--namespace=shop", &format!("service/{derived}")]).await?;
        // Read the history from an uncached API server, because the restarted one's watch cache starts empty.
        let archive = west.plane.archive(lab).await?;
        until_true("the history was compacted", WAIT_TIMEOUT, async || {
            Ok(history::changes(&archive, &before).await.is_err())
        })
        .await?;
        drop(archive);
        for member in [&east, &west] {
            member.agent("a")?.signal(Signal::CONT)?;
        }
        for member in [&east, &west] {
            member.wait_for_import("web", &["10.1.0.4"]).await?;
            let what = format!("cart is gone from {}", member.plane.name());
            until_true(&what, WAIT_TIMEOUT, async || {
                Ok(member.managed_objects().await?.iter().all(|name| !name.ends_with("/cart")))
            })
            .await?;
            let log = member.agent("a")?.log_text();
            let relisted =
                log.contains("relisting everything") || log.contains("the watch expired, relisting");
            ensure!(relisted, "the agent did not relist:\n{log}");
        }
        Ok(())
    });
}

async fn derived_service_name(member: &MemberCluster, name: &str) -> Result<String> {
    let annotation =
        "--output=jsonpath={.metadata.annotations.multicluster\\.kubernetes\\.io/derived-service}";
    let import = format!("serviceimport/{name}");
    member.plane.kubectl(&["get", &import, "--namespace=shop", annotation]).await
}
