//! The fixture of a conformance spec: a namespace and a client pod in each cluster, and a Service in the first cluster.

use super::cluster::SpecCluster;
use super::objects::{self, HELLO, REQUEST};
use super::wait::{CONVERGE_TIMEOUT, SLICE_TIMEOUT, eventually};
use anyhow::{Context, Result, bail, ensure};
use sealane_tests::clusters::ObjectKind;
use serde_json::Value;
use std::collections::BTreeSet;

/// The fixture of one spec: all clusters, scoped to the spec's namespace.
pub(crate) struct SpecFixture {
    /// The clusters. The first one has the Service.
    pub(crate) clusters: Vec<SpecCluster>,
}

impl SpecFixture {
    /// Creates objects in the first cluster, for a spec that needs no client pods.
    pub(crate) async fn create(&self, objects: &[Value]) -> Result<()> {
        for object in objects {
            self.east().create(object).await?;
        }
        Ok(())
    }

    /// Like [`Self::hello`], without client pods.
    pub(crate) async fn hello_without_clients(&self) -> Result<()> {
        self.create(&[objects::deployment(1), objects::service()]).await
    }

    /// Creates objects in the first cluster, and starts a client pod in each cluster.
    pub(crate) async fn deploy(&self, objects: &[Value]) -> Result<()> {
        self.create(objects).await?;
        for cluster in &self.clusters {
            cluster.create(&objects::request()).await?;
        }
        for cluster in &self.clusters {
            cluster.wait_for_pod(REQUEST).await?;
        }
        Ok(())
    }

    /// Deploys the default workload: the test Service with one pod.
    pub(crate) async fn hello(&self) -> Result<()> {
        self.deploy(&[objects::deployment(1), objects::service()]).await
    }

    pub(crate) fn east(&self) -> &SpecCluster {
        &self.clusters[0]
    }

    pub(crate) fn west(&self) -> &SpecCluster {
        &self.clusters[1]
    }

    /// Whether a cluster's pods reach the first cluster's pods directly.
    pub(crate) fn is_direct(&self, cluster: &SpecCluster) -> bool {
        cluster.is_flat() || cluster.name == self.east().name
    }

    /// Exports the Service of the first cluster.
    pub(crate) async fn export(&self) -> Result<()> {
        self.east().create(&objects::export()).await
    }

    /// Exports the Service from both clusters, the first cluster first.
    pub(crate) async fn export_both(&self) -> Result<()> {
        self.export_these(&objects::export(), &objects::export()).await
    }

    /// Creates the first ServiceExport in the first cluster, and the second in the second cluster. The first is older:
    /// the federation has it before the second is created.
    pub(crate) async fn export_these(&self, first: &Value, second: &Value) -> Result<()> {
        self.east().create(first).await?;
        imported(self.east(), "is there", |_| Ok(())).await?;
        self.west().create(second).await
    }

    /// Waits until every cluster has an import that passes the check.
    pub(crate) async fn imported(&self, what: &str, check: impl Fn(&Value) -> Result<()>) -> Result<()> {
        for cluster in &self.clusters {
            imported(cluster, what, &check).await?;
        }
        Ok(())
    }

    /// Waits until no cluster has the import.
    pub(crate) async fn wait_until_import_gone(&self) -> Result<()> {
        for cluster in &self.clusters {
            eventually("the import is gone", CONVERGE_TIMEOUT, async || absent(cluster, HELLO).await).await?;
        }
        Ok(())
    }

    /// Waits until both exports have this condition.
    pub(crate) async fn wait_for_condition_on_both(
        &self,
        condition: &str,
        status: &str,
        reason: &str,
    ) -> Result<()> {
        for cluster in [self.east(), self.west()] {
            condition_is(cluster, condition, status, reason).await?;
        }
        Ok(())
    }
}

/// Waits until a cluster has an import that passes the check.
pub(crate) async fn imported(
    cluster: &SpecCluster,
    what: &str,
    check: impl Fn(&Value) -> Result<()>,
) -> Result<Value> {
    eventually(&format!("the import of {} {what}", cluster.name), CONVERGE_TIMEOUT, async || {
        let import = cluster.get(ObjectKind::ServiceImport, HELLO).await?;
        check(&import).with_context(|| import["spec"].to_string())?;
        Ok(import)
    })
    .await
}

/// Checks that there is no import of this name.
pub(crate) async fn absent(cluster: &SpecCluster, name: &str) -> Result<()> {
    let import = cluster.find(ObjectKind::ServiceImport, name).await?;
    ensure!(import.is_none(), "there is one in {}: {import:?}", cluster.name);
    Ok(())
}

/// Waits until a cluster's export has this condition. `reason` must be among its reasons, or be empty to accept any.
pub(crate) async fn condition_is(
    cluster: &SpecCluster,
    kind: &str,
    status: &str,
    reason: &str,
) -> Result<()> {
    let what = format!("{kind} of the export in {} is {status} for {reason:?}", cluster.name);
    eventually(&what, CONVERGE_TIMEOUT, async || {
        let export = cluster.get(ObjectKind::ServiceExport, HELLO).await?;
        let conditions = export["status"]["conditions"].as_array().context("it has no conditions")?;
        let found = conditions.iter().find(|c| c["type"] == kind).context("no such condition")?;
        let reasons = found["reason"].as_str().unwrap_or_default();
        let named = reason.is_empty() || reasons.split(',').any(|r| r == reason);
        ensure!(found["status"] == status && named && !reasons.is_empty(), "{found}");
        Ok(())
    })
    .await
}

/// Returns the Service's running, ready pods in a cluster.
pub(crate) async fn pods(cluster: &SpecCluster, count: usize) -> Result<Vec<Value>> {
    let what = format!("{count} pods of {} are ready", cluster.name);
    eventually(&what, SLICE_TIMEOUT, async || {
        let pods = cluster.list(ObjectKind::Pod, &format!("app={HELLO}")).await?;
        let ready = |pod: &&Value| {
            let conditions = pod["status"]["conditions"].as_array();
            conditions.is_some_and(|all| all.iter().any(|c| c["type"] == "Ready" && c["status"] == "True"))
        };
        ensure!(
            pods.len() == count && pods.iter().filter(ready).count() == count,
            "there are {}",
            pods.len()
        );
        Ok(pods)
    })
    .await
}

/// The primary IP address of the Service's only pod in a cluster.
pub(crate) async fn pod(cluster: &SpecCluster) -> Result<String> {
    let pods = pods(cluster, 1).await?;
    Ok(pods[0]["status"]["podIP"].as_str().context("it has no address")?.to_owned())
}

/// The addresses of the Service's only pod in each of two clusters, which identify their responses. If the addresses are
/// equal, the second pod is replaced until they differ.
pub(crate) async fn pods_of_both(fixture: &SpecFixture) -> Result<(String, String)> {
    let (first, west) = (pod(fixture.east()).await?, fixture.west());
    eventually("the pods have different addresses", SLICE_TIMEOUT, async || {
        let second = pods(west, 1).await?.remove(0);
        let name = second["metadata"]["name"].as_str().context("a pod without a name")?;
        let address = second["status"]["podIP"].as_str().context("it has no address")?;
        if address == first {
            west.delete(ObjectKind::Pod, name).await?;
            bail!("both are {first}");
        }
        Ok((first.clone(), address.to_owned()))
    })
    .await
}

/// All IP addresses of these pods.
pub(crate) fn addresses(pods: &[Value]) -> BTreeSet<String> {
    let ips = pods.iter().flat_map(|pod| pod["status"]["podIPs"].as_array().into_iter().flatten());
    ips.filter_map(|ip| ip["ip"].as_str().map(str::to_owned)).collect()
}
