//! A member cluster that sends false lane reports (probe results) about another cluster.

use anyhow::{Context, Result};
use sealane_core::command::CatalogChange;
use sealane_core::name::{ClusterName, Namespace};
use sealane_core::state::LaneVerdict;
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab, wait};
use sealane_lab::HEARTBEAT_INTERVAL;
use sealane_lab::faults::forge;
use sealane_lab::uplink::{RawCatalogSession, dial};
use sealane_tests::WAIT_TIMEOUT;
use std::collections::BTreeSet;
use tokio::task::JoinHandle;

/// Joins a fake member that imports the namespace `shop`. While the task runs, it reports `verdict` (up or down) as its
/// probe result for the cluster `of`.
pub(super) async fn joins(
    lab: &LocalLab,
    federation: &LocalFederation,
    of: &str,
    verdict: LaneVerdict,
) -> Result<JoinHandle<Result<()>>> {
    let mut site = LabCluster::enrol(federation, lab, LabClusterSpec::new("liar", 13)).await?;
    let (identity, roots) = (forge::agent(&site)?, forge::roots(&site)?);
    // Stop the real agent, so that the test can use its identity.
    site.kill_all();
    let opened = wait::until("the liar has the session", WAIT_TIMEOUT, async || {
        let server = dial(federation.servers[0].grpc, &identity, &roots)?;
        Ok(Some(RawCatalogSession::open(server, [9; 16], [9; 16]).await?))
    });
    let mut uplink = opened.await?.0;
    let shop: Namespace = "shop".parse()?;
    let of: ClusterName = of.parse()?;
    let lie = [
        CatalogChange::PutInterest { namespaces: BTreeSet::from([shop]) },
        CatalogChange::PutLanes { lanes: vec![(of, verdict, None)] },
    ];
    let refused = uplink.write(&lie).await?;
    anyhow::ensure!(refused == Default::default(), "the lie is refused: {refused:?}");
    Ok(tokio::spawn(async move {
        loop {
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
            uplink.write(&[]).await.context("the liar's session ended")?;
        }
    }))
}
