//! Snapshots of a whole cluster for before/after comparison: every object of every API resource, and the node's packet
//! filter.
//!
//! Snapshots do not compare the following, because Kubernetes changes them by itself:
//! - Events: the API server deletes them after an hour;
//! - node Leases: a kubelet creates its Lease some time after its node, and again whenever it is missing;
//! - every object's `metadata.resourceVersion`, and the timestamps in `metadata.managedFields`;
//! - heartbeats: `spec.renewTime` of Leases, and `lastHeartbeatTime` of Node conditions;
//! - `status.resources` of Pods, which the kubelet writes some time after the start;
//! - in the packet filter: handles, creation order, counter values, and empty chains. kube-proxy empties a Service's chains
//!   at once, but deletes them only at its next sync.
//!
//! UIDs and creation timestamps are compared, so an object that was deleted and recreated is detected.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until;
use sealane_tests::clusters::Environment;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long Kubernetes may take to settle: garbage collection, volumes, kube-proxy's next sync.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The interval between snapshots. Each one lists every object, which slows the controllers down.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The state of a cluster at one moment.
#[derive(Debug, PartialEq)]
pub(crate) struct ClusterSnapshot(BTreeMap<String, Value>);

impl ClusterSnapshot {
    /// Waits until a cluster is stable: no object is being deleted, and two consecutive snapshots are equal. A transient
    /// state would be useless as a baseline.
    pub(crate) async fn when_stable(environment: &Environment, cluster: &str) -> Result<Self> {
        let mut earlier = Self::capture(environment, cluster).await?;
        let rested = until(&format!("{cluster} is at rest"), SETTLE_TIMEOUT, async || {
            tokio::time::sleep(POLL_INTERVAL).await;
            let now = Self::capture(environment, cluster).await?;
            let unrest = earlier.pending_changes(&now);
            earlier = now;
            ensure!(unrest.is_empty(), "{}", unrest.join("\n"));
            Ok(Some(()))
        })
        .await;
        rested.map(|_| earlier)
    }

    /// Takes a snapshot of a cluster.
    async fn capture(environment: &Environment, cluster: &str) -> Result<Self> {
        let resources =
            environment.kubectl(cluster, &["api-resources", "--verbs=list", "--output=name"]).await?;
        let resources: Vec<&str> = resources.lines().filter(|name| !is_events(name)).collect();
        let all = ["get", &resources.join(","), "--all-namespaces", "--output=json"];
        let list: Value = serde_json::from_str(&environment.kubectl(cluster, &all).await?)?;
        let objects = list["items"].as_array().context("no list of objects")?;
        ensure!(
            objects.len() > 100,
            "only {} objects: a look that sees nothing proves nothing",
            objects.len()
        );
        let objects = objects.iter().filter(|object| !is_heartbeat_of_node(object));
        let mut parts: BTreeMap<String, Value> =
            objects.map(|o| (name(o), without_volatile_fields(o.clone()))).collect();
        let rules = environment.node(cluster, &["nft", "--json", "--stateless", "list", "ruleset"]).await?;
        let rules: Value = serde_json::from_str(&rules).context("the packet filter is no JSON")?;
        let rules = rules["nftables"].as_array().context("no packet filter")?;
        ensure!(rules.len() > 20, "only {} parts of the packet filter", rules.len());
        for rule in rules {
            add_nft_entry(&mut parts, rule);
        }
        Ok(ClusterSnapshot(parts))
    }

    /// Waits until a cluster matches this snapshot again.
    pub(crate) async fn wait_until_restored(&self, environment: &Environment, cluster: &str) -> Result<()> {
        self.wait_until_restored_except(environment, cluster, &[]).await
    }

    /// Like `wait_until_restored`, but ignores objects whose names contain one of `kept`.
    pub(crate) async fn wait_until_restored_except(
        &self,
        environment: &Environment,
        cluster: &str,
        retained: &[&str],
    ) -> Result<()> {
        let what = format!("{cluster} is what it was before");
        until(&what, SETTLE_TIMEOUT, async || {
            let now = Self::capture(environment, cluster).await?;
            let mut difference = self.difference(&now);
            difference.retain(|line| !retained.iter().any(|name| line.contains(name)));
            if !difference.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            ensure!(difference.is_empty(), "{} differences:\n{}", difference.len(), difference.join("\n"));
            Ok(Some(()))
        })
        .await
        .map(drop)
    }

    /// The objects that changed or are being deleted in a later snapshot, one per line.
    fn pending_changes(&self, later: &Self) -> Vec<String> {
        let ending = later.0.iter().filter(|(_, object)| later.is_being_deleted(object));
        let mut lines = self.difference(later);
        lines.extend(ending.map(|(name, _)| format!("{name} is being deleted")));
        lines
    }

    /// A volume whose claim is gone counts too: its provisioner deletes it some seconds later.
    fn is_being_deleted(&self, object: &Value) -> bool {
        let spec = &object["spec"];
        let is_claim = |other: &Value| other["metadata"]["uid"] == spec["claimRef"]["uid"];
        !object["metadata"]["deletionTimestamp"].is_null()
            || spec["persistentVolumeReclaimPolicy"] == "Delete" && !self.0.values().any(is_claim)
    }

    /// The objects that were added, removed or changed in a later snapshot, one per line.
    fn difference(&self, later: &Self) -> Vec<String> {
        let mut lines = Vec::new();
        for (name, before) in &self.0 {
            match later.0.get(name) {
                None => lines.push(format!("- {name}")),
                Some(after) => compare(&mut lines, name, before, after),
            }
        }
        lines.extend(
            later.0.keys().filter(|name| !self.0.contains_key(*name)).map(|name| format!("+ {name}")),
        );
        lines
    }
}

fn is_events(resource: &str) -> bool {
    resource == "events" || resource == "events.events.k8s.io"
}

fn is_heartbeat_of_node(object: &Value) -> bool {
    object["kind"] == "Lease" && object["metadata"]["namespace"] == "kube-node-lease"
}

fn name(object: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let metadata = &object["metadata"];
    [&object["apiVersion"], &object["kind"], &metadata["namespace"], &metadata["name"]].map(text).join(" ")
}

/// Strips from a Kubernetes object the fields that Kubernetes changes by itself, such as the resource version.
fn without_volatile_fields(mut object: Value) -> Value {
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("resourceVersion");
        for entry in metadata.get_mut("managedFields").and_then(Value::as_array_mut).into_iter().flatten() {
            remove(entry, "time");
        }
    }
    if object["kind"] == "Lease" {
        remove(&mut object["spec"], "renewTime");
    }
    if object["kind"] == "Pod" {
        remove(&mut object["status"], "resources");
    }
    if object["kind"] == "Node" {
        for condition in object["status"]["conditions"].as_array_mut().into_iter().flatten() {
            remove(condition, "lastHeartbeatTime");
        }
    }
    object
}

fn remove(value: &mut Value, key: &str) {
    if let Some(object) = value.as_object_mut() {
        object.remove(key);
    }
}

/// Adds an nftables entry to the snapshot. The order of a chain's rules is compared; the order of a set's elements is not.
fn add_nft_entry(parts: &mut BTreeMap<String, Value>, rule: &Value) {
    let Some((kind, body)) = rule.as_object().and_then(|o| o.iter().next()) else { return };
    if kind == "chain" && body["hook"].is_null() {
        return;
    }
    let mut body = body.clone();
    for key in ["handle", "index", "packets", "bytes"] {
        remove(&mut body, key);
    }
    if let Some(elements) = body["elem"].as_array_mut() {
        elements.sort_by_key(ToString::to_string);
    }
    let location =
        ["family", "table", "chain", "name"].map(|key| body[key].as_str().unwrap_or_default().to_owned());
    let name = format!("nftables {kind} {}", location.join(" "));
    match parts.entry(name).or_insert_with(|| Value::Array(Vec::new())) {
        Value::Array(rules) => rules.push(body),
        _ => unreachable!("parts of the packet filter are lists"),
    }
}

/// Appends a line for each difference between two values at `path`.
fn compare(lines: &mut Vec<String>, path: &str, before: &Value, after: &Value) {
    match (before, after) {
        (Value::Object(before), Value::Object(after)) => {
            let keys: std::collections::BTreeSet<&String> = before.keys().chain(after.keys()).collect();
            for key in keys {
                let of =
                    |object: &serde_json::Map<String, Value>| object.get(key).cloned().unwrap_or(Value::Null);
                compare(lines, &format!("{path} .{key}"), &of(before), &of(after));
            }
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            for (index, (before, after)) in a.iter().zip(b).enumerate() {
                compare(lines, &format!("{path} [{index}]"), before, after);
            }
        }
        _ if before == after => {}
        _ => lines.push(format!("~ {path}: {} -> {}", brief(before), brief(after))),
    }
}

fn brief(value: &Value) -> String {
    value.to_string().chars().take(300).collect()
}

#[test]
fn cluster_with_terminating_pod_is_not_stable() {
    let with = |metadata: Value| {
        let pod = serde_json::json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata});
        ClusterSnapshot([(name(&pod), pod)].into())
    };
    let running = with(serde_json::json!({"namespace": "kube-system", "name": "coredns"}));
    let ending = with(serde_json::json!({
        "namespace": "kube-system", "name": "coredns", "deletionTimestamp": "2026-12-26T13:34:51Z",
    }));
    assert_eq!(running.pending_changes(&running), [""; 0]);
    assert_eq!(ending.pending_changes(&ending), ["v1 Pod kube-system coredns is being deleted"]);
    assert_eq!(running.pending_changes(&ClusterSnapshot(BTreeMap::new())), ["- v1 Pod kube-system coredns"]);
}
