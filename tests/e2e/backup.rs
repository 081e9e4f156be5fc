//! A federation that lost all its servers is restored from a backup, without disrupting its clusters.

use anyhow::{Context, Result, ensure};
use sealane_client::rest::is_synced;
use sealane_demo::harness::federation::LocalServer;
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalLab, TrafficGenerator, http, inspect, wait};
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, in_lab};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

/// The first of these `shop` services for which a cluster's agent has not written an import.
fn missing<'a>(site: &LabCluster, services: &[&'a str]) -> Result<Option<&'a str>> {
    for &service in services {
        if inspect::import_ready(&site.out(), "shop", service)?.is_none() {
            return Ok(Some(service));
        }
    }
    Ok(None)
}

/// Polls a cluster's imports of these services forever. Fails as soon as one of them disappears.
async fn keeps(site: &LabCluster, services: &[&str]) -> Result<()> {
    loop {
        let gone = missing(site, services)?;
        ensure!(gone.is_none(), "{gone:?} was withdrawn from {}", site.name());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Restores one of the lost servers at its previous location.
pub(crate) async fn restore(
    lab: &LocalLab,
    server: &LocalServer,
    backup: &Path,
    root_key: &Path,
) -> Result<()> {
    restore_to(lab, server, backup, root_key, &lab.path().join("restored-admin")).await.map(drop)
}

/// Restores a server and writes the admin context to this directory. Returns the command's log.
async fn restore_to(
    lab: &LocalLab,
    server: &LocalServer,
    backup: &Path,
    root_key: &Path,
    admin: &Path,
) -> Result<String> {
    let text = |path: &Path| path.display().to_string();
    let arguments = [
        "restore".to_owned(),
        text(backup),
        format!("--dir={}", text(&server.directory)),
        format!("--root-key={}", text(root_key)),
        format!("--address={}", server.grpc),
        format!("--status-address={}", server.status),
        format!("--admin-out={}", text(admin)),
    ];
    let output = lab.launcher().output(&arguments).await?;
    let log = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{log}");
    Ok(log)
}

fn generation(revision: &str) -> Option<&str> {
    revision.split_once('.').map(|(generation, _)| generation)
}

#[test]
fn a_lost_hub_is_restored_while_clusters_call_each_other_and_nothing_is_withdrawn() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 3).await?;
        let backup = lab.path().join("federation.backup");
        let output = pair.federation.sealane(&["backup", &backup.display().to_string()]).await?;
        ensure!(output.starts_with("wrote "), "{output}");
        // Export a service after the backup was taken, so that the backup does not contain it.
        pair.west.serve("shop", "late", 80)?;
        pair.west.export("shop", "late")?;
        let both = ["echo", "late"];
        wait::until_true("east imports both services", WAIT_TIMEOUT, async || {
            Ok(missing(&pair.east, &both)?.is_none())
        })
        .await?;
        let root_key = lab.path().join("root.key");
        std::fs::copy(pair.federation.servers[0].directory.join("pki/root.key"), &root_key)?;

        let traffic = TrafficGenerator::start(pair.east.pod("client")?.calls("shop/echo:80")?);
        pair.federation.kill_all();
        for server in &pair.federation.servers {
            std::fs::remove_dir_all(&server.directory)?;
        }
        let first = &pair.federation.servers[0];
        let damaged = lab.path().join("damaged.backup");
        let mut bytes = std::fs::read(&backup)?;
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(&damaged, bytes)?;
        let refused = restore(lab, first, &damaged, &root_key).await;
        ensure!(refused.is_err() && !first.directory.exists(), "a damaged backup was not refused as a whole");
        restore(lab, first, &backup, &root_key).await?;
        pair.federation.start(0).await?;

        let ClusterPair { federation, east, .. } = &pair;
        let moved = wait::until_true(
            "every cluster has the views of the restored servers",
            WAIT_TIMEOUT,
            async || {
                let client = federation.client()?;
                let clusters = client.clusters().await?;
                let now = generation(&clusters.freshness.revision).context("a revision has a generation")?;
                let follows = clusters.clusters.iter().filter(|cluster| {
                    let view = cluster.view.as_ref().and_then(|view| generation(&view.revision));
                    is_synced(cluster) && view == Some(now)
                });
                Ok(follows.count() == 2)
            },
        );
        tokio::select! {
            moved = moved => {
                moved?;
            }
            withdrawn = keeps(east, &both) => return withdrawn,
        }
        let tally = traffic.stop().await;
        ensure!(tally.failed == 0 && tally.answered_by("west") > 0, "{tally:?}");
        ensure!(missing(east, &both)?.is_none(), "what was restored withdraws nothing");

        pair.federation.join().await?;
        pair.federation.wait_for_voters(2).await
    });
}

/// The sequence number of west's trust bundle, as held by the proxy of the calling pod in east.
async fn trusted_bundle(east: &LabCluster) -> Result<u64> {
    let config: Value = http::get(east.pod("client")?.admin, "/config").await?.json()?;
    let peers = config["peers"].as_array().context("no peers")?;
    let west = peers.iter().find(|peer| peer["name"] == "west").context("it does not know west")?;
    west["bundle_sequence"].as_u64().context("no bundle_sequence")
}

#[test]
fn a_restore_brings_back_no_dropped_root_and_no_removed_cluster() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let mut north =
            LabCluster::enrol(&pair.federation, lab, LabClusterSpec::new("north", 5).without_gateway())
                .await?;
        let members = async |pair: &ClusterPair| -> Result<Vec<String>> {
            Ok(pair.federation.client()?.clusters().await?.clusters.into_iter().map(|c| c.name).collect())
        };
        wait::until_true("north has joined", WAIT_TIMEOUT, async || Ok(members(&pair).await?.len() == 3))
            .await?;
        north.kill_agent();
        let (backup, root_key) = (lab.path().join("federation.backup"), lab.path().join("root.key"));
        pair.federation.sealane(&["backup", &backup.display().to_string()]).await?;
        std::fs::copy(pair.federation.servers[0].directory.join("pki/root.key"), &root_key)?;

        let dropped = trusted_bundle(&pair.east).await?;
        pair.federation.sealane(&["cluster", "remove", "north"]).await?;
        let state = pair.west.state().display().to_string();
        pair.west.launcher().run(&["agent", "rotate-root", "--now", "--dir", &state]).await?;
        wait::until_true("east has the new root", WAIT_TIMEOUT, async || {
            Ok(trusted_bundle(&pair.east).await? > dropped)
        })
        .await?;
        pair.west.kill_agent();
        pair.federation.kill_all();
        let (server, admin) = (&pair.federation.servers[0], &pair.federation.context);
        std::fs::remove_dir_all(&server.directory)?;
        // Restore into the directory that still has the administrator's old context (CLI credentials).
        let log = restore_to(lab, server, &backup, &root_key, admin).await?;
        ensure!(log.contains("lacks the revocations made after"), "{log}");
        pair.federation.start(0).await?;

        wait::until_true("north is removed again", WAIT_TIMEOUT, async || {
            Ok(members(&pair).await? == ["east", "west"])
        })
        .await?;
        ensure!(trusted_bundle(&pair.east).await? > dropped, "east trusts the dropped root again");
        Ok(())
    });
}
