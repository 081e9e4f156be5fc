//! The soak test: an hour of HTTP and TCP load, while pods, routes and short-lived certificates change and processes are killed.
//!
//! A restart would hide a leak. So one process of each kind is never killed, and the faults hit the cluster `edge` and two of
//! the three servers, one of which is the leader. `SEALANE_SOAK_MINUTES` sets another duration.

mod resources;

use anyhow::{Context, Result, ensure};
use resources::ResourceLog;
use rustix::process::Signal;
use sealane_demo::harness::traffic::TrafficGenerator;
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, canary, wait,
};
use sealane_demo::topology::{DemoEnvironment, MESHED_CLIENT, SEARCH_VERSIONS};
use sealane_lab::{WAIT_TIMEOUT, in_lab};
use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

const DEFAULT_MINUTES: u64 = 60;
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// The members without a running agent. Nobody resends their records, so they show a lost write.
const IDLE_MEMBERS: usize = 2;
/// At most one request in this many may fail.
const REQUESTS_PER_FAILURE: u64 = 1_000;

struct Soak {
    world: DemoEnvironment,
    /// The TCP load and the HTTP load.
    traffic: [TrafficGenerator; 2],
    idle_members: VecDeque<String>,
}

#[test]
fn an_hour_of_load_and_faults_leaks_nothing_and_loses_nothing() {
    in_lab(async |lab| {
        let minutes =
            std::env::var("SEALANE_SOAK_MINUTES").map_or(Ok(DEFAULT_MINUTES), |text| text.parse())?;
        let (mut soak, mut resources) = (Soak::start(lab).await?, ResourceLog::default());
        let (start, mut rounds) = (Instant::now(), tokio::time::interval(ROUND_INTERVAL));
        for round in (0..).take_while(|_| start.elapsed() < Duration::from_secs(60 * minutes)) {
            rounds.tick().await;
            soak.round(round).await.with_context(|| format!("in round {round}"))?;
            resources.sample(&soak.world)?;
        }
        eprintln!("{resources}");
        for generator in soak.traffic {
            let tally = generator.stop().await;
            eprintln!(
                "{} requests succeeded, and {} failed: {:?}",
                tally.answered(),
                tally.failed,
                tally.failures
            );
            ensure!(tally.failed * REQUESTS_PER_FAILURE < tally.answered(), "too many requests failed");
        }
        let growing = resources.growing();
        ensure!(growing.is_empty(), "these grow: {growing:?}");
        Ok(())
    });
}

impl Soak {
    async fn start(lab: &LocalLab) -> Result<Self> {
        // With these sizes, the log is compacted every few minutes.
        let options = ["--certificate-ttl", "1m", "--snapshot-entries", "200", "--segment-bytes", "65536"];
        let federation = LocalFederation::with_options(lab, 3, &options).await?;
        let site = |name, block| {
            let agent = ["--svid-ttl", "30s"].map(str::to_owned).into();
            LabCluster::enrol(&federation, lab, LabClusterSpec { agent, ..LabClusterSpec::new(name, block) })
        };
        let (east, west, edge) = tokio::try_join!(site("east", 1), site("west", 3), site("edge", 5))?;
        let mut world = DemoEnvironment { lab: lab.clone(), federation, east, west, edge };
        world.populate().await?;
        world.deploy_search().await?;
        world.deploy_search_versions().await?;
        world.edge.serve("shop", "echo", 80)?;
        world.edge.add_endpoint("echo", "stock-1", 8080)?;
        for site in [&world.west, &world.edge] {
            site.export("shop", "echo")?;
        }
        let callers = [
            DemoEnvironment::outbound_address(&world.east, "echo")?,
            world.east.pod(MESHED_CLIENT)?.calls("shop/search:80")?,
        ];
        wait::until("east calls shop/echo", WAIT_TIMEOUT, async || {
            DemoEnvironment::call(&world.east, "echo").await.map(Some)
        })
        .await?;
        Ok(Soak { world, traffic: callers.map(TrafficGenerator::start), idle_members: VecDeque::new() })
    }

    async fn round(&mut self, round: u32) -> Result<()> {
        self.replace_pod(round).await?;
        let [(stable, _), (next, _)] = SEARCH_VERSIONS;
        self.world
            .west
            .apply("shop.search.route", &canary::route("search", [stable, next], round * 7 % 101, true))?;
        self.replace_idle_member(round).await?;
        self.kill_one_process().await?;
        let exited = self.world.exited_processes();
        ensure!(exited.is_empty(), "these exited: {exited:?}");
        self.check_members().await
    }

    /// Replaces a pod of `west` by one with a new name and address.
    async fn replace_pod(&mut self, round: u32) -> Result<()> {
        let (west, name) = (&mut self.world.west, |round: u32| format!("churn-{round}"));
        if let Some(mut old) = west.pods.remove(&name(round.wrapping_sub(1))) {
            for manifest in ["echo.NAME.slice", "search-v2.NAME.slice", "NAME.pod"] {
                west.remove(&format!("shop.{}", manifest.replace("NAME", &old.spec.name)))?;
            }
            // A request that an application has begun to serve cannot fail over.
            let _paused = tokio::join!(self.traffic[0].pause(), self.traffic[1].pause());
            old.kill_all();
        }
        let address = self.world.lab.address(10, 1 + u8::try_from(round % 250)?);
        west.start_pod(
            LocalPodSpec::server(&name(round), "echo", address, 8080, 15_008).of("echo").of("search-v2"),
        )
        .await
    }

    async fn replace_idle_member(&mut self, round: u32) -> Result<()> {
        let DemoEnvironment { federation, lab, .. } = &self.world;
        let name = format!("idle-{round}");
        LabCluster::enrol(federation, lab, LabClusterSpec::new(&name, 11).without_gateway())
            .await?
            .kill_agent();
        self.idle_members.push_back(name);
        if self.idle_members.len() > IDLE_MEMBERS
            && let Some(oldest) = self.idle_members.pop_front()
        {
            federation.sealane(&["cluster", "remove", &oldest, "--yes"]).await?;
        }
        Ok(())
    }

    /// Kills a random process, and starts it again.
    async fn kill_one_process(&mut self) -> Result<()> {
        let DemoEnvironment { federation, edge, .. } = &mut self.world;
        let paused = tokio::join!(self.traffic[0].pause(), self.traffic[1].pause());
        match sealane_trust::random::<1>()?[0] % 5 {
            0 => {
                edge.kill_agent();
                drop(paused);
                edge.start_agent().await
            }
            1 => {
                edge.gateway.take().context("no gateway runs")?.kill();
                drop(paused);
                edge.resume_gateway().await
            }
            2 => {
                let pod = edge.pod_mut("stock-1")?;
                pod.kill_all();
                drop(paused);
                let spec = pod.spec.clone();
                edge.resume_pod(spec).await
            }
            other => {
                drop(paused);
                let server = usize::from(other - 2);
                depose_first_server(federation).await?;
                federation.kill(server);
                federation.start(server).await
            }
        }
    }

    /// Checks that every server has exactly the joins and removals that were acknowledged.
    async fn check_members(&self) -> Result<()> {
        let live = self.world.sites().map(LabCluster::name);
        let expected: BTreeSet<&str> = self.idle_members.iter().map(String::as_str).chain(live).collect();
        for server in 0..self.world.federation.servers.len() {
            wait::until_true("a server has all acknowledged writes", WAIT_TIMEOUT, async || {
                let members = self.world.federation.client_of(server)?.clusters().await?.clusters;
                let members: BTreeSet<&str> = members.iter().map(|member| member.name.as_str()).collect();
                ensure!(members == expected, "server {server} has {members:?}, not {expected:?}");
                Ok(true)
            })
            .await?;
        }
        Ok(())
    }
}

/// If the server that is never killed is the leader, stops it until another is elected.
async fn depose_first_server(federation: &LocalFederation) -> Result<()> {
    if federation.leader().await? != 0 {
        return Ok(());
    }
    let (first, id) = (federation.servers[0].process.as_ref(), federation.id_of(0).await?);
    let first = first.context("the first server does not run")?;
    first.signal(Signal::STOP)?;
    let elected = wait::until_true("another server leads", WAIT_TIMEOUT, async || {
        Ok(federation.client_of(1)?.clusters().await?.freshness.leader.is_some_and(|leader| leader != id))
    })
    .await;
    first.signal(Signal::CONT)?;
    elected.map(drop)
}
