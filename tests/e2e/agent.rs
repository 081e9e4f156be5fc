//! Agents that start while the servers are down, restart, or run twice.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{
    ChildProcess, LabCluster, LocalLab, LocalPodSpec, TrafficGenerator, inspect, wait,
};
use sealane_lab::directory::copy_directory;
use sealane_lab::{ClusterPair, LEASE_TTL, WAIT_TIMEOUT, benchmark, call, in_lab};
use std::path::Path;
use std::time::{Duration, Instant};

/// While the servers are down, an agent restarts from its disk, and even a new pod gets its identity and configuration.
#[test]
fn an_agent_restarts_with_the_store_away() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let traffic = TrafficGenerator::start(pair.east.pod("client")?.calls("shop/echo:80")?);
        pair.federation.kill_all();
        wait::until_true("the agent has its view on disk", WAIT_TIMEOUT, async || {
            let status = inspect::agent(pair.east.agent_admin()).await?;
            Ok(status["view"]["kept_revision"] == status["view"]["revision"])
        })
        .await?;
        pair.east.kill_agent();
        pair.east.start_agent().await?;
        let late =
            LocalPodSpec::client("late", "late", lab.address(8, 20), 15_008).calling("echo", 80, 18_001);
        pair.east.start_pod(late).await?;
        let road = pair.east.pod("late")?.calls("shop/echo:80")?;
        let answer: sealane_demo::echo_app::Greeting =
            sealane_demo::harness::http::get_with_marker(road, "late", WAIT_TIMEOUT).await?.json()?;
        ensure!(answer.name == "west/echo-1", "{answer:?}");
        wait::until_true("traffic goes on", WAIT_TIMEOUT, async || Ok(traffic.so_far().answered() > 50))
            .await?;
        let tally = traffic.stop().await;
        ensure!(tally.failed == 0, "{tally:?}");
        reconnects(&mut pair).await
    });
}

async fn reconnects(pair: &mut ClusterPair) -> Result<()> {
    pair.federation.start_all().await?;
    // A new change propagates, which proves that the agents reconnected by themselves.
    pair.west.unexport("shop", "echo")?;
    wait::until_true("the un-export arrives in east", WAIT_TIMEOUT, async || {
        Ok(call(&pair.east, "echo").await.is_err())
    })
    .await?;
    pair.west.export("shop", "echo")?;
    pair.wait_for_answer("west/echo-1").await?;
    Ok(())
}

/// An invalid manifest affects nothing else, and the error says where it is wrong. Its last valid version survives an agent
/// restart.
#[test]
fn a_bad_manifest_leaves_the_rest_as_it_was() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let bad = "apiVersion: v1\nkind: Service\nmetadata:\n  name: cart\n  namespace: shop\nspec:\n  ports:\n  - port: lots\n";
        pair.west.apply("shop.bad", bad)?;
        let log = pair.west.agent.as_ref().map(|a| a.log().to_owned()).unwrap_or_default();
        wait::until_true("the agent's log names the file and the field", WAIT_TIMEOUT, async || {
            let log_text = std::fs::read_to_string(&log)?;
            Ok(log_text.lines().any(|l| l.contains("shop.bad.yaml") && l.contains("port")))
        })
        .await?;
        for _ in 0..10 {
            ensure!(call(&pair.east, "echo").await?.name == "west/echo-1");
        }
        let config = inspect::config(pair.east.pod("client")?.admin).await?;
        ensure!(config.clusters("shop/echo").contains("west"));
        let copy = pair.west.state().join("manifests/shop.echo.service.yaml");
        wait::until_true("the good manifest is copied", WAIT_TIMEOUT, async || Ok(copy.exists())).await?;
        pair.west.kill_agent();
        pair.west.apply("shop.echo.service", &bad.replace("cart", "echo"))?;
        let before = session(&pair).await?;
        pair.west.start_agent().await?;
        wait::until_true("the new agent's catalog is whole", WAIT_TIMEOUT, async || {
            let clusters = pair.federation.client()?.clusters().await?.clusters;
            let west = clusters.iter().find(|c| c.name == "west").context("no west")?;
            Ok(sealane_client::rest::is_synced(west) && session(&pair).await?.0 != before.0)
        })
        .await?;
        let since = Instant::now();
        while since.elapsed() < LEASE_TTL {
            ensure!(call(&pair.east, "echo").await?.name == "west/echo-1");
        }
        pair.west.remove("shop.echo.service")?;
        wait::until_true("what is gone is exported no more", WAIT_TIMEOUT, async || {
            Ok(call(&pair.east, "echo").await.is_err())
        })
        .await?;
        Ok(())
    });
}

/// Two agents run on copies of one state directory. The first keeps the catalog session and the second reports the conflict.
/// Both instances are named, and the session never alternates between them. When the first dies, the second takes over. A
/// restarted agent does not wait for a lease to expire.
#[test]
fn two_agents_on_a_copied_directory_settle_on_one() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let first = session(&pair).await?;
        let clone = copied(lab, &pair.west)?;
        wait::until_true("the copy says who holds the session", WAIT_TIMEOUT, async || {
            let log = clone.log_text();
            Ok(log.lines().any(|l| {
                l.contains("another agent of this cluster has the session with the federation")
                    && l.contains(&first.0)
            }))
        })
        .await?;
        wait::until_true("the servers name the copy", WAIT_TIMEOUT, async || {
            Ok(session(&pair).await?.2.is_some())
        })
        .await?;
        let since = Instant::now();
        while since.elapsed() < 3 * LEASE_TTL {
            let now = session(&pair).await?;
            ensure!((&now.0, &now.1) == (&first.0, &first.1), "the session went from {first:?} to {now:?}");
            ensure!(now.2.is_some(), "the copy is not named");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        pair.wait_for_answer("west/echo-1").await?;
        clone.kill();
        // A restarted agent is a new instance, but does not wait for its previous lease to expire.
        pair.west.kill_agent();
        let killed = Instant::now();
        pair.west.start_agent().await?;
        wait::until_true("the restarted agent has the session", WAIT_TIMEOUT, async || {
            Ok(session(&pair).await?.0 != first.0)
        })
        .await?;
        benchmark::check_duration("session of the restarted agent", killed.elapsed(), LEASE_TTL)?;
        pair.wait_for_answer("west/echo-1").await?;
        Ok(())
    });
}

/// The agent instance that holds west's catalog session, the session's ID, and the instance that was refused, if any.
async fn session(pair: &ClusterPair) -> Result<(String, String, Option<String>)> {
    let clusters = pair.federation.client()?.clusters().await?.clusters;
    let west = clusters.into_iter().find(|c| c.name == "west").context("no west")?;
    let session = west.session.context("west has no session")?;
    Ok((session.instance, session.id, session.refused.map(|r| r.instance)))
}

/// Starts a second agent on a copy of a cluster's state directory.
fn copied(lab: &LocalLab, site: &LabCluster) -> Result<ChildProcess> {
    let root = lab.directory("copied")?;
    copy_directory(&site.state(), &root.join("state"))?;
    let path = |path: &Path| path.to_string_lossy().into_owned();
    let arguments = [
        ["agent".to_owned(), "run".into(), "--dir".into(), path(&root.join("state"))],
        ["--manifests".into(), path(&site.root().join("manifests")), "--out".into(), path(&root.join("out"))],
        [
            "--listen".into(),
            lab.socket(13, 1, 15_000).to_string(),
            "--network".into(),
            site.name().to_owned(),
        ],
        [
            "--admin-listen".into(),
            lab.socket(13, 1, 15_100).to_string(),
            "--address-range".into(),
            lab.block().range(14),
        ],
    ];
    lab.launcher().start("west-copied-agent", &arguments.concat())
}

/// A workload token can be requested while the agent starts. Two agents cannot share an output directory. Invalid arguments
/// are reported before the join token is consumed.
#[test]
fn agent_validates_arguments_first_and_token_requests_wait_for_it() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        pair.west.kill_agent();
        std::fs::remove_file(pair.west.state().join("serving.json"))?;
        let waiting = async {
            tokio::time::sleep(Duration::from_millis(1_500)).await;
            Ok::<(), anyhow::Error>(())
        };
        let arguments = ["agent".to_owned(), "workload-token".into(), "--gateway".into(), "--dir".into()];
        let out = lab.directory("tokens")?.join("early");
        let path = |path: &Path| path.to_string_lossy().into_owned();
        let arguments = [&arguments[..], &[path(&pair.west.state()), "--out".into(), path(&out)]].concat();
        let launcher = lab.launcher();
        let (token, started) = tokio::join!(launcher.run(&arguments), async {
            waiting.await?;
            pair.west.start_agent().await
        });
        started?;
        let output = token?;
        ensure!(output.contains("wrote "), "{output}");
        ensure!(launcher.run(&arguments).await.is_err_and(|e| format!("{e:#}").contains("exists")));
        shared_output(lab, &pair).await
    });
}

async fn shared_output(lab: &LocalLab, pair: &ClusterPair) -> Result<()> {
    let root = lab.directory("newcomer")?;
    let path = |path: &Path| path.to_string_lossy().into_owned();
    let (token, manifests) = (root.join("token"), lab.directory("newcomer/manifests")?);
    pair.federation.sealane(&["token", "create", "--cluster", "north", "--out", &path(&token)]).await?;
    let run = |out: &Path, manifests: &Path| {
        [
            ["agent".to_owned(), "run".into(), "--dir".into(), path(&root.join("state"))],
            ["--join-token-file".into(), path(&token), "--out".into(), path(out)],
            ["--manifests".into(), path(manifests), "--listen".into(), lab.socket(15, 1, 15_000).to_string()],
            [
                "--admin-listen".into(),
                lab.socket(15, 1, 15_100).to_string(),
                "--network".into(),
                "north".into(),
            ],
        ]
        .concat()
    };
    let ended = async |arguments: Vec<String>| match lab.launcher().run(&arguments).await {
        Ok(output) => output,
        Err(error) => format!("{error:#}"),
    };
    let output = ended(run(&pair.west.out(), &manifests)).await;
    ensure!(output.contains("another agent writes there"), "{output}");
    let output = ended(run(&root.join("out"), &root.join("nowhere"))).await;
    ensure!(output.contains("--manifests"), "{output}");
    // The failed starts did not consume the join token, so an agent can still join with it.
    let mut newcomer = lab.launcher().start("newcomer", &run(&root.join("out"), &manifests))?;
    newcomer.ready().await
}
