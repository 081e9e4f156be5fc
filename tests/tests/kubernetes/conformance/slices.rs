//! Specs for the EndpointSlices of an import: row O3 of the MCS API conformance suite.

use super::cluster::SpecCluster;
use super::fixture::{SpecFixture, addresses, pods};
use super::objects::HELLO;
use super::wait::{CONVERGE_TIMEOUT, SLICE_TIMEOUT, eventually};
use anyhow::{Context, Result, ensure};
use sealane_tests::clusters::ObjectKind;
use serde_json::Value;
use std::collections::BTreeSet;

pub(crate) const SERVICE: &str = "multicluster.kubernetes.io/service-name";
pub(crate) const SOURCE: &str = "multicluster.kubernetes.io/source-cluster";
const MANAGER: &str = "endpointslice.kubernetes.io/managed-by";

/// The number of gateways per cluster on separate networks.
const GATEWAYS: usize = 2;

/// The import's EndpointSlices in a cluster.
pub(crate) async fn slices(cluster: &SpecCluster) -> Result<Vec<Value>> {
    cluster.list(ObjectKind::EndpointSlice, &format!("{SERVICE}={HELLO}")).await
}

/// Waits until a cluster has a slice with this many ready endpoints and the labels that the MCS API requires. Returns their
/// source cluster's id.
pub(crate) async fn sliced(
    cluster: &SpecCluster,
    family: &str,
    endpoints: usize,
) -> Result<(String, Vec<Value>)> {
    let what = format!("{} has a slice with {endpoints} {family} endpoints", cluster.name);
    eventually(&what, SLICE_TIMEOUT, async || {
        let all = slices(cluster).await?;
        let slice = all.iter().find(|slice| slice["addressType"] == family);
        let slice = slice.with_context(|| format!("there are {} others", all.len()))?;
        let labels = &slice["metadata"]["labels"];
        let source = labels[SOURCE].as_str().filter(|s| !s.is_empty()).context("it names no cluster")?;
        let manager = labels[MANAGER].as_str().context("it names no manager")?;
        ensure!(manager != "endpointslice-controller.k8s.io", "it is Kubernetes' own");
        let ready: Vec<Value> = slice["endpoints"].as_array().into_iter().flatten().cloned().collect();
        ensure!(
            ready.len() == endpoints && ready.iter().all(|e| e["conditions"]["ready"] == true),
            "{}",
            slice["endpoints"]
        );
        Ok((source.to_owned(), ready))
    })
    .await
}

/// O3: while the Service is exported, every cluster has slices for each IP family, labelled with their source cluster. On
/// separate networks, the endpoints are the importing cluster's own gateways.
pub(crate) async fn o3_slices_are_labelled(stage: &SpecFixture) -> Result<()> {
    stage.hello_without_clients().await?;
    let pod = pods(stage.east(), 1).await?.remove(0);
    stage.export().await?;
    let service = stage.east().get(ObjectKind::Service, HELLO).await?;
    let families = service["spec"]["ipFamilies"].as_array().context("no families")?;
    let addresses = addresses(std::slice::from_ref(&pod));
    let mut sources = BTreeSet::new();
    for cluster in &stage.clusters {
        for family in families.iter().filter_map(Value::as_str) {
            let is_direct = stage.is_direct(cluster);
            let (source, ready) = sliced(cluster, family, if is_direct { 1 } else { GATEWAYS }).await?;
            let address = ready[0]["addresses"][0].as_str().context("no address")?;
            ensure!(!is_direct || addresses.contains(address), "{address} is not of {addresses:?}");
            sources.insert(source);
        }
    }
    ensure!(sources.len() == 1, "the one cluster that exports has several ids: {sources:?}");
    stage.east().delete(ObjectKind::ServiceExport, HELLO).await?;
    for cluster in &stage.clusters {
        eventually("its slices are gone", CONVERGE_TIMEOUT, async || {
            let left = slices(cluster).await?;
            ensure!(left.is_empty(), "there are {}", left.len());
            Ok(())
        })
        .await?;
    }
    Ok(())
}
