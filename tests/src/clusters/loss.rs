//! A fixture for losing a whole cluster: two clusters on a flat network, where `west` serves and `east` calls.

use super::{Environment, EnvironmentDir, ObjectKind, Product, export, shop, two_flat_clusters};
use crate::{LEASE_TTL, WAIT_TIMEOUT};
use anyhow::{Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::wait::{until, until_true};
use serde_json::json;
use std::time::{Duration, Instant};

/// The timeout for a whole cluster to become ready, or ready again.
const READY_TIMEOUT: Duration = Duration::from_secs(90);

/// A fixture of two clusters without gateways, one of which can be lost. The federation servers run in `east`.
#[derive(Debug)]
pub struct ClusterLossFixture {
    environment: Environment,
    known: String,
}

impl ClusterLossFixture {
    /// The namespace of the fixture's pods.
    pub const NAMESPACE: &str = "outage";

    /// Starts the clusters, and [deploys](Self::deploy) the fixture.
    ///
    /// # Errors
    /// Fails if a step times out.
    pub async fn begin(env_dir: EnvironmentDir, product: &Product) -> Result<Self> {
        Self::deploy(Environment::up_with(env_dir, &two_flat_clusters(), product).await?).await
    }

    /// Makes `west` export the Service `echo`. Waits until `east` has west's endpoints and has probed `west`
    /// successfully. Without such a probe, `east` does not count as a witness: a cluster whose failed probes confirm that
    /// `west` is lost.
    ///
    /// # Errors
    /// Fails if a step times out.
    pub async fn deploy(environment: Environment) -> Result<Self> {
        let [server, client, service] = [1, 2, 3].map(|at| shop("west")["items"][at].take());
        for (cluster, mut items) in [("east", vec![client]), ("west", vec![server, service, export("echo")])]
        {
            for item in &mut items {
                item["metadata"]["namespace"] = json!(Self::NAMESPACE);
            }
            environment.create_namespace(cluster, Self::NAMESPACE).await?;
            environment
                .apply(cluster, &json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())
                .await?;
        }
        let found = async || Ok(Some(west_endpoints(&environment).await?).filter(|found| !found.is_empty()));
        let (known, _) = until("east has the endpoints of west", READY_TIMEOUT, found).await?;
        let losing = ClusterLossFixture { environment, known };
        losing.wait_for_lane_up().await?;
        until_true("a pod of west answers one of east", READY_TIMEOUT, async || {
            losing.call_west().await.map(|()| true)
        })
        .await?;
        Ok(losing)
    }

    /// The environment with both clusters.
    #[must_use]
    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    /// Sends `STOP` or `KILL` to every process of cluster `west`, and returns the time until cluster `east` has none of
    /// west's endpoints.
    ///
    /// # Errors
    /// Fails on timeout.
    pub async fn measure_withdrawal(&self, signal: Signal) -> Result<Duration> {
        let sent = Instant::now();
        self.environment.signal("west", signal)?;
        until_true("west is withdrawn from east", WAIT_TIMEOUT, async || {
            let found = west_endpoints(&self.environment).await?;
            ensure!(found.is_empty(), "there is {found}");
            Ok(true)
        })
        .await?;
        let took = sent.elapsed();
        self.wait_for_standing("withdrawn").await?;
        Ok(took)
    }

    /// Resumes the frozen cluster `west` and waits for full recovery. Returns the time until `east` had its endpoints again.
    ///
    /// # Errors
    /// Fails on timeout.
    pub async fn resume(&self) -> Result<Duration> {
        let sent = Instant::now();
        self.environment.signal("west", Signal::CONT)?;
        until_true("east has the endpoints of west again", READY_TIMEOUT, async || {
            self.check_unchanged().await.map(|()| true)
        })
        .await?;
        let took = sent.elapsed();
        self.wait_for_standing("live").await?;
        self.wait_for_lane_up().await?;
        Ok(took)
    }

    /// Checks that cluster `east` still has the endpoints that it imported from `west` at the start.
    ///
    /// # Errors
    /// Fails with the current endpoints.
    pub async fn check_unchanged(&self) -> Result<()> {
        let found = west_endpoints(&self.environment).await?;
        ensure!(found == self.known, "east has {found:?} of west, where it had {:?}", self.known);
        Ok(())
    }

    /// Checks, for three times the TTL of a cluster's lease, that the imported endpoints stay unchanged and that calls from
    /// `east` to `west` succeed.
    ///
    /// # Errors
    /// Fails like [`ClusterLossFixture::check_unchanged`], and if a request fails.
    pub async fn stays_unchanged(&self) -> Result<()> {
        let since = Instant::now();
        while since.elapsed() < 3 * LEASE_TTL {
            self.check_unchanged().await?;
            self.call_west().await?;
            tokio::time::sleep(LEASE_TTL / 10).await;
        }
        Ok(())
    }

    /// Calls the import `echo` from a pod in east.
    async fn call_west(&self) -> Result<()> {
        let call = format!("nc -w 3 echo.{}.svc.clusterset.local 42", Self::NAMESPACE);
        let output =
            self.environment.namespace("east", Self::NAMESPACE).shell("client", "client", &call).await?;
        ensure!(output.trim() == "here is west", "east is answered {output:?}");
        Ok(())
    }

    /// Waits until `sealane clusters` shows this standing (liveness state) for cluster `west`, such as `live` or
    /// `withdrawn`.
    ///
    /// # Errors
    /// Fails on timeout.
    pub async fn wait_for_standing(&self, wanted: &str) -> Result<()> {
        until_true(&format!("west is {wanted}"), WAIT_TIMEOUT, async || {
            let west = self.environment.member("east", "west").await?;
            ensure!(west["standing"] == wanted, "{west}");
            Ok(true)
        })
        .await
        .map(drop)
    }

    async fn wait_for_lane_up(&self) -> Result<()> {
        until_true("the lane to west is up", WAIT_TIMEOUT, async || {
            let output = self.environment.sealane("east", &["clusters", "--output=json"]).await?;
            ensure!(output.contains("\"up\""), "{output}");
            Ok(true)
        })
        .await
        .map(drop)
    }
}

/// The endpoints of cluster `west` in the EndpointSlices that kube-proxy reads in cluster `east`.
async fn west_endpoints(environment: &Environment) -> Result<String> {
    let namespace = environment.namespace("east", ClusterLossFixture::NAMESPACE);
    let services = "multicluster.kubernetes.io/service-name";
    let mut addresses = Vec::new();
    for derived in namespace.fields(ObjectKind::Service, services, "/metadata/name").await? {
        let chosen =
            format!("multicluster.kubernetes.io/source-cluster=west,kubernetes.io/service-name={derived}");
        addresses.extend(namespace.endpoint_fields(&chosen, "/addresses/0").await?);
    }
    Ok(addresses.join(" "))
}
