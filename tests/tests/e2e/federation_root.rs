//! Replacement of the federation's root: planned, after a theft, and before a restore.

#[path = "federation_root/released.rs"]
mod released;

use crate::backup::restore;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, TrafficGenerator, inspect, wait,
};
use sealane_runtime::file::{self, FileAccess};
use sealane_tests::{ClusterPair, WAIT_TIMEOUT, in_lab};
use sealane_trust::bundle::RootHash;
use sealane_trust::join_token::JoinToken;
use sealane_trust::pem;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// Server options with which agents renew every five seconds.
const SHORT_TTL: [&str; 2] = ["--certificate-ttl", "10s"];

fn text(path: &Path) -> String {
    path.display().to_string()
}

/// A root key file, and the hash of its current root.
struct RootFile {
    path: PathBuf,
    current: RootHash,
}

/// Runs `rotate` or `retire` on the first server's directory.
async fn next_root(lab: &LocalLab, federation: &LocalFederation, step: &[&str]) -> Result<RootFile> {
    let path = lab.path().join(format!("{}.key", step.concat()));
    let at = ["--dir", &text(&federation.servers[0].directory), "--out", &text(&path), "-o", "json"];
    let output = lab.launcher().run(&[&["federation-root"], step, &at].concat()).await?;
    let output: Value = serde_json::from_str(&output)?;
    Ok(RootFile { path, current: output["roots"][0]["sha256"].as_str().context("no root")?.parse()? })
}

async fn install(lab: &LocalLab, dir: &Path, root: &RootFile) -> Result<String> {
    let line = ["federation-root", "install", "--dir", &text(dir), "--root-key", &text(&root.path)];
    lab.launcher().run(&line).await
}

/// Installs a root on these servers, and restarts them one at a time.
async fn roll_out(
    lab: &LocalLab,
    federation: &mut LocalFederation,
    root: &RootFile,
    servers: std::ops::Range<usize>,
) -> Result<()> {
    for at in servers {
        install(lab, &federation.servers[at].directory, root).await?;
        federation.kill(at);
        federation.start(at).await?;
        federation.leader().await?;
    }
    Ok(())
}

/// Revokes the root of a federation with one server, and restarts the server.
pub(crate) async fn revoke_root(lab: &LocalLab, federation: &mut LocalFederation) -> Result<()> {
    let revoked = next_root(lab, federation, &["rotate", "--now"]).await?;
    let output = install(lab, &federation.servers[0].directory, &revoked).await?;
    ensure!(output.contains("restart all servers at once") && output.contains("rejoin"), "{output}");
    federation.kill_all();
    federation.start(0).await?;
    recover_context(lab, federation).await
}

/// Replaces the administrator's context with one that the first server's root key creates.
async fn recover_context(lab: &LocalLab, federation: &LocalFederation) -> Result<()> {
    std::fs::remove_dir_all(&federation.context)?;
    let (dir, out) = (text(&federation.servers[0].directory), text(&federation.context));
    let line = ["admin", "recover", "root", "--dir", &dir, "--out", &out];
    wait::until("the root key creates a context", WAIT_TIMEOUT, async || {
        lab.launcher().run(&line).await.map(Some)
    })
    .await
    .map(drop)
}

async fn rejoin(lab: &LocalLab, site: &LabCluster, token: &Path) -> Result<String> {
    let line = ["federation-root", "rejoin", "--dir", &text(&site.state()), "--token-file", &text(token)];
    lab.launcher().run(&line).await
}

async fn create_token(
    lab: &LocalLab,
    federation: &LocalFederation,
    cluster: &str,
    name: &str,
) -> Result<PathBuf> {
    let path = lab.path().join(name);
    federation.sealane(&["token", "create", "--cluster", cluster, "--out", &text(&path)]).await?;
    Ok(path)
}

fn roots_of(site: &LabCluster) -> Result<Vec<RootHash>> {
    let roots = pem::certificates(&std::fs::read(site.state().join("federation.pem"))?)?;
    Ok(roots.iter().map(RootHash::of).collect())
}

async fn wait_for_roots(pair: &ClusterPair, expected: &[RootHash]) -> Result<()> {
    wait::until_true(&format!("both agents trust {expected:?}"), WAIT_TIMEOUT, async || {
        Ok(roots_of(&pair.east)? == expected && roots_of(&pair.west)? == expected)
    })
    .await
    .map(drop)
}

/// Exports a new service from west, and waits until east imports it. That needs both agents and a quorum of servers.
async fn export_arrives(pair: &ClusterPair, service: &str) -> Result<()> {
    pair.west.serve("shop", service, 80)?;
    pair.west.export("shop", service)?;
    wait::until_true(&format!("east imports {service}"), WAIT_TIMEOUT, async || {
        Ok(inspect::import_ready(&pair.east.out(), "shop", service)?.is_some())
    })
    .await
    .map(drop)
}

fn fails_with<T>(result: Result<T>, reason: &str) -> Result<()> {
    let error = format!("{:#}", result.err().with_context(|| format!("it succeeded; expected: {reason}"))?);
    ensure!(error.contains(reason), "{error}");
    Ok(())
}

pub(crate) async fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    let status = tokio::process::Command::new("cp").arg("-a").args([from, to]).status().await?;
    ensure!(status.success(), "cannot copy {}", from.display());
    Ok(())
}

/// Starts two clusters with the program of `agents`, in a federation of short-lived certificates.
async fn pair(lab: &LocalLab, agents: &LocalLab, servers: usize) -> Result<ClusterPair> {
    let federation = LocalFederation::with_options(lab, servers, &SHORT_TTL).await?;
    ClusterPair::of(agents, federation, LabClusterSpec::new("east", 1), LabClusterSpec::new("west", 3)).await
}

/// Rotates and retires the root under traffic. The agents run the program of `agents`, and have no join token.
async fn planned_rotation(lab: &LocalLab, agents: &LocalLab) -> Result<()> {
    let mut pair = pair(lab, agents, 2).await?;
    let old = roots_of(&pair.west)?[0];
    let traffic = TrafficGenerator::start(pair.east.pod("client")?.calls("shop/echo:80")?);
    pair.west.kill_agent();

    let rotated = next_root(lab, &pair.federation, &["rotate"]).await?;
    roll_out(lab, &mut pair.federation, &rotated, 0..1).await?;
    let warnings = async |federation: &LocalFederation| {
        Ok::<_, anyhow::Error>(federation.client_of(0)?.status().await?.warnings.join("\n"))
    };
    wait::until_true("the status names the server with the previous root", WAIT_TIMEOUT, async || {
        Ok(warnings(&pair.federation)
            .await?
            .contains("server 2 still signs with the federation's previous root"))
    })
    .await?;
    wait::until_true("the server with the previous root names itself", WAIT_TIMEOUT, async || {
        let own = pair.federation.client_of(1)?.status().await?.warnings.join("\n");
        Ok(own.contains("server 2 still signs with the federation's previous root"))
    })
    .await?;
    // The old context still works, and a server joins while the others have different roots.
    pair.federation.join().await?;
    pair.federation.wait_for_voters(3).await?;
    roll_out(lab, &mut pair.federation, &rotated, 1..2).await?;
    wait::until_true("no server signs with the previous root", WAIT_TIMEOUT, async || {
        Ok(!warnings(&pair.federation).await?.contains("previous root"))
    })
    .await?;
    ensure!(!pair.federation.servers[1].directory.join("pki/root.key").exists());

    ensure!(roots_of(&pair.west)? == [old], "west was not away");
    pair.west.start_agent().await?;
    wait_for_roots(&pair, &[rotated.current, old]).await?;

    fails_with(next_root(lab, &pair.federation, &["retire"]).await, "--force is safe")?;
    let old_context = lab.path().join("old-admin");
    std::fs::rename(&pair.federation.context, &old_context)?;
    let (old_credentials, out) = (text(&old_context), text(&pair.federation.context));
    lab.launcher()
        .run(&["--credentials", &old_credentials, "admin", "create", "root", "--out", &out])
        .await?;
    let retired = next_root(lab, &pair.federation, &["retire", "--force"]).await?;
    roll_out(lab, &mut pair.federation, &retired, 0..3).await?;
    wait_for_roots(&pair, &[rotated.current]).await?;
    export_arrives(&pair, "later").await?;
    let tally = traffic.stop().await;
    ensure!(tally.failed == 0 && tally.answered() > 0, "{tally:?}");
    is_refused(lab, &old_context, &pair.federation).await
}

/// Checks that the servers refuse a context's certificate, even if the context trusts them.
async fn is_refused(lab: &LocalLab, context: &Path, federation: &LocalFederation) -> Result<()> {
    std::fs::copy(federation.context.join("roots.pem"), context.join("roots.pem"))?;
    federation.sealane(&["clusters"]).await?;
    fails_with(lab.launcher().run(&["--credentials", &text(context), "clusters"]).await, "certificate")
}

#[test]
fn a_planned_rotation_fails_no_call_and_keeps_an_agent_that_was_away() {
    in_lab(async |lab| planned_rotation(lab, lab).await);
}

/// Revokes the root under traffic, and moves the agents, which run the program of `agents`. Returns the clusters, a copy of
/// the first server from before, and a token for west that this copy accepts.
async fn revocation(lab: &LocalLab, agents: &LocalLab) -> Result<(ClusterPair, PathBuf, PathBuf)> {
    let mut pair = pair(lab, agents, 2).await?;
    let traffic = TrafficGenerator::start(pair.east.pod("client")?.calls("shop/echo:80")?);
    let old_token = create_token(lab, &pair.federation, "west", "old.token").await?;
    let (old_context, old_server) = (lab.path().join("old-admin"), lab.path().join("old-server"));
    pair.federation.kill_all();
    copy_directory(&pair.federation.context, &old_context).await?;
    copy_directory(&pair.federation.servers[0].directory, &old_server).await?;

    let old_key = RootFile { path: old_server.join("pki/root.key"), current: roots_of(&pair.west)?[0] };
    let revoked = next_root(lab, &pair.federation, &["rotate", "--now"]).await?;
    install(lab, &pair.federation.servers[0].directory, &revoked).await?;
    let second = pair.federation.servers[1].directory.clone();
    install(lab, &second, &revoked).await?;
    fails_with(install(lab, &second, &old_key).await, "does not follow from this server's root")?;
    pair.federation.start_all().await?;
    recover_context(lab, &pair.federation).await?;
    is_refused(lab, &old_context, &pair.federation).await?;

    // A token from before is void, even with the new pin.
    let mut repinned: JoinToken = std::fs::read_to_string(&old_token)?.parse()?;
    repinned.root_hash = revoked.current;
    let repinned_path = lab.path().join("repinned.token");
    file::write(&repinned_path, repinned.to_text().as_bytes(), FileAccess::Private)?;
    fails_with(rejoin(lab, &pair.west, &repinned_path).await, "stop the agent first")?;
    pair.west.kill_agent();
    fails_with(rejoin(lab, &pair.west, &repinned_path).await, "there is no such join token")?;

    let ids = async |federation: &LocalFederation| {
        let clusters = federation.client()?.clusters().await?.clusters;
        Ok::<_, anyhow::Error>(
            clusters.into_iter().map(|cluster| (cluster.name, cluster.id)).collect::<Vec<_>>(),
        )
    };
    let before = ids(&pair.federation).await?;
    for site in [&mut pair.west, &mut pair.east] {
        let token =
            create_token(lab, &pair.federation, site.name(), &format!("{}.token", site.name())).await?;
        site.kill_agent();
        rejoin(lab, site, &token).await?;
        ensure!(roots_of(site)? == [revoked.current]);
        site.start_agent().await?;
        let log = site.agent.as_ref().context("no agent")?.log_text();
        ensure!(!log.contains("serving the cached view"), "{log}");
    }
    export_arrives(&pair, "later").await?;
    ensure!(ids(&pair.federation).await? == before);
    let tally = traffic.stop().await;
    ensure!(tally.failed == 0 && tally.answered() > 0, "{tally:?}");
    Ok((pair, old_server, old_token))
}

#[test]
fn a_revoked_root_has_no_authority_over_servers_and_rejoined_agents() {
    in_lab(async |lab| {
        let (mut pair, old_server, old_token) = revocation(lab, lab).await?;
        // Only a server of the revoked root runs, until west's certificate has expired and it considers its old token.
        pair.federation.kill_all();
        let trusted = roots_of(&pair.west)?;
        lab.launcher()
            .run(&["federation", "recover", "--force-new-cluster", "--dir", &text(&old_server)])
            .await?;
        pair.federation.servers[0].directory = old_server;
        pair.federation.start(0).await?;
        pair.west.restart_agent_with(&["--join-token-file", &text(&old_token)]).await?;
        wait::until_true("west refuses the server and the token", WAIT_TIMEOUT, async || {
            let log = pair.west.agent.as_ref().context("no agent")?.log_text();
            ensure!(log.contains("which this agent does not trust"), "{log}");
            Ok(true)
        })
        .await?;
        ensure!(roots_of(&pair.west)? == trusted);
        Ok(())
    });
}

#[test]
fn backups_of_former_roots_are_restored_under_the_current_one() {
    in_lab(async |lab| {
        let mut pair = pair(lab, lab, 1).await?;
        let old = roots_of(&pair.west)?[0];
        let [first, second] = ["first.backup", "second.backup"].map(|name| lab.path().join(name));
        pair.federation.sealane(&["backup", &text(&first)]).await?;
        let rotated = next_root(lab, &pair.federation, &["rotate"]).await?;
        roll_out(lab, &mut pair.federation, &rotated, 0..1).await?;
        pair.federation.sealane(&["backup", &text(&second)]).await?;
        wait_for_roots(&pair, &[rotated.current, old]).await?;
        let retired = next_root(lab, &pair.federation, &["retire", "--force"]).await?;
        let revoked = next_root(lab, &pair.federation, &["rotate", "--now"]).await?;

        pair.federation.kill_all();
        let server = &pair.federation.servers[0];
        std::fs::remove_dir_all(&server.directory)?;
        fails_with(restore(lab, server, &first, &revoked.path).await, "--accept-revoked-root")?;
        restore(lab, server, &first, &retired.path).await?;
        pair.federation.start(0).await?;
        wait_for_roots(&pair, &[rotated.current]).await?;
        export_arrives(&pair, "after-retirement").await?;

        pair.federation.kill_all();
        let server = &pair.federation.servers[0];
        std::fs::remove_dir_all(&server.directory)?;
        let line = [
            "restore".to_owned(),
            text(&second),
            "--accept-revoked-root".to_owned(),
            format!("--root-key={}", text(&revoked.path)),
            format!("--dir={}", text(&server.directory)),
            format!("--address={}", server.grpc),
            format!("--status-address={}", server.status),
            format!("--admin-out={}", text(&pair.federation.context)),
        ];
        lab.launcher().run(&line).await?;
        pair.federation.start(0).await?;
        pair.federation.leader().await?;
        for site in [&mut pair.west, &mut pair.east] {
            let token =
                create_token(lab, &pair.federation, site.name(), &format!("{}.token", site.name())).await?;
            site.kill_agent();
            rejoin(lab, site, &token).await?;
            site.start_agent().await?;
        }
        wait_for_roots(&pair, &[revoked.current]).await?;
        export_arrives(&pair, "after-revocation").await
    });
}
