//! The game day: both clusters are drained and get new pods under load, one loses its deny rule, and one its power.
//!
//! Each cluster's Gateway calls `web`, which calls `cart`, which calls `stock`, which queries `db`. All use local names. `west`
//! exports first. `east` has the servers, the database, the outside client, and the caller that `cart` denies.

#[path = "game_day/application.rs"]
mod application;
#[path = "game_day/requests.rs"]
mod requests;

use super::{node_port, pod, start_clusters};
use crate::clusters::POD_START_TIMEOUT;
use anyhow::{Context, Result, ensure};
use requests::{Caller, CheckedLoad};
use rustix::process::Signal;
use sealane_demo::harness::wait::until_ok;
use sealane_tests::clusters::layout::Topology;
use sealane_tests::clusters::{Environment, in_clusters, note};
use std::net::SocketAddr;
use std::time::Instant;

/// The cluster of the servers.
const HUB: &str = "east";

struct GameDay<'a> {
    environment: &'a Environment,
    start: Instant,
    /// The outside client of each cluster's Gateway.
    east: Caller,
    west: Caller,
}

#[test]
fn no_request_fails_and_no_denied_caller_passes_on_the_game_day() {
    in_clusters("no_request_fails_and_no_denied_caller_passes_on_the_game_day", async |env_dir| {
        let start = Instant::now();
        let environment = &start_clusters(env_dir, 2, Topology::Flat).await?;
        application::deploy(environment).await?;
        let network = pod(environment, "east", "outside").await?.network()?;
        let client = async |cluster| {
            let address = node_port(environment, cluster, "shop", "sealane-ingress-public").await?;
            anyhow::Ok(Caller { network: network.clone(), address })
        };
        let day = GameDay { environment, start, east: client("east").await?, west: client("west").await? };
        day.progress("the application is deployed");
        day.wait_for_local_calls().await?;
        let denied = day.start_denied_caller().await?;

        let loads = [&day.east, &day.west].map(CheckedLoad::expecting_success);
        for (cluster, other) in [("west", "east"), ("east", "west")] {
            day.replace_pods(cluster, other).await.with_context(|| format!("the drain of {cluster}"))?;
            for load in loads.iter().chain([&denied]) {
                day.progress(&load.check().await.with_context(|| format!("the drain of {cluster}"))?);
            }
        }
        drop(loads);
        day.delete_deny(&denied).await.context("a deleted deny rule")?;
        day.lose_power(&denied).await.context("the loss of west")
    });
}

/// The response if one cluster serves all tiers but the database.
fn served_by(cluster: &str) -> String {
    format!("{cluster}/web {cluster}/cart {cluster}/stock east/db")
}

impl GameDay<'_> {
    fn progress(&self, what: &str) {
        note(format!("[{:6.1} s] game day: {what}", self.start.elapsed().as_secs_f64()));
    }

    async fn wait_for_local_calls(&self) -> Result<()> {
        self.east.wait_for_responses(&served_by("east")).await?;
        self.west.wait_for_responses(&served_by("west")).await
    }

    /// Starts the calls of `guest` to the local name of `cart`.
    async fn start_denied_caller(&self) -> Result<CheckedLoad> {
        let caller_of = async |service| {
            let get = ["get", "-nshop", "service", service, "-ojsonpath={.spec.clusterIP}"];
            let address = SocketAddr::new(self.environment.kubectl("east", &get).await?.parse()?, 80);
            anyhow::Ok(Caller { network: pod(self.environment, "east", "guest").await?.network()?, address })
        };
        // Its other calls succeed, so only the deny rule can stop those to `cart`.
        caller_of("stock").await?.wait_for_responses("east/stock east/db").await?;
        Ok(CheckedLoad::expecting_refusal(&caller_of("cart").await?))
    }

    /// Drains a cluster, deletes all its pods of the HTTP services at once, and brings it back.
    async fn replace_pods(&self, cluster: &str, other: &str) -> Result<()> {
        self.progress(&format!("{cluster} is drained"));
        let drain = ["cluster", "drain", cluster, "--reason=game day", "--wait", "--yes"];
        // This variant allows a command more than a minute.
        note(self.environment.sealane_with_stdin(HUB, &drain, "").await?);
        for client in [&self.east, &self.west] {
            client.check_responses(&served_by(other)).context("after `--wait` had ended")?;
        }
        self.progress(&format!("the pods of {cluster} are replaced"));
        application::replace_pods(self.environment, cluster).await?;
        self.progress(&format!("{cluster} returns"));
        self.environment.sealane(HUB, &["cluster", "undrain", cluster]).await?;
        self.wait_for_local_calls().await
    }

    /// East refuses the denied caller, whose proxy then tries west. West's own calls to `cart` must leave it too.
    async fn delete_deny(&self, denied: &CheckedLoad) -> Result<()> {
        self.progress("west's copy of the deny rule is deleted");
        self.environment.kubectl("west", &["delete", "-nshop", "accesspolicy", application::POLICY]).await?;
        self.west.wait_for_responses("west/web east/cart east/stock east/db").await?;
        self.progress(&denied.check().await?);
        self.environment.apply("west", &application::deny_guests().to_string()).await?;
        self.wait_for_local_calls().await?;
        denied.check().await.map(drop)
    }

    /// `cart` answers 404 without its route, so each response proves that the route holds.
    async fn lose_power(&self, denied: &CheckedLoad) -> Result<()> {
        let load = CheckedLoad::expecting_success(&self.east);
        self.progress("west loses its power");
        self.environment.signal("west", Signal::KILL)?;
        until_ok("east has withdrawn west", POD_START_TIMEOUT, async || {
            let of_west = "multicluster.kubernetes.io/source-cluster=west";
            let endpoints =
                self.environment.namespace("east", "shop").endpoint_fields(of_west, "/addresses/0");
            let (endpoints, member) = tokio::try_join!(endpoints, self.environment.member(HUB, "west"))?;
            ensure!(endpoints.is_empty() && member["standing"] == "withdrawn", "{endpoints:?}, {member}");
            Ok(())
        })
        .await?;
        self.east.check_responses(&served_by("east"))?;
        for load in [&load, denied] {
            self.progress(&load.check().await?);
        }
        Ok(())
    }
}
