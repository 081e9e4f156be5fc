//! A cluster's history: every change that etcd still holds, and every request in the API server's audit log.

use anyhow::{Context, Result};
use sealane_tests::control_plane::{ControlPlane, Shape, UncachedApiServer};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// The API paths of the kinds that the agent writes into namespaces.
pub(crate) const KINDS: [&str; 3] = [
    "apis/multicluster.x-k8s.io/v1beta1/namespaces/shop/serviceimports",
    "api/v1/namespaces/shop/services",
    "apis/discovery.k8s.io/v1/namespaces/shop/endpointslices",
];

/// The cluster's current resource version.
pub(crate) async fn resource_version(plane: &ControlPlane) -> Result<String> {
    let list: Value =
        serde_json::from_str(&plane.kubectl(&["get", "--raw", &format!("/{}", KINDS[1])]).await?)?;
    Ok(list["metadata"]["resourceVersion"].as_str().context("a list has a version")?.to_owned())
}

/// One watch event for an object.
#[derive(Debug, Clone)]
pub(crate) struct WatchChange {
    /// The event type: `ADDED`, `MODIFIED` or `DELETED`.
    pub(crate) kind: String,
    pub(crate) object: Value,
}

impl WatchChange {
    /// Parses one JSON line of a Kubernetes watch response.
    pub(crate) fn read(line: &str) -> Result<Self> {
        let event: Value = serde_json::from_str(line)?;
        let kind = event["type"].as_str().context("an event has a type")?.to_owned();
        anyhow::ensure!(kind != "ERROR", "the history does not reach back: {line}");
        Ok(WatchChange { kind, object: event["object"].clone() })
    }

    /// Whether the change deletes an object or all endpoints of a slice.
    pub(crate) fn is_removal(&self) -> bool {
        let endpoints = self.object.get("endpoints");
        let emptied = endpoints.is_some_and(|e| e.as_array().is_none_or(Vec::is_empty));
        self.kind == "DELETED" || (self.kind == "MODIFIED" && emptied)
    }
}

/// Every change to the agent's objects since a resource version, even across API server restarts.
pub(crate) async fn changes(archive: &UncachedApiServer<'_>, since: &str) -> Result<Vec<WatchChange>> {
    // A Kubernetes watch does not signal that it has replayed all past events, so keep it open long enough for a busy
    // machine.
    let watches = KINDS.map(async |kind| {
        let watch = format!("/{kind}?watch=1&resourceVersion={since}&timeoutSeconds=6");
        archive.kubectl(&["get", "--raw", &watch]).await
    });
    let outputs = futures::future::try_join_all(watches).await?;
    outputs.iter().flat_map(|lines| lines.lines()).map(WatchChange::read).collect()
}

/// The audit log of an API server.
pub(crate) struct AuditLog {
    log: PathBuf,
    policy: PathBuf,
}

impl AuditLog {
    /// An audit log in a directory, which records every request without its body.
    pub(crate) fn new(directory: &Path) -> Result<Self> {
        let policy = directory.join("audit-policy.json");
        let rules = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"],
            "rules": [{"level": "Metadata"}]});
        std::fs::write(&policy, rules.to_string())?;
        Ok(AuditLog { log: directory.join("audit.log"), policy })
    }

    /// Configures an API server to write this audit log.
    pub(crate) fn enable_on(&self, shape: Shape) -> Shape {
        shape
            .with(&format!("--audit-policy-file={}", self.policy.display()))
            .with(&format!("--audit-log-path={}", self.log.display()))
    }

    /// A user's requests in the audit log, in order.
    pub(crate) fn of(&self, user: &str) -> Result<Vec<Value>> {
        let text = std::fs::read_to_string(&self.log).with_context(|| self.log.display().to_string())?;
        // Drop the audit log's last line if it is not complete yet.
        let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
        let events = whole.lines().map(serde_json::from_str::<Value>);
        let events = events.filter(|e| e.as_ref().map_or(true, |e| e["user"]["username"] == user));
        Ok(events.collect::<Result<_, _>>()?)
    }
}
