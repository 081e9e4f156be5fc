//! On a flat network without gateways, agents probe other clusters' endpoints. That must not trip a database that blocks a
//! host after ten empty connections.

use anyhow::{Result, ensure};
use rustix::process::Signal;
use sealane_api::Standing;
use sealane_client::rest::is_live;
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab, inspect, wait};
use sealane_lab::fixtures::liveness::WITHDRAWAL_TIMEOUT;
use sealane_lab::{LEASE_TTL, WAIT_TIMEOUT, benchmark, in_lab};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The maximum number of probe connections that the database may receive until its cluster has recovered.
const MAX_PROBE_CONNECTIONS: usize = 5;

/// A fake database that greets each client as MySQL does, and counts connections. While it is paused, only the kernel
/// accepts connections.
struct FakeMysql {
    address: SocketAddr,
    connections: Arc<AtomicUsize>,
    runs: watch::Sender<bool>,
    task: JoinHandle<Result<()>>,
}

impl FakeMysql {
    async fn start(address: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let (runs, running) = watch::channel(true);
        let connections = Arc::new(AtomicUsize::new(0));
        let task = tokio::spawn(greet(listener, running, Arc::clone(&connections)));
        Ok(FakeMysql { address, connections, runs, task })
    }

    fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}

impl Drop for FakeMysql {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn greet(
    listener: TcpListener,
    mut running: watch::Receiver<bool>,
    connections: Arc<AtomicUsize>,
) -> Result<()> {
    loop {
        let _ = running.wait_for(|runs| *runs).await?;
        let mut stream = tokio::select! {
            accepted = listener.accept() => accepted?.0,
            changed = running.changed() => {
                changed?;
                continue;
            }
        };
        connections.fetch_add(1, Ordering::Relaxed);
        // Ignore a write error: the connection is counted even if the client has already disconnected.
        let _ = stream.write_all(b"J\0\0\0\n8.4.0\0").await;
    }
}

/// Exports the database from `west` as `shop/mysql`, with a manually written EndpointSlice.
fn export(west: &LabCluster, database: &FakeMysql) -> Result<()> {
    let (ip, port) = (database.address.ip(), database.address.port());
    west.apply(
        "shop.mysql.service",
        &format!(
            "apiVersion: v1\nkind: Service\nmetadata:\n  name: mysql\n  namespace: shop\nspec:\n  ports:\n  - name: mysql\n    \
             protocol: TCP\n    port: {port}\n"
        ),
    )?;
    west.apply(
        "shop.mysql.slice",
        &format!(
            "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata:\n  name: mysql-a\n  namespace: shop\n  labels:\n    \
             kubernetes.io/service-name: mysql\naddressType: IPv4\nports:\n- name: mysql\n  protocol: TCP\n  port: {port}\n\
             endpoints:\n- addresses:\n  - {ip}\n  conditions:\n    ready: true\n"
        ),
    )?;
    west.export("shop", "mysql")
}

async fn flat(lab: &LocalLab) -> Result<(LocalFederation, LabCluster, LabCluster, FakeMysql)> {
    let federation = LocalFederation::create(lab, &[]).await?;
    let spec = |name: &str, block| LabClusterSpec::new(name, block).in_network("lan").without_gateway();
    let (east, west) = tokio::try_join!(
        LabCluster::enrol(&federation, lab, spec("east", 1)),
        LabCluster::enrol(&federation, lab, spec("west", 3)),
    )?;
    let database = FakeMysql::start(lab.socket(9, 10, 3306)).await?;
    export(&west, &database)?;
    Ok((federation, east, west, database))
}

/// Waits until west has a live lease and east reaches it.
async fn is_up(federation: &LocalFederation, east: &LabCluster) -> Result<()> {
    wait::until_true("west is live, and its lane is up", WAIT_TIMEOUT, async || {
        let status = inspect::agent(east.agent_admin()).await?;
        let lane = &status["lanes"]["west"];
        ensure!(lane["verdict"] == "up", "{lane}");
        let client = federation.client()?;
        ensure!(client.chosen_clusters("shop/mysql", "east").await?.contains("west"), "west is not chosen");
        Ok(is_live(&client.cluster("west").await?.cluster))
    })
    .await?;
    Ok(())
}

/// Checks, for three times the TTL of a cluster's lease, that `east` routes to the database in exactly these clusters.
async fn stays(federation: &LocalFederation, clusters: &[&str]) -> Result<()> {
    let (client, since) = (federation.client()?, Instant::now());
    while since.elapsed() < 3 * LEASE_TTL {
        let chosen = client.chosen_clusters("shop/mysql", "east").await?;
        ensure!(chosen.iter().eq(clusters), "after {:?}: {chosen:?}", since.elapsed());
        tokio::time::sleep(wait::POLL_INTERVAL).await;
    }
    Ok(())
}

#[test]
fn database_is_probed_only_a_few_times_and_only_after_a_lease_lapses() {
    in_lab(async |lab| {
        let (federation, east, mut west, database) = flat(lab).await?;
        is_up(&federation, &east).await?;
        stays(&federation, &["west"]).await?;
        ensure!(database.connections() == 0, "{} connections in normal times", database.connections());

        // Kill the agent of `west`, but keep its applications running.
        west.kill_agent();
        let client = federation.client()?;
        wait::until_true("west is suspect", WAIT_TIMEOUT, async || {
            Ok(client.cluster("west").await?.cluster.standing == Standing::Suspect)
        })
        .await?;
        stays(&federation, &["west"]).await?;
        let connections = database.connections();
        ensure!(
            (1..=MAX_PROBE_CONNECTIONS).contains(&connections),
            "{connections} connections after the lease lapsed"
        );
        west.start_agent().await?;
        is_up(&federation, &east).await?;

        // Make the database and west's agent hang. The kernel still accepts their connections.
        let before = database.connections();
        database.runs.send_replace(false);
        west.agent.iter().try_for_each(|agent| agent.signal(Signal::STOP))?;
        let hung = Instant::now();
        wait::until_true("west is withdrawn", WAIT_TIMEOUT, async || {
            Ok(client.chosen_clusters("shop/mysql", "east").await?.is_empty())
        })
        .await?;
        benchmark::check_duration("withdrawal of a frozen cluster", hung.elapsed(), WITHDRAWAL_TIMEOUT)?;
        stays(&federation, &[]).await?;
        database.runs.send_replace(true);
        west.agent.iter().try_for_each(|agent| agent.signal(Signal::CONT))?;
        is_up(&federation, &east).await?;
        stays(&federation, &["west"]).await?;
        let connections = database.connections() - before;
        ensure!(
            (1..=MAX_PROBE_CONNECTIONS).contains(&connections),
            "{connections} connections while it hung"
        );
        Ok(())
    });
}
