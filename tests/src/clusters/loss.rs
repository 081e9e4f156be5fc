//! A fixture for losing a whole cluster: two clusters on a flat network, where `west` serves and `east` calls.

use super::{Environment, Place, Product, export, shop, two};
use crate::{PATIENCE, TTL};
use anyhow::{Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::wait::{until, until_true};
use std::time::{Duration, Instant};

/// The timeout for a whole cluster to become ready, or ready again.
const WORKING: Duration = Duration::from_secs(90);

/// A fixture of two clusters without gateways, one of which can be lost. The federation servers run in `east`.
#[derive(Debug)]
pub struct Losing {
    environment: Environment,
    known: String,
}

impl Losing {
    /// Starts the clusters. `west` exports `shop/echo`. Waits until `east` has its endpoints and a successful probe of
    /// `west`, without which it is not a witness.
    ///
    /// # Errors
    /// Fails if a step times out.
    pub async fn begin(place: Place, product: &Product) -> Result<Self> {
        let environment = Environment::prepared(place, &two(), product).await?;
        for cluster in ["east", "west"] {
            environment.apply(cluster, &shop(cluster).to_string()).await?;
        }
        // Remove the local Service, because its endpoints would be preferred.
        environment.kubectl("east", &["delete", "service/echo", "--namespace=shop"]).await?;
        environment.apply("west", &export("echo").to_string()).await?;
        environment.install(product).await?;
        let found = async || Ok(Some(of_west(&environment).await?).filter(|found| !found.is_empty()));
        let (known, _) = until("east has the endpoints of west", WORKING, found).await?;
        let losing = Losing { environment, known };
        losing.answered().await?;
        until_true("a pod of west answers one of east", WORKING, async || {
            losing.reached().await.map(|()| true)
        })
        .await?;
        Ok(losing)
    }

    /// The environment with both clusters.
    #[must_use]
    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    /// Signals all of west (`STOP` or `KILL`), and returns the time until east has none of its endpoints.
    ///
    /// # Errors
    /// Fails on timeout.
    pub async fn withdrawn(&self, signal: Signal) -> Result<Duration> {
        let sent = Instant::now();
        self.environment.signal("west", signal)?;
        until_true("west is withdrawn from east", PATIENCE, async || {
            let found = of_west(&self.environment).await?;
            ensure!(found.is_empty(), "there is {found}");
            Ok(true)
        })
        .await?;
        let took = sent.elapsed();
        self.standing("withdrawn").await?;
        Ok(took)
    }

    /// Resumes a frozen west and waits for full recovery. Returns the time until its endpoints were back.
    ///
    /// # Errors
    /// Fails on timeout.
    pub async fn back(&self) -> Result<Duration> {
        let sent = Instant::now();
        self.environment.signal("west", Signal::CONT)?;
        until_true("east has the endpoints of west again", WORKING, async || {
            self.unchanged().await.map(|()| true)
        })
        .await?;
        let took = sent.elapsed();
        self.standing("live").await?;
        self.answered().await?;
        Ok(took)
    }

    /// Checks that east has the same endpoints of west as at the start.
    ///
    /// # Errors
    /// Fails with the current endpoints.
    pub async fn unchanged(&self) -> Result<()> {
        let found = of_west(&self.environment).await?;
        ensure!(found == self.known, "east has {found:?} of west, where it had {:?}", self.known);
        Ok(())
    }

    /// Checks for three lease TTLs that the endpoints stay unchanged and that calls from east to west succeed.
    ///
    /// # Errors
    /// Fails like [`Losing::unchanged`], and if a request fails.
    pub async fn stays_unchanged(&self) -> Result<()> {
        let since = Instant::now();
        while since.elapsed() < 3 * TTL {
            self.unchanged().await?;
            self.reached().await?;
            tokio::time::sleep(TTL / 10).await;
        }
        Ok(())
    }

    /// Calls the import `shop/echo` from a pod in east.
    async fn reached(&self) -> Result<()> {
        let ask = ["nc", "-w", "3", "echo.shop.svc.clusterset.local", "42"];
        let words = [&["exec", "--namespace=shop", "client", "--"][..], &ask].concat();
        let said = self.environment.kubectl("east", &words).await?;
        ensure!(said.trim() == "here is west", "east is answered {said:?}");
        Ok(())
    }

    /// Waits until west has this standing.
    ///
    /// # Errors
    /// Fails on timeout.
    pub async fn standing(&self, wanted: &str) -> Result<()> {
        until_true(&format!("west is {wanted}"), PATIENCE, async || {
            let west = self.environment.member("east", "west").await?;
            ensure!(west["standing"] == wanted, "{west}");
            Ok(true)
        })
        .await
        .map(drop)
    }

    async fn answered(&self) -> Result<()> {
        until_true("the lane to west is up", PATIENCE, async || {
            let said = self.environment.sealane("east", &["clusters", "--output=json"]).await?;
            ensure!(said.contains("\"up\""), "{said}");
            Ok(true)
        })
        .await
        .map(drop)
    }
}

/// West's endpoints in the EndpointSlices that east's kube-proxy reads.
async fn of_west(environment: &Environment) -> Result<String> {
    let chosen = "multicluster.kubernetes.io/source-cluster=west,kubernetes.io/service-name";
    let addresses = "--output=jsonpath={.items[*].endpoints[*].addresses[0]}";
    environment.kubectl("east", &["get", "endpointslices", "--namespace=shop", "-l", chosen, addresses]).await
}
