//! The demo environment: three servers, and the clusters `east`, `west` and `edge`.
//!
//! `east` and `edge` share the network `lan`. `west` has its own, and its pods have the same addresses as `east`'s.

use crate::echo_app::Greeting;
use crate::harness::http::{self, marker};
use crate::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, inspect, wait};
use anyhow::Result;
use std::net::SocketAddr;
use std::time::Duration;

/// How long a change may take to propagate before the demo fails. It is long enough for a busy machine.
pub const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(120);

/// The subnets of the clusters within the demo's address block.
const EAST: u8 = 1;
const WEST: u8 = 3;
const EDGE: u8 = 5;
/// The pod subnet of `east`, which `west` uses too.
const SHARED_PODS: u8 = 8;
const EDGE_PODS: u8 = 9;

/// The outbound listener ports of the `client` pods, one for each service that they call.
const ECHO: u16 = 18_001;
const CART: u16 = 18_002;
const STOCK: u16 = 18_003;
const SEARCH: u16 = 18_004;

/// The pods of `shop/search`, in `west` and in `edge`.
pub const SEARCH_PODS: [&str; 2] = ["search-1", "search-2"];
/// The Services of the stable version and the canary of `shop/search` in `west`, each with its pod.
pub const SEARCH_VERSIONS: [(&str, &str); 2] = [("search-v1", SEARCH_PODS[0]), ("search-v2", SEARCH_PODS[1])];
/// The meshed pod in `east` that calls `shop/search` and `shop/cart`.
pub const MESHED_CLIENT: &str = "meshed-client";

/// All processes of the demo.
#[derive(Debug)]
pub struct DemoEnvironment {
    /// The demo's loopback addresses and directory.
    pub lab: LocalLab,
    /// The federation servers.
    pub federation: LocalFederation,
    /// The demo cluster `east`, which calls the other clusters.
    pub east: LabCluster,
    /// The cluster in another network, reached only through its gateway.
    pub west: LabCluster,
    /// The cluster in the same network as `east`.
    pub edge: LabCluster,
}

impl DemoEnvironment {
    /// Enrols the clusters, without pods.
    ///
    /// # Errors
    /// Fails if a command fails, or a process does not become ready.
    pub async fn enrol(federation: LocalFederation, lab: &LocalLab) -> Result<Self> {
        let site = |spec| LabCluster::enrol(&federation, lab, spec);
        let (east, west, edge) = tokio::try_join!(
            site(LabClusterSpec::new("east", EAST).in_network("lan")),
            site(LabClusterSpec::new("west", WEST).tapped()),
            site(LabClusterSpec::new("edge", EDGE).in_network("lan")),
        )?;
        Ok(DemoEnvironment { lab: lab.clone(), federation, east, west, edge })
    }

    /// Starts every pod, and writes every Service; nothing is exported yet.
    ///
    /// # Errors
    /// Fails if a process does not become ready.
    pub async fn populate(&mut self) -> Result<()> {
        let lab = self.lab.clone();
        let shared = |host| lab.address(SHARED_PODS, host);
        let client = |address| {
            let pod = LocalPodSpec::client("client", "client", address, 15_008);
            pod.calling("echo", 80, ECHO).calling("cart", 80, CART).calling("stock", 80, STOCK)
        };
        let (east, west, edge) = (&mut self.east, &mut self.west, &mut self.edge);
        let first = async {
            east.serve("shop", "cart", 80)?;
            east.start_pod(LocalPodSpec::server("cart-1", "cart", shared(10), 8080, 15_008).of("cart"))
                .await?;
            east.start_pod(client(shared(11))).await
        };
        let second = async {
            west.serve("shop", "cart", 80)?;
            west.serve("shop", "echo", 80)?;
            west.start_pod(LocalPodSpec::server("cart-1", "cart", shared(10), 8081, 15_018).of("cart"))
                .await?;
            let echo =
                LocalPodSpec::server("echo-1", "echo", shared(11), 8081, 15_018).of("echo").tapped(15_028);
            west.start_pod(echo).await
        };
        let third = async {
            edge.serve("shop", "stock", 80)?;
            let stock = LocalPodSpec::server("stock-1", "stock", lab.address(EDGE_PODS, 10), 8080, 15_008)
                .of("stock");
            edge.start_pod(stock).await?;
            edge.start_pod(client(lab.address(EDGE_PODS, 11))).await
        };
        tokio::try_join!(first, second, third)?;
        Ok(())
    }

    /// Starts and exports `shop/search` in `west` and `edge`, and starts its meshed client in `east`.
    ///
    /// # Errors
    /// Fails if a process does not become ready.
    pub async fn deploy_search(&mut self) -> Result<()> {
        let lab = &self.lab;
        let deploy = async |site: &mut LabCluster, network| {
            site.serve("shop", "search", 80)?;
            for (host, name) in (21..).zip(SEARCH_PODS) {
                let pod = LocalPodSpec::server(name, "search", lab.address(network, host), 8080, 15_008);
                site.start_pod(pod.of("search")).await?;
            }
            anyhow::Ok(())
        };
        let client = LocalPodSpec::client(MESHED_CLIENT, "client", lab.address(SHARED_PODS, 20), 15_008);
        tokio::try_join!(
            deploy(&mut self.west, SHARED_PODS),
            deploy(&mut self.edge, EDGE_PODS),
            self.east.start_pod(client.meshed().calling("search", 80, SEARCH).calling("cart", 80, CART)),
        )?;
        // The oldest exporter owns the service's routes.
        self.west.export("shop", "search")?;
        let servers = self.federation.client()?;
        wait::until_true("the servers have west's export of shop/search", PROPAGATION_TIMEOUT, async || {
            Ok(!servers.chosen_clusters("shop/search", "east").await?.is_empty())
        })
        .await?;
        self.edge.export("shop", "search")
    }

    /// Exports one Service for each version of `shop/search` in `west`, and waits until `east` imports them. A route that
    /// arrived before them would answer 500.
    ///
    /// # Errors
    /// Fails if the pods are not running, on a write error, or on a timeout.
    pub async fn deploy_search_versions(&self) -> Result<()> {
        for (service, pod) in SEARCH_VERSIONS {
            self.west.serve("shop", service, 80)?;
            self.west.add_endpoint(service, pod, 8080)?;
            self.west.export("shop", service)?;
        }
        let admin = self.east.pod(MESHED_CLIENT)?.admin;
        wait::until_true("east imports both versions of shop/search", PROPAGATION_TIMEOUT, async || {
            let config = inspect::config(admin).await?;
            Ok(SEARCH_VERSIONS
                .iter()
                .all(|(service, _)| config.clusters(&format!("shop/{service}")).contains("west")))
        })
        .await?;
        Ok(())
    }

    /// The address at which a cluster's client pod calls a service of the namespace `shop`.
    ///
    /// # Errors
    /// Fails if the pod has no listener for that service.
    pub fn outbound_address(site: &LabCluster, service: &str) -> Result<SocketAddr> {
        site.pod("client")?.calls(&format!("shop/{service}:80"))
    }

    /// Sends one request from a cluster's client to a service, and returns the response.
    ///
    /// # Errors
    /// Fails if there is no correct response.
    pub async fn call(site: &LabCluster, service: &str) -> Result<Greeting> {
        let marker = marker()?;
        let answer =
            http::get_with_marker(Self::outbound_address(site, service)?, &marker, http::REQUEST_TIMEOUT)
                .await?;
        let greeting: Greeting = answer.json()?;
        anyhow::ensure!(
            greeting.marker.as_deref() == Some(&marker),
            "{} returned a different marker",
            greeting.name
        );
        Ok(greeting)
    }

    /// The three demo clusters.
    #[must_use]
    pub fn sites(&self) -> [&LabCluster; 3] {
        [&self.east, &self.west, &self.edge]
    }

    /// Mutable references to the three demo clusters.
    pub fn sites_mut(&mut self) -> [&mut LabCluster; 3] {
        [&mut self.east, &mut self.west, &mut self.edge]
    }

    /// The names of the processes that exited unexpectedly.
    pub fn exited_processes(&mut self) -> Vec<String> {
        let mut names: Vec<String> =
            self.sites_mut().into_iter().flat_map(LabCluster::exited_processes).collect();
        let servers = self.federation.servers.iter_mut().filter_map(|s| s.process.as_mut());
        names.extend(servers.filter_map(|p| p.exit_status().map(|_| p.name().to_owned())));
        names
    }
}
