//! Observes an application of five services in `east`, and enforces the suggested policies. `west` has idle replicas of two services.

use super::super::load::HttpConnection;
use super::super::page::GuidePage;
use super::super::workloads::{caller, deploy_in, server, service};
use super::super::{import_address, pod};
use super::with_account;
use crate::clusters::POD_START_TIMEOUT;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::{Environment, PodNetwork, export};
use sealane_tests::outside::OutsideClient;
use serde_json::json;
use std::net::SocketAddr;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

const ROUND_INTERVAL: Duration = Duration::from_millis(100);

/// The calling pods, and the addresses that they call.
#[derive(Clone)]
struct Application {
    client: OutsideClient,
    shopper: PodNetwork,
    web: PodNetwork,
    orders: PodNetwork,
    pay: PodNetwork,
    web_address: SocketAddr,
    cart_address: SocketAddr,
    orders_address: SocketAddr,
    stock_address: SocketAddr,
    pay_address: SocketAddr,
}

impl Application {
    async fn deploy(environment: &Environment, client: &OutsideClient) -> Result<Self> {
        let mut opaque = service("pay", "pay");
        opaque["spec"]["ports"][0]["name"] = json!("tcp");
        let mut west = vec![service("cart", "cart"), export("cart")];
        let mut east = [&west[..], &[service("web", "web"), service("orders", "orders"), opaque]].concat();
        for (app, mode) in [("cart", "sidecar"), ("stock", "node")] {
            east.extend(with_account(server("east", app, app, mode)));
            west.extend(with_account(server("west", app, app, mode)));
        }
        for (app, mode) in [("web", "sidecar"), ("orders", "node"), ("pay", "node")] {
            east.extend(with_account(server("east", app, app, mode)));
        }
        east.extend(["shopper", "stranger"].into_iter().flat_map(|name| with_account(caller(name, "node"))));
        tokio::try_join!(
            deploy_in(environment, "west", None, west),
            deploy_in(environment, "east", None, east)
        )?;
        let network = async |app| pod(environment, "east", app).await?.network();
        let cluster_ip = async |name| {
            let get = ["get", "-nshop", "service", name, "-ojsonpath={.spec.clusterIP}"];
            anyhow::Ok(SocketAddr::new(environment.kubectl("east", &get).await?.parse()?, 80))
        };
        Ok(Application {
            client: client.clone(),
            shopper: network("shopper").await?,
            web: network("web").await?,
            orders: network("orders").await?,
            pay: network("pay").await?,
            web_address: cluster_ip("web").await?,
            cart_address: import_address(environment, "cart").await?,
            orders_address: cluster_ip("orders").await?,
            stock_address: import_address(environment, "stock").await?,
            pay_address: cluster_ip("pay").await?,
        })
    }

    /// Makes each of the application's calls on a new connection. Returns who responded for `cart` and for `stock`.
    fn round(&self) -> Result<[String; 2]> {
        call(&self.shopper, self.web_address).context("shopper calls web")?;
        call(&self.web, self.orders_address).context("web calls orders")?;
        call(&self.orders, self.pay_address).context("orders calls pay")?;
        self.web.within(|| self.client.http("api")).context("web calls api")?;
        self.web.within(|| self.client.https("bucket.files")).context("web calls a bucket")?;
        self.orders.within(|| self.client.database("db-1")).context("orders calls its database")?;
        self.pay.within(|| self.client.https("bank")).context("pay calls the bank")?;
        Ok([
            call(&self.web, self.cart_address).context("web calls cart")?,
            call(&self.orders, self.stock_address).context("orders calls stock")?,
        ])
    }

    async fn wait_for_backends(&self, cluster: &str) -> Result<()> {
        let responds = async || Ok(self.round()?.iter().all(|name| name.starts_with(cluster)));
        until_true(&format!("{cluster} has the backends"), POD_START_TIMEOUT, responds).await.map(drop)
    }

    /// Runs rounds during `work`, and fails if any call fails.
    async fn under_load(&self, work: impl Future<Output = Result<()>>) -> Result<()> {
        let (application, (stop, stopped)) = (self.clone(), mpsc::channel::<()>());
        let load = tokio::task::spawn_blocking(move || {
            let mut rounds = 0;
            while stopped.recv_timeout(ROUND_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                application.round().with_context(|| format!("a call failed after {rounds} rounds"))?;
                rounds += 1;
            }
            eprintln!("no call failed in {rounds} rounds");
            application.round()
        });
        let result = work.await;
        drop(stop);
        load.await?.and(result)
    }
}

fn call(from: &PodNetwork, to: SocketAddr) -> Result<String> {
    HttpConnection::open(from, to)?.get("")
}

pub(super) async fn enforce_under_load(environment: &Environment, client: &OutsideClient) -> Result<()> {
    let application = Application::deploy(environment, client).await?;
    until_true("the application works", POD_START_TIMEOUT, async || application.round().map(|_| true))
        .await?;
    application.wait_for_backends("east").await?;
    let steps = async {
        let seen =
            ["sa/shopper", "sa/web", "sa/orders", "api.outside", "files.outside", "bank.outside", "3306"];
        wait_for_suggestion(environment, "east", &seen).await?;
        wait_for_suggestion(environment, "west", &["sa/web", "sa/orders"]).await?;
        follow_guide(environment).await?;
        (0..100).try_for_each(|_| application.round().map(drop))
    };
    application.under_load(steps).await?;
    let stranger = pod(environment, "east", "stranger").await?.network()?;
    ensure!(call(&stranger, application.cart_address).is_err(), "east admits a caller that it never saw");
    environment.kubectl("east", &["delete", "-nshop", "pod/cart", "pod/stock"]).await?;
    let responders = application.round().context("after the failover")?;
    ensure!(responders == ["west/cart", "west/stock"], "{responders:?}");
    ensure!(call(&stranger, application.cart_address).is_err(), "west admits a caller that nobody saw");
    for caller in [&application.web, &application.pay] {
        ensure!(caller.within(|| client.https("other")).is_err(), "a host that was never seen is reached");
    }
    Ok(())
}

/// Waits for a suggestion that contains all these texts.
pub(super) async fn wait_for_suggestion(
    environment: &Environment,
    cluster: &str,
    texts: &[&str],
) -> Result<()> {
    let suggest = async || {
        let yaml = environment.sealane("east", &["access", "suggest", "shop", "--cluster", cluster]).await?;
        ensure!(texts.iter().all(|text| yaml.contains(text)), "{yaml}");
        Ok(true)
    };
    until_true(&format!("the suggestion for {cluster} has {texts:?}"), POD_START_TIMEOUT, suggest)
        .await
        .map(drop)
}

async fn follow_guide(environment: &Environment) -> Result<()> {
    let mut page = GuidePage::open(environment, "suggest.md")?;
    page.run_through("what-if").await?;
    page.replace("sa/web", "sa/nobody")?;
    page.expect_failure("what-if", 7).await?;
    page.replace("sa/nobody", "sa/web")?;
    page.run_through("sealane policies").await?;
    let west = page.file("west.yaml")?.replace("mode: Audit", "mode: Enforce");
    environment.apply("west", &west).await?;
    environment.sealane_with_stdin("east", &["wait", "-f", "-", "--cluster=west"], &west).await?;
    page.finish()
}
