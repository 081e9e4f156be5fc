//! A federation whose servers are all lost goes on from its backup, and its clusters notice nothing.

use anyhow::{Context, Result, ensure};
use sealane::client::is_synced;
use sealane::local::federation::Server;
use sealane::local::{Lab, Site, Traffic, inspect, wait};
use sealane_tests::{PATIENCE, Pair, in_lab};
use std::path::Path;
use std::time::Duration;

/// The first of these services of `shop` that a cluster's agent has not written an import of.
fn missing<'a>(site: &Site, services: &[&'a str]) -> Result<Option<&'a str>> {
    for &service in services {
        if inspect::import_ready(&site.out(), "shop", service)?.is_none() {
            return Ok(Some(service));
        }
    }
    Ok(None)
}

/// Ends only when one of the imports is gone.
async fn keeps(site: &Site, services: &[&str]) -> Result<()> {
    loop {
        let gone = missing(site, services)?;
        ensure!(gone.is_none(), "{gone:?} was withdrawn from {}", site.name());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Restores one of the lost servers where it was.
pub(crate) async fn restore(lab: &Lab, server: &Server, backup: &Path, root_key: &Path) -> Result<()> {
    let text = |path: &Path| path.display().to_string();
    let admin = lab.path().join("restored-admin");
    let arguments = [
        "restore".to_owned(),
        text(backup),
        format!("--dir={}", text(&server.directory)),
        format!("--root-key={}", text(root_key)),
        format!("--address={}", server.grpc),
        format!("--status-address={}", server.status),
        format!("--admin-out={}", text(&admin)),
    ];
    lab.launcher().run(&arguments).await.map(drop)
}

fn generation(revision: &str) -> Option<&str> {
    revision.split_once('.').map(|(generation, _)| generation)
}

#[test]
fn a_lost_hub_is_restored_while_clusters_call_each_other_and_nothing_is_withdrawn() {
    in_lab(async |lab| {
        let mut pair = Pair::new(lab, 3).await?;
        let backup = lab.path().join("federation.backup");
        let said = pair.federation.sealane(&["backup", &backup.display().to_string()]).await?;
        ensure!(said.starts_with("wrote "), "{said}");
        // The backup does not know this one.
        pair.west.serve("shop", "late", 80)?;
        pair.west.export("shop", "late")?;
        let both = ["echo", "late"];
        wait::until_true("east imports both services", PATIENCE, async || {
            Ok(missing(&pair.east, &both)?.is_none())
        })
        .await?;
        let root_key = lab.path().join("root.key");
        std::fs::copy(pair.federation.servers[0].directory.join("pki/root.key"), &root_key)?;

        let traffic = Traffic::start(pair.east.pod("client")?.calls("shop/echo:80")?);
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

        let Pair { federation, east, .. } = &pair;
        let moved =
            wait::until_true("every cluster has the views of the restored servers", PATIENCE, async || {
                let client = federation.client()?;
                let clusters = client.clusters().await?;
                let now = generation(&clusters.freshness.revision).context("a revision has a generation")?;
                let follows = clusters.clusters.iter().filter(|cluster| {
                    let view = cluster.view.as_ref().and_then(|view| generation(&view.revision));
                    is_synced(cluster) && view == Some(now)
                });
                Ok(follows.count() == 2)
            });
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
        pair.federation.voting(2).await
    });
}
