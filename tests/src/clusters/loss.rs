//! A whole cluster is lost: two clusters on one flat network, of which `west` serves and `east` calls.

use super::{Environment, Place, Product, export, shop, two};
use crate::{PATIENCE, TTL};
use anyhow::{Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::wait::{until, until_true};
use std::time::{Duration, Instant};

/// How long all of a cluster may take to work, or to work again.
const WORKING: Duration = Duration::from_secs(90);

/// Two clusters without gateways, one of which can be lost. The servers of the federation run in `east`.
#[derive(Debug)]
pub struct Losing {
    environment: Environment,
    known: String,
}

impl Losing {
    /// Brings them up; `west` exports `shop/echo`, `east` has its endpoints and an answer of `west`: without one it bears
    /// no witness.
    ///
    /// # Errors
    /// When a part does not work in time.
    pub async fn begin(place: Place, product: &Product) -> Result<Self> {
        let environment = Environment::prepared(place, &two(), product).await?;
        for cluster in ["east", "west"] {
            environment.apply(cluster, &shop(cluster).to_string()).await?;
        }
        // The local endpoints would come first.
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

    /// The clusters.
    #[must_use]
    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    /// How long after this signal to all of west (`STOP`, `KILL`) the last of its endpoints was gone from east.
    ///
    /// # Errors
    /// When it is not withdrawn in time.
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

    /// Lets a stopped west go on, and waits until everything is as it was; how long that took.
    ///
    /// # Errors
    /// When it does not come back in time.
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

    /// Refuses when east has other endpoints of west than in the beginning.
    ///
    /// # Errors
    /// With what it has.
    pub async fn unchanged(&self) -> Result<()> {
        let found = of_west(&self.environment).await?;
        ensure!(found == self.known, "east has {found:?} of west, where it had {:?}", self.known);
        Ok(())
    }

    /// The same for three times the life of a lease, in which pods of west answer whoever asks in east.
    ///
    /// # Errors
    /// As [`Losing::unchanged`], and when one request fails.
    pub async fn stays_unchanged(&self) -> Result<()> {
        let since = Instant::now();
        while since.elapsed() < 3 * TTL {
            self.unchanged().await?;
            self.reached().await?;
            tokio::time::sleep(TTL / 10).await;
        }
        Ok(())
    }

    /// Asks the import of `shop/echo` from a pod in east.
    async fn reached(&self) -> Result<()> {
        let ask = ["nc", "-w", "3", "echo.shop.svc.clusterset.local", "42"];
        let words = [&["exec", "--namespace=shop", "client", "--"][..], &ask].concat();
        let said = self.environment.kubectl("east", &words).await?;
        ensure!(said.trim() == "here is west", "east is answered {said:?}");
        Ok(())
    }

    /// Waits until the store has this verdict on west.
    ///
    /// # Errors
    /// When it has another one.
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

/// The endpoints of west that kube-proxy of east is shown.
async fn of_west(environment: &Environment) -> Result<String> {
    let chosen = "multicluster.kubernetes.io/source-cluster=west,kubernetes.io/service-name";
    let addresses = "--output=jsonpath={.items[*].endpoints[*].addresses[0]}";
    environment.kubectl("east", &["get", "endpointslices", "--namespace=shop", "-l", chosen, addresses]).await
}
