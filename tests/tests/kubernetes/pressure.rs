//! Load tests: an API server that throttles the agent to one concurrent request (one seat of API Priority and Fairness), and
//! a leader election lease holder that is frozen during endpoint churn.

use super::agent_fixture::lease_holder;
use super::history::AuditLog;
use super::member::MemberCluster;
use super::rbac;
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Api;
use kube::api::{Patch, PatchParams};
use rustix::process::Signal;
use sealane_demo::harness::LocalFederation;
use sealane_demo::harness::wait::until_true;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::clusters::export;
use sealane_tests::control_plane::{ControlPlane, Shape, with_plane_alone};
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The number of Services exported at once.
const SERVICES: usize = 40;
/// The maximum number of writes in flight to an API server.
const MAX_CONCURRENT_WRITES: usize = 8;
/// The timeout for all exports to propagate while the API server throttles the agent to one concurrent request.
const THROTTLED_TIMEOUT: Duration = Duration::from_secs(90);
/// The Services that change exactly once during a leader takeover, when a change is easily lost, and their new addresses.
/// They never change again, so no later change can hide a lost one.
const CHANGED_ONCE: [(&str, &str); 2] = [("frozen", "10.2.0.1"), ("replaced", "10.2.0.2")];

/// The API Priority and Fairness objects that limit the agent to one request in flight and two queued.
fn one_seat_flow_control(user: &str) -> Value {
    let flow = "flowcontrol.apiserver.k8s.io";
    let level = json!({"apiVersion": format!("{flow}/v1"), "kind": "PriorityLevelConfiguration",
        "metadata": {"name": "one-seat"},
        "spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": 1, "borrowingLimitPercent": 0,
            "limitResponse": {"type": "Queue",
                "queuing": {"queues": 1, "handSize": 1, "queueLengthLimit": 2}}}}});
    let schema = json!({"apiVersion": format!("{flow}/v1"), "kind": "FlowSchema", "metadata": {"name": "one-seat"},
        "spec": {"matchingPrecedence": 2, "priorityLevelConfiguration": {"name": "one-seat"},
            "rules": [{"subjects": [{"kind": "User", "user": {"name": user}}],
                "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "clusterScope": true,
                    "namespaces": ["*"]}]}]}});
    json!({"apiVersion": "v1", "kind": "List", "items": [level, schema]})
}

async fn rejected_requests(plane: &ControlPlane) -> Result<f64> {
    let metrics = plane.kubectl(&["get", "--raw", "/metrics"]).await?;
    let counts = metrics.lines().filter(|line| {
        line.starts_with("apiserver_flowcontrol_rejected_requests_total") && line.contains(r#""one-seat""#)
    });
    Ok(counts.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
}

#[test]
fn all_exports_propagate_when_api_server_throttles_agent() {
    with_plane_alone("all_exports_propagate_when_api_server_throttles_agent", async |lab| {
        let federation = LocalFederation::of(lab, 1).await?;
        // Limit the API server's total concurrency so that one Priority and Fairness share equals one seat (one request in
        // flight).
        let few = ["--max-requests-inflight=60", "--max-mutating-requests-inflight=40"];
        let shape = few.iter().fold(Shape::new("west", 3), |shape, arg| shape.with(arg));
        let (mut east, mut west) = tokio::try_join!(
            MemberCluster::enrol(&federation, lab, Shape::new("east", 1), 1),
            MemberCluster::enrol(&federation, lab, shape, 3),
        )?;
        west.plane.apply(&one_seat_flow_control(rbac::AGENT).to_string()).await?;
        rbac::grant(&west.plane).await?;
        let kubeconfig = west.plane.kubeconfig_of(rbac::AGENT, "")?;
        east.start("a", None).await?;
        west.start("a", Some(&kubeconfig)).await?;
        let names: Vec<String> = (0..SERVICES).map(|n| format!("web-{n}")).collect();
        for name in &names {
            east.serve(name, 80, "10.1.0.1").await?;
        }
        let exports: Vec<Value> = names.iter().map(|name| export(name)).collect();
        east.plane.apply(&json!({"apiVersion": "v1", "kind": "List", "items": exports}).to_string()).await?;
        until_true("all are imported", THROTTLED_TIMEOUT, async || {
            let ready = r#"--output=jsonpath={.items[*].status.conditions[?(@.type=="Ready")].status}"#;
            let output = west.plane.kubectl(&["get", "serviceimports", "--namespace=shop", ready]).await?;
            let count = output.split_whitespace().filter(|status| *status == "True").count();
            ensure!(count == SERVICES, "{count} are ready");
            Ok(true)
        })
        .await?;
        west.wait_for_status("nothing is refused at the end", "a", |s| s["output"]["error"].is_null())
            .await?;
        let rejected = rejected_requests(&west.plane).await?;
        ensure!(rejected > 0.0, "the API server never refused a request: there was no pressure");
        Ok(())
    });
}

/// Changes the address of `shop/web` in east fifty times a second, until stopped. Returns the last address and the achieved
/// changes per second.
async fn churn(kubeconfig: &Path, mut stop: tokio::sync::oneshot::Receiver<()>) -> Result<(String, f64)> {
    let args = sealane_agent_k8s::Kubernetes {
        kubeconfig: Some(kubeconfig.to_owned()),
        context: None,
        namespace: "sealane-system".parse()?,
        replica: "churn".to_owned(),
    };
    let client = sealane_agent_k8s::client(&args).await?;
    let slices: Api<EndpointSlice> = Api::namespaced(client, "shop");
    let mut pace = tokio::time::interval(Duration::from_millis(20));
    let write = |address: &str| {
        let change = json!({"endpoints": [{"addresses": [address], "conditions": {"ready": true}}]});
        let slices = slices.clone();
        async move { slices.patch("web-1", &PatchParams::default(), &Patch::Merge(&change)).await.map(drop) }
    };
    let (since, mut count, mut writing) = (Instant::now(), 0u32, JoinSet::new());
    while stop.try_recv().is_err() {
        pace.tick().await;
        if writing.len() == MAX_CONCURRENT_WRITES
            && let Some(written) = writing.join_next().await
        {
            written??;
        }
        count += 1;
        writing.spawn(write(&format!("10.1.{}.{}", count / 250, count % 250 + 1)));
    }
    let rate = f64::from(count) / since.elapsed().as_secs_f64();
    while let Some(written) = writing.join_next().await {
        written??;
    }
    // The concurrent writes may have been reordered, so end with a known address.
    let last = "10.3.0.1".to_owned();
    write(&last).await?;
    Ok((last, rate))
}

/// Each cluster has two agent replicas. Both lease holders are frozen while an endpoint changes fifty times a second, and
/// resume after the other replica has taken over. No change is lost, and the replaced holders write nothing more. Two other
/// Services change exactly once: one before the takeover, and one before the previous holder resumes.
#[test]
fn frozen_lease_holders_lose_no_changes_and_stop_writing_after_takeover() {
    let name = "frozen_lease_holders_lose_no_changes_and_stop_writing_after_takeover";
    with_plane_alone(name, async |lab| {
        let audits =
            [AuditLog::new(&lab.directory("east-audit")?)?, AuditLog::new(&lab.directory("west-audit")?)?];
        let federation = LocalFederation::of(lab, 1).await?;
        let (mut east, mut west) = tokio::try_join!(
            MemberCluster::enrol(&federation, lab, audits[0].enable_on(Shape::new("east", 1)), 1),
            MemberCluster::enrol(&federation, lab, audits[1].enable_on(Shape::new("west", 3)), 3),
        )?;
        for replica in ["a", "b"] {
            for member in [&mut east, &mut west] {
                let user = format!("{}-{replica}", member.plane.name());
                let kubeconfig = member.plane.kubeconfig_of(&user, "system:masters")?;
                member.start(replica, Some(&kubeconfig)).await?;
            }
        }
        let [frozen, replaced] = CHANGED_ONCE;
        for name in ["web", frozen.0, replaced.0] {
            east.serve(name, 80, "10.1.0.1").await?;
            east.export(name).await?;
            west.wait_for_import(name, &["10.1.0.1"]).await?;
        }
        ensure!(lease_holder(&west.plane).await?.starts_with("a_"), "the first replica holds the Lease");

        let (stop, stopped) = tokio::sync::oneshot::channel();
        let kubeconfig = east.plane.kubeconfig().to_owned();
        let churning = tokio::spawn(async move { churn(&kubeconfig, stopped).await });
        tokio::time::sleep(Duration::from_secs(2)).await;
        for member in [&east, &west] {
            member.agent("a")?.signal(Signal::STOP)?;
        }
        east.serve(frozen.0, 80, frozen.1).await?;
        for member in [&east, &west] {
            let holder = lease_holder(&member.plane).await?;
            ensure!(holder.starts_with("a_"), "{holder} took over before the change");
        }
        for member in [&east, &west] {
            until_true("the other one holds the Lease", WAIT_TIMEOUT, async || {
                Ok(lease_holder(&member.plane).await?.starts_with("b_"))
            })
            .await?;
        }
        east.serve(replaced.0, 80, replaced.1).await?;
        tokio::time::sleep(Duration::from_secs(2)).await;
        for member in [&east, &west] {
            member.agent("a")?.signal(Signal::CONT)?;
        }
        west.wait_for_status("the former holder finds itself replaced", "a", |s| {
            s["lease"]["term"].is_null()
        })
        .await?;
        tokio::time::sleep(Duration::from_secs(3)).await;
        for (name, address) in CHANGED_ONCE {
            west.wait_for_import(name, &[address]).await?;
            east.wait_for_import(name, &[address]).await?;
        }
        ensure!(!churning.is_finished(), "the changes ended early");
        let _ = stop.send(());
        let (last, rate) = churning.await??;
        println!("{rate:.1} changes/s");
        ensure!(rate > 5.0, "only {rate:.1} changes were made a second: that is no load");
        west.wait_for_import("web", &[&last]).await?;
        east.wait_for_import("web", &[&last]).await?;
        check_no_writes_after_takeover(&audits[0], "east")?;
        check_no_writes_after_takeover(&audits[1], "west")
    });
}

/// Checks that replica `a` wrote nothing once `b` held the Lease.
fn check_no_writes_after_takeover(audit: &AuditLog, cluster: &str) -> Result<()> {
    let writes = |user: &str| -> Result<Vec<Value>> {
        let mut events = audit.of(user)?;
        let writing = ["create", "update", "patch", "delete"];
        events.retain(|e| writing.iter().any(|verb| e["verb"] == *verb));
        Ok(events)
    };
    let (old, new) = (writes(&format!("{cluster}-a"))?, writes(&format!("{cluster}-b"))?);
    let took = new.iter().find(|e| {
        e["objectRef"]["resource"] == "leases" && e["verb"] == "update" && e["responseStatus"]["code"] == 200
    });
    let acquired_at = took.context("a write that took the Lease")?["stageTimestamp"].as_str();
    ensure!(!old.is_empty(), "the audit log knows the former holder");
    // Count only successful writes: the API server rejects an attempt with a stale resource version.
    let late = |e: &&Value| e["requestReceivedTimestamp"].as_str() > acquired_at;
    let wrote = |e: &&Value| e["responseStatus"]["code"].as_u64().is_some_and(|code| code < 300);
    let after: Vec<&Value> = old.iter().filter(late).filter(wrote).collect();
    ensure!(after.is_empty(), "written in {cluster} after {acquired_at:?}: {after:#?}");
    let beside_the_lease = new.iter().any(|e| e["objectRef"]["resource"] != "leases");
    ensure!(beside_the_lease, "the new holder wrote nothing in {cluster}");
    Ok(())
}
