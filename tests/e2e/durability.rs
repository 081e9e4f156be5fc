//! Power cuts and lost files: acknowledged writes survive, or the server refuses to start.

use crate::export_stream::{
    AcknowledgedExports, ExportStream, lost, nothing_is_lost, resume, resume_both, sites, stop_and_freeze,
    stop_and_freeze_both, wait_for_progress,
};
use anyhow::{Context, Result, ensure};
use hickory_proto::rr::RecordType;
use sealane_api::LeaseState;
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab, http, inspect, wait};
use sealane_lab::faults::power::{self, BrokenFsync, UnsyncedDataLoss, environment};
use sealane_lab::faults::shim::in_lab_with;
use sealane_lab::fixtures::dns;
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, in_lab};
use std::path::{Path, PathBuf};

/// Server flags with small snapshot and segment limits, so that a short test sees snapshots, compaction and many log
/// segments.
const SMALL_FILE_OPTIONS: [&str; 4] = ["--snapshot-entries", "20", "--segment-bytes", "4096"];

fn cut_all(federation: &mut LocalFederation) -> Result<()> {
    federation.kill_all();
    federation.servers.iter().try_for_each(|s| power::cut(&s.directory))
}

/// Creates three servers that lose power right after `init` and right after `join`, before their first run.
async fn three(lab: &LocalLab, library: &Path) -> Result<LocalFederation> {
    let mut federation =
        LocalFederation::init(lab, &SMALL_FILE_OPTIONS, environment(library, UnsyncedDataLoss::All, None))
            .await?;
    power::cut(&federation.servers[0].directory).context("after init")?;
    federation.start(0).await?;
    federation.leader().await?;
    for _ in 1..3 {
        let at = federation.admit().await?;
        power::cut(&federation.servers[at].directory).context("after join")?;
        federation.start(at).await?;
    }
    federation.wait_for_voters(3).await?;
    Ok(federation)
}

#[test]
fn power_cuts_of_one_and_of_all_servers_lose_nothing_that_was_acknowledged() {
    in_lab_with("power", "power_cuts_of_one_and_of_all_servers", async |lab, library| {
        let mut federation = three(lab, library).await?;
        let (east, west) = sites(&federation, lab).await?;
        let mut streams = [ExportStream::start(east, Vec::new()), ExportStream::start(west, Vec::new())];
        for loss in [UnsyncedDataLoss::All, UnsyncedDataLoss::Some(1), UnsyncedDataLoss::Some(2)] {
            wait_for_progress(&streams, 8).await?;
            let leader = federation.leader().await?;
            let exported = stop_and_freeze_both(streams).await?;
            federation.kill(leader);
            power::cut(&federation.servers[leader].directory)?;
            nothing_is_lost(&federation, &exported).await?;
            streams = resume_both(exported)?;
            wait_for_progress(&streams, 2).await?;
            federation.start(leader).await?;
            federation.wait_for_voters(3).await?;
            wait_for_progress(&streams, 2).await?;
            cut_all(&mut federation)?;
            let exported = stop_and_freeze_both(streams).await?;
            federation.environment = environment(library, loss, None);
            federation.start_all().await?;
            nothing_is_lost(&federation, &exported).await?;
            streams = resume_both(exported)?;
        }
        wait_for_progress(&streams, 2).await?;
        Ok(())
    });
}

/// Two of three servers are killed before their writes are synced, and read them back from the page cache on restart. The
/// leader then counts those writes as replicated, so they must be on disk when the power fails and the leader is lost.
#[test]
fn unsynced_writes_become_durable_when_a_killed_server_restarts() {
    in_lab_with(
        "power",
        "unsynced_writes_become_durable_when_a_killed_server_restarts",
        async |lab, library| {
            let honest = environment(library, UnsyncedDataLoss::All, None);
            let mut federation = LocalFederation::init(lab, &[], honest.clone()).await?;
            federation.start(0).await?;
            federation.leader().await?;
            for _ in 1..3 {
                federation.join().await?;
            }
            federation.wait_for_voters(3).await?;
            let site = LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1)).await?;
            let streams = [ExportStream::start(site, Vec::new())];
            wait_for_progress(&streams, 3).await?;
            let leader = federation.leader().await?;
            let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
            federation.environment = environment(library, UnsyncedDataLoss::All, Some(BrokenFsync::Sync));
            restart_each(&mut federation, &others).await?;
            wait_for_progress(&streams, 8).await?;
            let [stream] = streams;
            let (exported, mut site) = stream.stop().await?;
            site.kill_agent();
            wait::until_true(
                "the agent's lease lapsed, and nothing is written any more",
                WAIT_TIMEOUT,
                async || {
                    let clusters = federation.client()?.clusters().await?.clusters;
                    Ok(clusters.iter().all(|c| c.lease.state == LeaseState::Lapsed))
                },
            )
            .await?;
            federation.environment = honest;
            restart_each(&mut federation, &others).await?;
            federation.kill_all();
            for at in &others {
                power::cut(&federation.servers[*at].directory)?;
            }
            for at in &others {
                federation.start(*at).await?;
            }
            let lost = lost(&federation, &exported).await?;
            ensure!(lost.is_empty(), "{} of {} are lost: {lost:?}", lost.len(), exported.len());
            Ok(())
        },
    );
}

/// Kills and restarts these servers one at a time, while the others keep running.
async fn restart_each(federation: &mut LocalFederation, which: &[usize]) -> Result<()> {
    for at in which {
        federation.kill(*at);
        federation.start(*at).await?;
        wait::until_true("the restarted server has caught up", WAIT_TIMEOUT, async || {
            let leader = federation.leader().await?;
            let servers = federation.client_of(leader)?.servers().await?.servers;
            let last = servers.iter().filter_map(|s| s.matched).max();
            Ok(servers.iter().all(|s| s.reachable == Some(true) && s.matched == last))
        })
        .await?;
    }
    Ok(())
}

/// A single server and an exporting cluster.
struct SingleServerFixture {
    federation: LocalFederation,
    exported: AcknowledgedExports,
}

impl SingleServerFixture {
    /// Creates the fixture. The server is initialized with the environment variables `made`, and then runs with those in
    /// `run`.
    async fn new(lab: &LocalLab, made: Vec<(String, String)>, run: Vec<(String, String)>) -> Result<Self> {
        let mut federation = LocalFederation::init(lab, &SMALL_FILE_OPTIONS, made).await?;
        federation.environment = run;
        federation.start(0).await?;
        federation.leader().await?;
        let site = LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1)).await?;
        Ok(SingleServerFixture { federation, exported: (Vec::new(), site) })
    }

    /// Exports `count` more services, then kills the server and freezes the agent.
    async fn export(mut self, count: usize) -> Result<Self> {
        let streams = [resume(self.exported)?];
        wait_for_progress(&streams, count).await?;
        self.federation.kill(0);
        let [stream] = streams;
        self.exported = stop_and_freeze(stream).await?;
        Ok(self)
    }

    fn acknowledged(&self) -> &[String] {
        &self.exported.0
    }

    fn directory(&self) -> &Path {
        &self.federation.servers[0].directory
    }

    fn segments(&self) -> Result<Vec<PathBuf>> {
        let entries = std::fs::read_dir(self.directory().join("store/log"))?;
        let paths: Vec<PathBuf> = entries.map(|e| Ok(e?.path())).collect::<Result<_>>()?;
        let mut paths: Vec<PathBuf> =
            paths.into_iter().filter(|p| p.extension().is_some_and(|e| e == "wal")).collect();
        paths.sort();
        Ok(paths)
    }

    /// Starts the server. Returns the number of acknowledged exports that it lost, or the reason why it does not start.
    async fn restart(&mut self) -> Result<Result<usize, String>> {
        match self.federation.start(0).await {
            Ok(()) => Ok(Ok(lost(&self.federation, self.acknowledged()).await?.len())),
            Err(refusal) => Ok(Err(format!("{refusal:#}"))),
        }
    }

    /// Starts the server and checks that it lost nothing. Returns its log.
    async fn has_everything(&mut self) -> Result<String> {
        let found = self.restart().await?;
        ensure!(found == Ok(0), "of {} exports lost: {found:?}", self.acknowledged().len());
        Ok(self.federation.servers[0].process.as_ref().context("no process")?.log_text())
    }
}

/// A power cut loses no acknowledged write, even though the kernel may write unsynced data in any order, or not at all.
#[test]
fn power_cut_with_reordered_writes_loses_nothing_acknowledged() {
    in_lab_with(
        "power",
        "power_cut_with_reordered_writes_loses_nothing_acknowledged",
        async |lab, library| {
            let first = environment(library, UnsyncedDataLoss::Some(0), None);
            let mut alone = SingleServerFixture::new(lab, first.clone(), first).await?;
            for seed in 1..=6 {
                alone = alone.export(7).await?;
                power::cut(alone.directory())?;
                alone.federation.environment = environment(library, UnsyncedDataLoss::Some(seed), None);
                alone.has_everything().await?;
            }
            println!("{} exports, none lost in 6 cuts", alone.acknowledged().len());
            Ok(())
        },
    );
}

/// The durability checks fail on a disk with a broken fsync, which proves that they can detect data loss.
#[test]
fn broken_fsync_is_detected_as_data_loss() {
    for lie in [BrokenFsync::Sync, BrokenFsync::Directory] {
        in_lab_with("power", "broken_fsync_is_detected_as_data_loss", async |lab, library| {
            let honest = environment(library, UnsyncedDataLoss::All, None);
            let liar = environment(library, UnsyncedDataLoss::All, Some(lie));
            let mut alone = SingleServerFixture::new(lab, honest.clone(), liar).await?;
            // Export enough services to create a log segment whose directory entry is not synced.
            alone = alone.export(20).await?;
            power::cut(alone.directory())?;
            alone.federation.environment = honest;
            let found = alone.restart().await?;
            println!("{lie:?}: of {} exports lost: {found:?}", alone.acknowledged().len());
            ensure!(found != Ok(0), "{lie:?}: the lie was not noticed");
            // With a broken file fsync, all acknowledged exports are lost. With a broken directory fsync, only part of the
            // log is.
            ensure!(lie == BrokenFsync::Directory || found == Ok(alone.acknowledged().len()), "{found:?}");
            Ok(())
        });
    }
}

/// If the restart image (the on-disk copy of the applied state) or the oldest log segments are deleted, the server rebuilds
/// its state from a snapshot file. If no snapshot covers the gap, it refuses to start and explains the fix.
#[test]
fn without_its_restart_image_or_old_log_segments_a_server_starts_from_its_snapshot() {
    in_lab(async |lab| {
        let mut alone = SingleServerFixture::new(lab, Vec::new(), Vec::new()).await?.export(50).await?;
        while alone.segments()?[0].ends_with("00000000000000000001.wal") {
            ensure!(alone.acknowledged().len() < 200, "nothing is cut off the log");
            alone.has_everything().await?;
            alone = alone.export(20).await?;
        }
        std::fs::remove_dir_all(alone.directory().join("store/state"))?;
        let log = alone.has_everything().await?;
        ensure!(log.contains("rebuilt the state from a snapshot"), "{log}");

        let (mut started, mut refused) = (0, 0);
        while started == 0 || refused == 0 {
            ensure!(started + refused < 12, "{started} started and {refused} refused: never the other");
            alone = alone.export(4).await?;
            let segments = alone.segments()?;
            // With only one log segment there is no old one to delete: it is the active segment.
            if segments.len() < 2 {
                alone.has_everything().await?;
            } else if alone.starts_without(&segments[0]).await? {
                started += 1;
            } else {
                refused += 1;
            }
        }
        Ok(())
    });
}

impl SingleServerFixture {
    /// Whether the server starts without its oldest raft log segment. It must if a snapshot covers that segment. If it
    /// refuses, the segment is put back. Either way, no data is lost.
    async fn starts_without(&mut self, oldest: &Path) -> Result<bool> {
        let aside = self.directory().join("aside");
        std::fs::rename(oldest, &aside)?;
        match self.restart().await? {
            Ok(lost) => {
                let log = self.federation.servers[0].process.as_ref().context("no process")?.log_text();
                ensure!(
                    lost == 0 && log.contains("the oldest log segments are missing"),
                    "{lost} lost: {log}"
                );
                Ok(true)
            }
            Err(log) => {
                // The server's reason for refusing varies: the remaining log may begin too late, end too early, or be the
                // empty segment that a kill left.
                let whys = [
                    "no undamaged snapshot contains the entries between them",
                    "was committed, but it ends at",
                    "the log ends at entry",
                    "no undamaged frame is left of it",
                ];
                let says_why = whys.iter().any(|why| log.contains(why));
                ensure!(says_why && log.contains("recover --force-new-cluster"), "{log}");
                self.federation.kill(0);
                std::fs::rename(&aside, oldest)?;
                self.has_everything().await?;
                Ok(false)
            }
        }
    }
}

/// The environment variables for a process whose disk is full while the file `flag` exists.
fn full_while(library: &Path, flag: &Path) -> Vec<(String, String)> {
    let text = |path: &Path| path.to_string_lossy().into_owned();
    vec![("LD_PRELOAD".to_owned(), text(library)), ("SEALANE_FULL".to_owned(), text(flag))]
}

/// Waits until `sealane status` warns of the disk of east's agent, or no longer does.
async fn wait_for_agent_disk_full(federation: &LocalFederation, full: bool) -> Result<()> {
    wait::until_ok("`sealane status` knows the agent's disk", WAIT_TIMEOUT, async || {
        let status = federation.sealane(&["status"]).await?;
        ensure!(status.contains("cluster east: agent-disk-full") == full, "{status}");
        Ok(())
    })
    .await
}

#[test]
fn an_agent_starts_on_a_full_disk_and_status_warns_of_it() {
    in_lab_with("full", "an_agent_starts_on_a_full_disk", async |lab, library| {
        let (flag, mut east) = (lab.path().join("full"), dns::site_with_dns(lab, "east", 1));
        east.environment = full_while(library, &flag);
        let mut pair = ClusterPair::with(lab, 1, east, LabClusterSpec::new("west", 3)).await?;
        let resolve = async || dns::query(dns::server(lab, 1), "echo.shop.svc", RecordType::A).await;
        let answer = wait::until_ok("the import has a name, and is on disk", WAIT_TIMEOUT, async || {
            let (answer, status) = (resolve().await?, inspect::agent(pair.east.agent_admin()).await?);
            let view = &status["view"];
            ensure!(answer.1.len() == 1 && view["kept_revision"] == view["revision"], "{answer:?} {view}");
            Ok(answer)
        })
        .await?;

        // The missing certificate and the new address each need a write at the start.
        pair.east.kill_agent();
        std::fs::write(&flag, "")?;
        std::fs::remove_file(pair.east.state().join("ca/root.pem"))?;
        let advertised = format!("localhost:{}", pair.east.agent_listen().port());
        let (options, admin) = (["--advertise", &advertised], pair.east.agent_admin());
        let is_ready = async || Ok(http::get(admin, "/readyz").await?.status == 200);
        // The harness waits for a line in the log, which is on the full disk too.
        tokio::select! {
            started = pair.east.restart_agent_with(&options) => started?,
            ready = wait::until_true("the agent is ready", WAIT_TIMEOUT, is_ready) => ready.map(drop)?,
        }
        wait::until_true(
            "the name resolves as before",
            WAIT_TIMEOUT,
            async || Ok(resolve().await? == answer),
        )
        .await?;
        wait_for_agent_disk_full(&pair.federation, true).await?;

        std::fs::remove_file(&flag)?;
        wait_for_agent_disk_full(&pair.federation, false).await?;
        let serving = std::fs::read_to_string(pair.east.state().join("serving.json"))?;
        ensure!(serving.contains(&advertised), "{serving}");
        Ok(())
    });
}

/// Waits until a server reports a full disk, or no longer does and has a leader.
async fn wait_for_disk_full(federation: &LocalFederation, at: usize, full: bool) -> Result<()> {
    let what = if full { "the server says that its disk is full" } else { "the server goes on" };
    wait::until_true(what, WAIT_TIMEOUT, async || {
        let status = federation.client_of(at)?.status().await?;
        let says = status.warnings.iter().any(|warning| warning.contains("the disk is full"));
        Ok(says == full && (full || status.freshness.leader.is_some()))
    })
    .await
    .map(drop)
}

/// A server with a full disk first deletes its restart image (the on-disk copy of the applied state) to free space. If the
/// log still has no space, exports wait until there is some.
#[test]
fn a_server_whose_disk_is_full_answers_and_goes_on_when_there_is_space() {
    in_lab_with("full", "a_server_whose_disk_is_full_answers", async |lab, library| {
        let flag = lab.path().join("full");
        let environment = full_while(library, &flag);
        let SingleServerFixture { mut federation, exported } =
            SingleServerFixture::new(lab, environment.clone(), environment).await?;
        let streams = [resume(exported)?];
        wait_for_progress(&streams, 5).await?;
        std::fs::write(&flag, "")?;
        wait_for_disk_full(&federation, 0, true).await?;
        let image = federation.servers[0].directory.join("store/state");
        wait::until_true("the restart image is given up", WAIT_TIMEOUT, async || Ok(!image.exists())).await?;
        std::fs::remove_file(&flag)?;
        wait_for_disk_full(&federation, 0, false).await?;
        wait_for_progress(&streams, 5).await?;
        federation.kill(0);
        let [stream] = streams;
        let mut alone = SingleServerFixture { federation, exported: stop_and_freeze(stream).await? };
        alone.has_everything().await.map(drop)
    });
}

/// If the disk of the leader of three servers is full, the other two continue without it. The former leader catches up once
/// it has space.
#[test]
fn a_leader_whose_disk_is_full_is_replaced_and_comes_back() {
    in_lab_with("full", "a_leader_whose_disk_is_full_is_replaced", async |lab, library| {
        let flags = [1, 2, 3].map(|number| lab.path().join(format!("full-{number}")));
        let mut federation =
            LocalFederation::init(lab, &SMALL_FILE_OPTIONS, full_while(library, &flags[0])).await?;
        federation.start(0).await?;
        federation.leader().await?;
        for flag in &flags[1..] {
            federation.environment = full_while(library, flag);
            federation.join().await?;
        }
        federation.wait_for_voters(3).await?;
        let (east, west) = sites(&federation, lab).await?;
        let streams = [ExportStream::start(east, Vec::new()), ExportStream::start(west, Vec::new())];
        wait_for_progress(&streams, 5).await?;
        let leader = federation.leader().await?;
        std::fs::write(&flags[leader], "")?;
        wait_for_disk_full(&federation, leader, true).await?;
        wait_for_progress(&streams, 5).await?;
        std::fs::remove_file(&flags[leader])?;
        wait_for_disk_full(&federation, leader, false).await?;
        wait_for_progress(&streams, 2).await?;
        let exported = stop_and_freeze_both(streams).await?;
        nothing_is_lost(&federation, &exported).await.map(drop)
    });
}

/// A server keeps running if its log lines cannot be written, because their disk is full or the reader of its output has
/// exited.
#[test]
fn a_server_whose_log_lines_can_not_be_written_goes_on() {
    in_lab(async |lab| {
        let mut federation = LocalFederation::create(lab, &[]).await?;
        let server = &mut federation.servers[0];
        let previous = server.process.take().context("no server")?;
        ensure!(previous.terminate().await?.success(), "it ended badly");
        let full = std::fs::OpenOptions::new().write(true).open("/dev/full")?;
        let mut deaf = tokio::process::Command::new(sealane_lab::binary::path()?);
        deaf.args(["federation", "run", "--log", "debug", "--metrics-listen", &server.metrics.to_string()]);
        deaf.arg("--dir").arg(&server.directory).stdout(full.try_clone()?).stderr(full).kill_on_drop(true);
        let mut deaf = deaf.spawn()?;
        wait::until_true("it takes a write", WAIT_TIMEOUT, async || {
            ensure!(deaf.try_wait()?.is_none(), "it ended");
            federation.sealane(&["server", "raise-version"]).await.map(|_| true)
        })
        .await
        .map(drop)
    });
}
