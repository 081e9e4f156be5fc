//! The founding server loses its volume and rejoins the same federation as a new server. Then two of the three servers lose
//! their volumes while running, and the federation is recovered from the third, as docs/operate/servers.md describes. No
//! cluster is withdrawn during this or for three lease TTLs after, but a cluster that hangs later is withdrawn.

use crate::clusters::exec;
use crate::history::WatchChange;
use crate::recording::ChangeRecorder;
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::wait::until_true;
use sealane_tests::LEASE_TTL;
use sealane_tests::charts::{self, NAMESPACE};
use sealane_tests::clusters::{Environment, export};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::time::Duration;

/// The timeout for a server to rejoin after losing its volume.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(90);

/// Deletes volumes of the three servers in `east`, while `west` calls an export of `east`. Both clusters are members.
pub(crate) async fn lost_volume(environment: &Environment) -> Result<()> {
    let mut recordings = [
        ChangeRecorder::begin(environment, "east").await?,
        ChangeRecorder::begin(environment, "west").await?,
    ];
    tokio::select! {
        lost = lose(environment) => lost?,
        Err(refused) = called(environment) => return Err(refused),
    }
    for recording in &mut recordings {
        ensure_no_removal(recording).await?;
    }
    let list = ["get", "--namespace=shop", "--output=name", "serviceimports,services,endpointslices"];
    let objects = environment.kubectl("east", &list).await?;
    // Control: the same change recorders do detect a real removal.
    environment.apply("east", &export("both").to_string()).await?;
    for recording in &mut recordings {
        recording.wait_for_change("the import", |change| change.object["metadata"]["name"] == "both").await?;
    }
    environment.kubectl("east", &["delete", "--namespace=shop", "serviceexport/both"]).await?;
    for recording in &mut recordings {
        recording.wait_for_change("the import's end", WatchChange::is_removal).await?;
    }
    drop(recordings);
    // The agent deletes an import's objects one by one. The next recording must begin after the last deletion.
    until_true("all objects of the import are deleted", REJOIN_TIMEOUT, async || {
        let remaining = environment.kubectl("east", &list).await?;
        ensure!(remaining == objects, "east has {remaining}, and had {objects}");
        Ok(true)
    })
    .await?;
    withdrawn(environment).await
}

/// The recovered federation withdraws a hanging cluster, and restores it afterwards.
async fn withdrawn(environment: &Environment) -> Result<()> {
    let mut recording = ChangeRecorder::begin(environment, "east").await?;
    environment.apply("west", &export("echo").to_string()).await?;
    let of_west = |change: &WatchChange| {
        let source = &change.object["metadata"]["labels"]["multicluster.kubernetes.io/source-cluster"];
        source == "west" && !change.is_removal()
    };
    recording.wait_for_change("the endpoints of west", of_west).await?;
    until_true("east bears witness of west", REJOIN_TIMEOUT, async || {
        let witnesses = &environment.member("east", "west").await?["witnesses"];
        ensure!(witnesses[0]["says"] == "up", "they say {witnesses}");
        Ok(true)
    })
    .await?;
    ensure_no_removal(&mut recording).await.context("before west hangs")?;
    environment.signal("west", Signal::STOP)?;
    let shown = recording.wait_for_change("that they are withdrawn", WatchChange::is_removal).await;
    environment.signal("west", Signal::CONT)?;
    shown?;
    until_true("west is back", REJOIN_TIMEOUT, async || {
        Ok(status(environment).await?["status"]["clusters"]["live"] == 2)
    })
    .await?;
    environment.kubectl("west", &["delete", "--namespace=shop", "serviceexport/echo"]).await.map(drop)
}

async fn ensure_no_removal(recording: &mut ChangeRecorder<'_>) -> Result<()> {
    let removals: Vec<_> = recording.changes().await?.into_iter().filter(WatchChange::is_removal).collect();
    ensure!(removals.is_empty(), "{removals:?}");
    Ok(())
}

/// Makes calls from `west` to `east` until one fails.
async fn called(environment: &Environment) -> Result<Infallible> {
    let ask = ["nc", "-w", "3", "echo.shop.svc.clusterset.local", "42"];
    loop {
        let output = exec(environment, "west", &ask).await?;
        ensure!(output.trim() == "here is east", "west is answered {output:?}");
        tokio::time::sleep(LEASE_TTL / 10).await;
    }
}

/// Deletes one server's volume and then two servers' volumes. After each loss, waits three times the TTL of a cluster's
/// lease.
async fn lose(environment: &Environment) -> Result<()> {
    let federation = status(environment).await?["status"]["federation"].clone();
    let without = async |objects: &[&str]| {
        let delete = ["delete", "--namespace", NAMESPACE, "--wait=false"];
        environment.kubectl("east", &[&delete, objects].concat()).await
    };
    without(&["pvc/state-sealane-federation-0", "pod/sealane-federation-0"]).await?;
    wait_until_recovered(environment, &federation, |ids| ids == [2, 3, 4]).await?;
    without(&["pvc/state-sealane-federation-0", "pvc/state-sealane-federation-2"]).await?;
    without(&["pod/sealane-federation-0", "pod/sealane-federation-2"]).await?;
    // The servers that lost their volumes cannot rejoin while the federation has no raft majority, and keep failing.
    tokio::time::sleep(2 * LEASE_TTL).await;
    recover(environment).await?;
    // After a forced recovery, new server IDs start far above any that the lost servers may have assigned.
    let anew = |ids: &[u64]| ids.len() == 3 && ids[0] < 4 && ids[1] > 1_000_000 && ids[2] == ids[1] + 1;
    wait_until_recovered(environment, &federation, anew).await
}

/// Recovers the federation from the second server's volume, the only one left.
async fn recover(environment: &Environment) -> Result<()> {
    let kubectl = async |args: &[&str]| {
        environment.kubectl("east", &[&["--namespace", NAMESPACE], args].concat()).await
    };
    let image = "--output=jsonpath={.spec.template.spec.containers[0].image}";
    let image = kubectl(&["get", "statefulset/sealane-federation", image]).await?;
    kubectl(&["scale", "statefulset/sealane-federation", "--replicas=0"]).await?;
    kubectl(&["wait", "pod/sealane-federation-1", "--for=delete", "--timeout=60s"]).await?;
    let pod = std::fs::read_to_string(charts::path("sealane-federation").join("recover.yaml"))?;
    let mut pod = charts::objects(&pod)?.pop().context("no pod")?;
    pod["spec"]["containers"][0]["image"] = json!(image);
    environment.apply("east", &pod.to_string()).await?;
    let done = ["--for=jsonpath={.status.phase}=Succeeded", "--timeout=60s"];
    let done = kubectl(&[&["wait", "pod/sealane-recover"], &done[..]].concat()).await;
    let log = kubectl(&["logs", "sealane-recover"]).await;
    done.with_context(|| format!("the pod says {log:?}"))?;
    kubectl(&["delete", "pod/sealane-recover"]).await?;
    kubectl(&["delete", "pvc", "state-sealane-federation-0", "state-sealane-federation-2"]).await?;
    kubectl(&["scale", "statefulset/sealane-federation", "--replicas=3"]).await.map(drop)
}

/// Waits until the same federation has the expected servers, all ready, and both clusters.
async fn wait_until_recovered(
    environment: &Environment,
    federation: &Value,
    expected: fn(&[u64]) -> bool,
) -> Result<()> {
    until_true("the servers are back", REJOIN_TIMEOUT, async || {
        let status = status(environment).await?;
        let servers = status["servers"].as_array().context("no servers")?;
        let ids: Vec<u64> = servers.iter().filter_map(|server| server["id"].as_u64()).collect();
        ensure!(expected(&ids), "the servers are {ids:?}");
        ensure!(status["status"]["leader"].is_u64(), "{status}");
        Ok(true)
    })
    .await?;
    environment.rolled_out("east", "statefulset/sealane-federation").await?;
    until_true("both clusters are there", REJOIN_TIMEOUT, async || {
        let status = status(environment).await?;
        ensure!(status["status"]["federation"] == *federation, "another federation was founded: {status}");
        let live = json!({"live": 2, "suspect": 0, "withdrawn": 0});
        ensure!(status["status"]["clusters"] == live, "{status}");
        Ok(true)
    })
    .await?;
    tokio::time::sleep(3 * LEASE_TTL).await;
    Ok(())
}

pub(crate) async fn status(environment: &Environment) -> Result<Value> {
    let status = environment.sealane("east", &["status", "--output=json"]).await?;
    serde_json::from_str(&status).context("the status is no JSON")
}
