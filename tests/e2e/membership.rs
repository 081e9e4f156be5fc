//! Tests of removing clusters and servers, and of rebuilding servers.

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use sealane_client::admin;
use sealane_client::credentials::Context;
use sealane_demo::harness::mtls_client::{DialRefusal, DirectCaller};
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, RecordingRelay, TrafficGenerator, http, inspect,
    wait,
};
use sealane_lab::faults::shim::in_lab_with;
use sealane_lab::{ClusterPair, LEASE_TTL, WAIT_TIMEOUT, call, in_lab};
use sealane_proto::federation::v1::RemoveClusterRequest;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use tonic::Code;

/// A cluster is removed under traffic. Its requests end, others continue, and it cannot rejoin by itself.
#[test]
fn a_cluster_is_removed_under_traffic() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let caller = DirectCaller::enrol(&pair.west, "shop", "echo").await?;
        pair.east.serve("shop", "cart", 80)?;
        let cart =
            sealane_demo::harness::LocalPodSpec::server("cart-1", "cart", lab.address(8, 30), 8080, 15_008)
                .of("cart");
        pair.east.start_pod(cart).await?;
        pair.east.export("shop", "cart")?;
        wait::until_true("cart answers", WAIT_TIMEOUT, async || {
            Ok(call(&pair.east, "cart").await?.name == "east/cart-1")
        })
        .await?;
        let own = TrafficGenerator::start(pair.east.pod("client")?.calls("shop/cart:80")?);
        let theirs = TrafficGenerator::start(pair.east.pod("client")?.calls("shop/echo:80")?);
        wait::until_true("traffic flows", WAIT_TIMEOUT, async || Ok(theirs.so_far().answered() > 10)).await?;
        pair.federation.sealane(&["cluster", "remove", "west"]).await?;
        wait::until_true("east's proxy has nothing of west", WAIT_TIMEOUT, async || {
            let config = inspect::config(pair.east.pod("client")?.admin).await?;
            Ok(config.clusters("shop/echo").is_empty())
        })
        .await?;
        wait::until_true("calls to west fail", WAIT_TIMEOUT, async || {
            Ok(call(&pair.east, "echo").await.is_err())
        })
        .await?;
        let before = own.so_far().answered();
        wait::until_true("own traffic goes on", WAIT_TIMEOUT, async || {
            Ok(own.so_far().answered() > before + 50)
        })
        .await?;
        let tally = own.stop().await;
        ensure!(tally.failed == 0, "{tally:?}");
        stays_out(&mut pair, &caller).await
    });
}

/// Checks that neither the removed cluster's workloads nor its agent are accepted again.
async fn stays_out(pair: &mut ClusterPair, caller: &DirectCaller) -> Result<()> {
    let east = DirectCaller::enrol(&pair.east, "shop", "client").await?.bundle;
    let inbound = pair.east.pod("cart-1")?.inbound();
    let sni = "p80.cart.shop.svc.clusterset.local";
    wait::until_ok("the pod's proxy refuses west", WAIT_TIMEOUT, async || {
        let answer = caller.dial(inbound, sni, &east).await?;
        ensure!(
            matches!(answer, Err(DialRefusal::Alert(_))),
            "a removed cluster's workload is served: {answer:?}"
        );
        Ok(())
    })
    .await?;
    wait::until_true("west's agent says why it was sent away", WAIT_TIMEOUT, async || {
        let log = pair.west.agent.as_ref().context("no agent")?.log_text();
        let lines: Vec<&str> = log.lines().filter(|l| l.contains("::removal:")).collect();
        let is_advice =
            |l: &&str| l.contains("ERROR") && l.contains("start with an empty --dir and a new join token");
        ensure!(lines.iter().any(is_advice), "{}", lines.join("\n"));
        Ok(true)
    })
    .await?;
    wait::until_true("west's agent is not ready, and says why", WAIT_TIMEOUT, async || {
        let answer = http::get(pair.west.agent_admin(), "/readyz").await?;
        let status = inspect::agent(pair.west.agent_admin()).await?;
        Ok(answer.status == 503 && status["removed"].as_str().is_some_and(|s| s.contains("west was removed")))
    })
    .await?;
    // The removed cluster's agent restarts from its last saved view, and the servers still reject it.
    pair.west.kill_agent();
    let again = tokio::time::timeout(LEASE_TTL, pair.west.start_agent()).await;
    ensure!(!matches!(again, Ok(Ok(()))), "the agent of a removed cluster says that it is ready");
    wait::until_true("it still says so", WAIT_TIMEOUT, async || {
        let status = inspect::agent(pair.west.agent_admin()).await?;
        Ok(status["removed"].as_str().is_some_and(|s| s.contains("west was removed")))
    })
    .await?;
    new_token_does_not_help(pair).await?;
    let clusters = pair.federation.client()?.clusters().await?.clusters;
    ensure!(clusters.iter().all(|c| c.name != "west"), "west is back");
    Ok(())
}

/// A running server is removed. Its process exits as the removal command announces, and exits again if it is restarted.
#[test]
fn a_server_that_runs_is_taken_out_and_ends() {
    in_lab(async |lab| {
        let mut federation = LocalFederation::of(lab, 3).await?;
        let leader = federation.leader().await?;
        let at = (0..3).find(|at| *at != leader).context("no follower")?;
        let id = federation.id_of(at).await?;
        let output = federation.sealane(&["server", "remove", &id.to_string()]).await?;
        ensure!(
            output.starts_with(&format!("removed server {id}, which was running: it stops now")),
            "{output}"
        );
        let reason = format!("server {id} was removed from the federation");
        wait::until_true("it ended, and says why", WAIT_TIMEOUT, async || {
            let process = federation.servers[at].process.as_mut().context("it was not started")?;
            let ended = process.exit_status().is_some();
            ensure!(!ended || process.log_text().contains(&reason), "{}", process.log_text());
            Ok(ended)
        })
        .await?;
        // Ignore the result: the removed server may or may not report ready before it exits.
        let _ready_or_not = federation.start(at).await;
        wait::until_true("it ends again", WAIT_TIMEOUT, async || {
            let process = federation.servers[at].process.as_mut().context("it was not started")?;
            Ok(process.exit_status().is_some() && process.log_text().contains(&reason))
        })
        .await?;
        federation.wait_for_voters(2).await
    });
}

/// Agents and admin contexts learn of added servers. As after a restore, clusters join a single server, two more servers are
/// added, and then the first is lost.
#[test]
fn agents_and_contexts_learn_of_added_servers() {
    in_lab(async |lab| {
        let mut federation = LocalFederation::create(lab, &[]).await?;
        let mut west =
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 3).without_gateway()).await?;
        let file = federation.context.join("context.json");
        let founding = std::fs::read_to_string(&file)?;
        federation.join().await?;
        federation.join().await?;
        federation.wait_for_voters(3).await?;
        let third = federation.servers[2].grpc.to_string();
        wait::until_true("the agent has saved the third server", WAIT_TIMEOUT, async || {
            let saved = sealane_agent_identity::state_dir::StateDir::at(&west.state()).membership()?;
            Ok(saved.is_some_and(|membership| membership.servers.contains(&third)))
        })
        .await?;

        // Simulate an admin context (the CLI's configuration) that reaches the first server only through a port-forward.
        let (forward, first) = (lab.socket(0, 99, 7444), federation.servers[0].status);
        let _relay = RecordingRelay::start(forward, first).await?;
        let forwarded = founding.replace(&first.to_string(), &forward.to_string());
        std::fs::write(&file, &forwarded)?;
        std::fs::set_permissions(&file, Permissions::from_mode(0o444))?;
        federation.sealane(&["status"]).await?;
        ensure!(std::fs::read_to_string(&file)? == forwarded, "a read-only context was changed");
        std::fs::set_permissions(&file, Permissions::from_mode(0o644))?;
        federation.sealane(&["clusters"]).await?;
        let learned = std::fs::read_to_string(&file)?;
        ensure!(learned.contains(&forward.to_string()) && learned.contains(&third), "{learned}");

        // Simulate an admin context (the CLI's configuration) from an earlier version, which still lists a removed server.
        let mut outdated: serde_json::Value = serde_json::from_str(&founding)?;
        outdated.as_object_mut().context("no object")?.remove("members");
        let old_address = lab.socket(0, 98, 7444).to_string();
        let servers = outdated["servers"].as_array_mut().context("no servers")?;
        servers.push(serde_json::json!({"grpc": old_address, "status": old_address}));
        std::fs::write(&file, outdated.to_string())?;
        federation.sealane(&["token", "create", "--cluster", "north"]).await?;
        let learned = std::fs::read_to_string(&file)?;
        ensure!(!learned.contains(&old_address) && learned.contains(&third), "{learned}");

        federation.kill(0);
        west.kill_agent();
        west.start_agent().await?;
        west.serve("shop", "echo", 80)?;
        west.export("shop", "echo")?;
        wait::until_true("a new export reaches the other servers", WAIT_TIMEOUT, async || {
            Ok(federation.sealane(&["services"]).await?.contains("shop/echo"))
        })
        .await
        .map(drop)
    });
}

/// Makes a server write to the raft log. Every command advances the federation's time, even a refused one.
async fn advance_federation_time(federation: &LocalFederation, at: usize) -> Result<()> {
    let mut context = Context::load(&federation.context)?;
    context.keep_only(&federation.servers[at].grpc.to_string())?;
    let request = RemoveClusterRequest { key: admin::idempotency_key()?, name: "nobody".to_owned() };
    let refused = admin::connect(&context)?.remove_cluster(request).await.err().context("not refused")?;
    ensure!(refused.code() == Code::NotFound, "{refused}");
    Ok(())
}

/// Joins a server with a token that was created some time ago.
async fn joins(lab: &LocalLab, token: &str) -> Result<()> {
    let directory = lab.path().join("late").to_string_lossy().into_owned();
    let join = ["federation", "join", "--dir", &directory, "--token-file", token];
    let addresses = ["--address", "127.0.0.1:1", "--status-address", "127.0.0.1:2"];
    lab.launcher().run(&[&join[..], &addresses].concat()).await.map(drop)
}

/// Join tokens do not expire early if all servers were down and the first one to restart has a clock that is a day ahead.
#[test]
fn a_clock_that_is_ahead_from_the_start_ends_no_join_token() {
    in_lab_with("clock", "a_clock_that_is_ahead_from_the_start", async |lab, library| {
        let mut federation = LocalFederation::of(lab, 3).await?;
        let open = lab.path().join("open.token").to_string_lossy().into_owned();
        federation.sealane(&["token", "create", "--server", "--out", &open]).await?;
        federation.kill_all();
        let ahead = [("LD_PRELOAD", library.to_string_lossy().as_ref()), ("SEALANE_CLOCK_SHIFT", "86400")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        federation.environment = ahead.to_vec();
        federation.start(0).await?;
        federation.environment = Vec::new();
        federation.start_all().await?;
        federation.wait_for_voters(3).await?;
        advance_federation_time(&federation, 0).await?;
        joins(lab, &open).await
    });
}

/// A running server's clock jumps a day ahead, and it writes to the log. The federation's time follows the majority of
/// servers, so one-hour join tokens still work, also at that server.
#[test]
fn a_clock_that_is_a_day_ahead_ends_no_join_token() {
    in_lab_with("clock", "a_clock_that_is_a_day_ahead", async |lab, library| {
        let mut federation = LocalFederation::of(lab, 3).await?;
        let open = lab.path().join("open.token").to_string_lossy().into_owned();
        federation.sealane(&["token", "create", "--server", "--out", &open]).await?;
        let wrong = federation.leader().await?;
        federation.kill(wrong);
        let ahead = [("LD_PRELOAD", library.to_string_lossy().as_ref()), ("SEALANE_CLOCK_AHEAD", "86400")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        federation.environment = ahead.to_vec();
        federation.start(wrong).await?;
        federation.wait_for_voters(3).await?;
        federation.servers[wrong].process.as_ref().context("no process")?.signal(Signal::USR1)?;
        advance_federation_time(&federation, wrong).await?;
        LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1)).await?;
        joins(lab, &open).await?;
        // Wait for the clock skew warning: the servers compare their clocks only periodically.
        wait::until_true("the server says how wrong its clock is", WAIT_TIMEOUT, async || {
            let warnings = federation.client_of(wrong)?.status().await?.warnings;
            Ok(warnings.iter().any(|w| w.contains("s ahead of the clocks of most servers")))
        })
        .await
        .map(drop)
    });
}

/// A join token that was already used is rejected.
#[test]
fn a_token_is_used_once() {
    in_lab(async |lab| {
        let pair = ClusterPair::new(lab, 1).await?;
        pair.west.use_token_again().await?;
        let clusters = pair.federation.client()?.clusters().await?.clusters;
        ensure!(clusters.len() == 2, "{clusters:?}");
        call(&pair.east, "echo").await?;
        Ok(())
    });
}

/// An agent with the removed cluster's old state directory does not consume a new join token: it exits and says what to do.
async fn new_token_does_not_help(pair: &mut ClusterPair) -> Result<()> {
    pair.west.kill_agent();
    let token = pair.west.state().with_file_name("new.token");
    let out = token.to_string_lossy().into_owned();
    pair.federation.sealane(&["token", "create", "--cluster", "west", "--out", &out]).await?;
    let root = pair.west.root();
    let path = |name: &str| root.join(name).to_string_lossy().into_owned();
    let (listen, admin) = (pair.west.agent_listen().to_string(), pair.west.agent_admin().to_string());
    let arguments: Vec<String> = [
        ["agent", "run"].map(str::to_owned).to_vec(),
        vec!["--dir".into(), path("agent"), "--join-token-file".into(), out],
        vec!["--manifests".into(), path("manifests"), "--out".into(), path("out")],
        vec!["--listen".into(), listen, "--admin-listen".into(), admin],
    ]
    .concat();
    let ended = pair.west.launcher().run(&arguments).await;
    let message = ended.err().map(|e| format!("{e:#}")).unwrap_or_default();
    ensure!(message.contains("start with an empty --dir and a new join token"), "{message:?}");
    Ok(())
}
