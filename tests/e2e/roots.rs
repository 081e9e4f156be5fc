//! Automatic and manual rotation of a cluster's root certificate under inbound and outbound traffic.

use anyhow::{Context, Result, ensure};
use sealane_agent_identity::state_dir::StateDir;
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalLab, LocalPodSpec, TrafficGenerator, http, inspect, wait,
};
use sealane_lab::pki::root_due_for_renewal;
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, call, in_lab};
use sealane_runtime::file::{self, FileAccess};
use serde_json::{Value, json};

/// The TTL of the proxies' certificates. An agent restart takes less than half of it.
const CERTIFICATE_TTL: &str = "16s";

/// The spec of a cluster whose agent finds a root that is due for renewal.
fn with_due_root(lab: &LocalLab, name: &str, block: u8) -> Result<LabClusterSpec> {
    let root = root_due_for_renewal(name)?;
    let stored = json!({"v": 1, "edition": 1, "sequence": 1, "life_ms": 0,
        "certificate": root.chain_pem(), "key": root.key().to_pem().as_str()});
    let directory = lab.directory(name)?;
    let state = StateDir::create(&directory.join("agent"))?;
    file::write(
        &state.ca_key().with_file_name("roots.json"),
        stored.to_string().as_bytes(),
        FileAccess::Private,
    )?;
    let token = format!("--join-token-file={}", directory.join("join.token").display());
    Ok(LabClusterSpec {
        agent: vec![format!("--svid-ttl={CERTIFICATE_TTL}"), token],
        ..LabClusterSpec::new(name, block)
    })
}

/// Starts two clusters whose roots are due. East has turned renewal off, and west has the ForeignMesh `legacy`.
async fn start_with_blocked_renewals(lab: &LocalLab) -> Result<ClusterPair> {
    let (mut east, west) = (with_due_root(lab, "east", 1)?, with_due_root(lab, "west", 3)?);
    east.agent.push("--root-renewal=manual".to_owned());
    let mesh = json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "ForeignMesh",
        "metadata": {"name": "legacy", "namespace": "sealane-system"},
        "spec": {"trustDomain": "legacy.example", "bundle": {"roots": root_due_for_renewal("legacy")?.chain_pem()}}});
    std::fs::write(lab.directory("west/manifests")?.join("legacy.yaml"), mesh.to_string())?;
    let pair = ClusterPair::with(lab, 1, east, west).await?;
    wait::until_true("the servers warn about west's root", WAIT_TIMEOUT, async || {
        let problems = pair.federation.client()?.problems().await?.context("no list of problems")?.problems;
        let problems = serde_json::to_string(&problems)?;
        ensure!(problems.contains("a foreign mesh may hold a copy: legacy"), "{problems}");
        Ok(true)
    })
    .await?;
    wait::until_ok("west's agent says why it keeps its root", WAIT_TIMEOUT, async || {
        let root = inspect::agent(pair.west.agent_admin()).await?["root"].take();
        ensure!(
            root["waits"].as_str().is_some_and(|waits| waits.ends_with("a copy of the root: legacy")),
            "{root}"
        );
        Ok(())
    })
    .await?;
    wait::until_ok("east's agent reports its first root", WAIT_TIMEOUT, async || {
        let root = inspect::agent(pair.east.agent_admin()).await?["root"].take();
        ensure!(root["sequence"] == 1 && root["renews_at"].is_null(), "{root}");
        Ok(())
    })
    .await?;
    Ok(pair)
}

async fn rotate(site: &LabCluster, more: &[&str]) -> Result<String> {
    let state = site.state();
    let state = state.to_str().context("the path is no text")?;
    site.launcher().run(&[&["agent", "rotate-root", "--dir", state][..], more].concat()).await
}

/// Waits until a cluster's previous root is trusted, or no longer is.
async fn wait_for_previous_root_trust(site: &LabCluster, expected: bool) -> Result<()> {
    let what = format!("the former root of {} is trusted: {expected}", site.name());
    wait::until_true(&what, WAIT_TIMEOUT, async || {
        let status = inspect::agent(site.agent_admin()).await?;
        ensure!(status["root"]["former_trusted"] == expected, "{}", status["root"]);
        Ok(true)
    })
    .await?;
    Ok(())
}

/// The number of west's roots that the client's proxy trusts, and the bundle's sequence number.
async fn trusted_roots(pair: &ClusterPair) -> Result<(u64, u64)> {
    let config: Value = http::get(pair.east.pod("client")?.admin, "/config").await?.json()?;
    let peers = config["peers"].as_array().context("no peers")?;
    let west = peers.iter().find(|peer| peer["name"] == "west").context("it does not know west")?;
    let number = |field: &str| west[field].as_u64().with_context(|| format!("no {field}"));
    Ok((number("roots")?, number("bundle_sequence")?))
}

#[test]
fn root_rotates_under_traffic_and_survives_an_agent_restart() {
    in_lab(async |lab| {
        let mut pair = start_with_blocked_renewals(lab).await?;
        let before = trusted_roots(&pair).await?;
        let traffic = TrafficGenerator::start(pair.east.pod("client")?.calls("shop/echo:80")?);
        pair.west.remove("legacy")?;
        let output = rotate(&pair.east, &[]).await?;
        ensure!(output.starts_with("this cluster has a new root certificate. The previous one"), "{output}");
        wait_for_previous_root_trust(&pair.west, true).await?;
        pair.west.kill_agent();
        pair.west.start_agent().await?;
        wait_for_previous_root_trust(&pair.west, true).await?;
        let again = rotate(&pair.west, &[]).await?;
        ensure!(again.starts_with("the root certificate is being rotated already"), "{again}");
        wait::until_true("east has both roots of west", WAIT_TIMEOUT, async || {
            Ok(trusted_roots(&pair).await?.0 == 2)
        })
        .await?;
        wait_for_previous_root_trust(&pair.west, false).await?;
        wait_for_previous_root_trust(&pair.east, false).await?;
        wait::until_true("east has the new root of west alone", WAIT_TIMEOUT, async || {
            let now = trusted_roots(&pair).await?;
            Ok(now.0 == 1 && now.1 > before.1)
        })
        .await?;
        ensure!(call(&pair.east, "echo").await?.name == "west/echo-1");
        let tally = traffic.stop_when_conclusive().await;
        ensure!(tally.failed == 0, "{tally:?}");
        wait::until_ok("the history has the rotation", WAIT_TIMEOUT, async || {
            let history = pair.federation.sealane(&["history", "--cluster", "west"]).await?;
            ensure!(history.matches("west has a new root certificate").count() == 1, "{history}");
            Ok(())
        })
        .await?;
        Ok(())
    });
}

#[test]
fn compromised_root_is_dropped_at_once_and_proxies_reenroll() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let output = rotate(&pair.west, &["--now"]).await?;
        for cut_off in [
            "Every proxy of this cluster is cut off",
            "the sidecar of Pod shop/echo-1",
            "the gateway at ",
            "until they have it (see `root` in the agent's /status): east",
        ] {
            ensure!(output.contains(cut_off), "{cut_off} is missing in {output}");
        }
        wait::until_true("what the stolen root signed is refused", WAIT_TIMEOUT, async || {
            Ok(call(&pair.east, "echo").await.is_err())
        })
        .await?;
        pair.west.gateway.take().context("west has no gateway")?.kill();
        pair.west.start_gateway().await?;
        let next = LocalPodSpec::server("echo-2", "echo", lab.address(9, 11), 8080, 15_008).of("echo");
        pair.west.start_pod(next).await?;
        pair.wait_for_answer("west/echo-2").await?;
        Ok(())
    });
}
