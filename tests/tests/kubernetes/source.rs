//! The agent reads its cluster from a real API server. It reports missing permissions and CRDs, and read failures delete
//! nothing.

use crate::agent_fixture::{AgentFixture, endpoints, lease_holder, unavailable};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::control_plane::with_plane;
use serde_json::json;
use std::time::{Duration, Instant};

/// The length of the API server outage: longer than the cluster's lease at the federation servers, and than the agent's
/// leader election lease permits it to write.
const OUTAGE_PERIOD: Duration = Duration::from_secs(15);

/// The agent's RBAC role, without these resources.
fn role(without: &[&str]) -> String {
    let read: Vec<&str> = ["namespaces", "nodes", "services", "pods", "endpointslices", "serviceexports"]
        .into_iter()
        .filter(|r| !without.contains(r))
        .collect();
    let rules = json!([
        {"apiGroups": ["", "discovery.k8s.io", "multicluster.x-k8s.io"], "resources": read,
            "verbs": ["list", "watch"]},
        {"apiGroups": ["", "coordination.k8s.io"], "resources": ["secrets", "leases"],
            "verbs": ["get", "create", "update"]},
    ]);
    json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "agent"},
            "rules": rules},
        {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
            "metadata": {"name": "agent"},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "agent"},
            "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "agent"}]},
    ]})
    .to_string()
}

/// The agent starts with an RBAC role that lacks access to pods, in a cluster without CRDs. It reports both problems, waits,
/// and recovers when they are fixed.
#[test]
fn missing_permissions_and_crds_are_reported_until_fixed() {
    with_plane("missing_permissions_and_crds_are_reported_until_fixed", async |lab| {
        let mut east = AgentFixture::new(lab).await?;
        east.plane.apply(&role(&["pods"])).await?;
        let kubeconfig = east.plane.kubeconfig_of("agent", "")?;
        east.start("a", Some(&kubeconfig))?;
        let named = "pods: this agent may not list pods (its role needs list and watch)";
        let absent =
            "serviceexports.multicluster.x-k8s.io: the API server serves neither v1beta1 nor v1alpha1";
        let status = east
            .until("both are named", "a", |s| {
                unavailable(s).contains(named) && unavailable(s).contains(absent)
            })
            .await?;
        ensure!(status["source"]["ready"] == json!(false), "{status}");

        east.plane.apply(&role(&[])).await?;
        east.until("pods are read", "a", |s| !unavailable(s).contains("pods")).await?;
        east.install_export_crd(&["v1alpha1"]).await?;
        east.export("v1alpha1").await?;
        let status = east
            .until("the export is read", "a", |s| endpoints(s) == Some(2) && s["source"]["ready"] == true)
            .await?;
        ensure!(status["source"] == json!({"ready": true, "unavailable": null, "problems": []}), "{status}");

        east.slices(&[("cart-3", "10.0.0.3")]).await?;
        east.until("a new slice is read", "a", |s| endpoints(s) == Some(3)).await?;
        east.plane.kubectl(&["delete", "--namespace=shop", "endpointslice/cart-3"]).await?;
        east.until("a deleted one is gone", "a", |s| endpoints(s) == Some(2)).await?;
        Ok(())
    });
}

/// The API server is killed and restarted: nothing is deleted and the session continues. Then it restarts while the agent is
/// frozen and objects change, so no watch can resume. The agent detects the changes.
#[test]
fn api_server_outage_deletes_nothing() {
    with_plane("api_server_outage_deletes_nothing", async |lab| {
        use rustix::process::Signal;
        let mut east = AgentFixture::with_crds(lab).await?;
        east.export("v1beta1").await?;
        east.started("a").await?;
        let before =
            east.until("the export is known to the store", "a", |s| s["session"]["synced"] == true).await?;
        ensure!(endpoints(&before) == Some(2), "{before}");

        east.plane.kill_server();
        let killed = Instant::now();
        while killed.elapsed() < OUTAGE_PERIOD {
            let status = east.status("a").await?;
            ensure!(endpoints(&status) == Some(2), "{status}");
            ensure!(status["session"]["id"] == before["session"]["id"], "{status}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        east.until("the outage is named", "a", |s| unavailable(s).contains("services: cannot watch")).await?;
        east.plane.restart_server().await?;
        let after = east.until("the outage is over", "a", |s| s["source"]["unavailable"].is_null()).await?;
        ensure!(endpoints(&after) == Some(2), "{after}");
        ensure!(after["session"]["id"] == before["session"]["id"], "{after}");

        east.replica("a")?.signal(Signal::STOP)?;
        east.plane.kubectl(&["delete", "--namespace=shop", "endpointslice/cart-2"]).await?;
        east.slices(&[("cart-3", "10.0.0.3"), ("cart-4", "10.0.0.4")]).await?;
        east.plane.kill_server();
        east.plane.restart_server().await?;
        east.replica("a")?.signal(Signal::CONT)?;
        east.until("what differs is found", "a", |s| endpoints(s) == Some(3)).await?;
        let log = east.replica("a")?.log_text();
        let relisted = log.contains("relisting everything") || log.contains("the watch expired, relisting");
        ensure!(relisted, "the agent did not relist:\n{log}");
        Ok(())
    });
}

/// etcd is restored to an earlier state. The agent forgets later writes without any deletion event. It also sees new writes,
/// although they reuse resource versions that it has already passed.
#[test]
fn agent_relists_after_etcd_restore() {
    with_plane("agent_relists_after_etcd_restore", async |lab| {
        let mut east = AgentFixture::with_crds(lab).await?;
        east.export("v1beta1").await?;
        east.started("a").await?;
        east.started("b").await?;
        for replica in ["a", "b"] {
            east.until("the export is read", replica, |s| endpoints(s) == Some(2)).await?;
        }
        east.plane.back_up().await?;
        for number in 0..50 {
            east.slices(&[("cart-3", &format!("10.0.1.{number}")), ("cart-4", "10.0.0.4")]).await?;
        }
        for replica in ["a", "b"] {
            east.until("new slices are read", replica, |s| endpoints(s) == Some(4)).await?;
        }
        east.plane.restore().await?;
        for replica in ["a", "b"] {
            east.until("what was forgotten is gone", replica, |s| endpoints(s) == Some(2)).await?;
        }
        east.slices(&[("cart-5", "10.0.0.5")]).await?;
        for replica in ["a", "b"] {
            east.until("what came later is seen", replica, |s| endpoints(s) == Some(3)).await?;
        }
        Ok(())
    });
}

/// Two agent replicas share their keys and fail over by leader election. A frozen lease holder is replaced, and notices this
/// when it resumes. A killed holder is succeeded at once by the next process that uses its state directory.
#[test]
fn replicas_share_their_keys_and_one_at_a_time_exports() {
    with_plane("replicas_share_their_keys_and_one_at_a_time_exports", async |lab| {
        use rustix::process::Signal;
        let mut east = AgentFixture::with_crds(lab).await?;
        east.export("v1beta1").await?;
        east.started("a").await?;
        east.until("a leads", "a", |s| s["lease"]["term"] == 0 && s["session"]["synced"] == true).await?;
        until_true("a has recorded the ten optional kinds", WAIT_TIMEOUT, async || {
            Ok(listed_kinds(&east).await? == 10)
        })
        .await?;
        let keys = secrets(&east).await?;
        east.started("b").await?;
        east.until("b follows", "b", |s| held_by(s, "a") && s["session"]["state"] == "never").await?;
        ensure!(keys == secrets(&east).await?, "b wrote over what a keeps");

        east.replica("a")?.signal(Signal::STOP)?;
        east.until("b takes over", "b", |s| s["lease"]["term"] == 1 && s["session"]["synced"] == true)
            .await?;
        east.replica("a")?.signal(Signal::CONT)?;
        let replaced = |s: &serde_json::Value| {
            s["lease"]["term"].is_null() && held_by(s, "b") && s["session"]["state"] == "lost"
        };
        let status = east.until("a finds itself replaced", "a", replaced).await?;
        ensure!(endpoints(&status) == Some(2), "a goes on reading: {status}");

        let b = east.replicas.remove("b").context("b is gone")?;
        b.terminate().await?;
        let holder = lease_holder(&east.plane).await?;
        ensure!(!holder.starts_with("b_"), "{holder} has ended, and did not give the Lease back");
        east.until("a takes what b gave back", "a", |s| s["lease"]["term"] == 2).await?;
        east.until("a exports again", "a", |s| s["session"]["synced"] == true).await?;

        // A replica that cannot know that the holder is dead waits for the Lease to expire. Extend the Lease to an hour, so
        // that only the holder's restarted process can take over.
        east.replicas.remove("a").context("a is gone")?.kill();
        let hour = r#"{"spec": {"leaseDurationSeconds": 3600}}"#;
        let args = ["patch", "lease/sealane-agent", "--namespace=sealane-system", "--type=merge", "--patch"];
        east.plane.kubectl(&[&args[..], &[hour]].concat()).await?;
        east.started("a").await?;
        let term = |s: &serde_json::Value| s["lease"]["term"] == 3 && s["session"]["synced"] == true;
        east.until("the next process of its directory takes over from a", "a", term).await?;
        Ok(())
    });
}

/// The resource versions of the agent's Secrets, which change with every write.
async fn secrets(east: &AgentFixture) -> Result<String> {
    let names = ["secret/sealane-agent-ca", "secret/sealane-agent-identity"];
    let version = "--output=jsonpath={.items[*].metadata.resourceVersion}";
    east.plane.kubectl(&["get", "--namespace=sealane-system", names[0], names[1], version]).await
}

/// The number of kinds that the agents have recorded as listed.
async fn listed_kinds(east: &AgentFixture) -> Result<usize> {
    let entry = r#"--output=go-template={{with index .data "listed-kinds"}}{{base64decode .}}{{end}}"#;
    let args = ["get", "--namespace=sealane-system", "secret/sealane-agent-identity", entry];
    Ok(east.plane.kubectl(&args).await?.lines().count())
}

/// Whether a replica's process holds the Lease, according to another replica's status.
fn held_by(status: &serde_json::Value, replica: &str) -> bool {
    status["lease"]["holder"].as_str().is_some_and(|holder| holder.starts_with(&format!("{replica}_")))
}
