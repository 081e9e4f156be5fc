//! Background watches that record every change to the objects that agents write into a cluster.

use crate::history::WatchChange;
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use sealane_demo::harness::wait::until_true;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::clusters::{Environment, ObjectKind};
use serde_json::Value;
use std::process::Stdio;
use tempfile::NamedTempFile;
use tokio::process::{Child, Command};

/// The watch duration in seconds, longer than any test.
const WATCH_TIMEOUT_SECONDS: u32 = 3600;

/// Records a cluster's changes from the moment of its creation.
pub(crate) struct ChangeRecorder<'a> {
    environment: &'a Environment,
    cluster: String,
    namespace: &'a str,
    watches: Vec<Watch>,
    /// The changes from watches that have ended.
    earlier: Vec<WatchChange>,
}

/// A `kubectl` process that watches one kind.
struct Watch {
    kind: ObjectKind,
    /// The objects that existed when the watch began.
    listed: Vec<Value>,
    kubectl: Child,
    output: NamedTempFile,
}

impl Watch {
    async fn begin(
        environment: &Environment,
        cluster: &str,
        namespace: &str,
        kind: ObjectKind,
    ) -> Result<Self> {
        let path = kind.path(namespace);
        let list =
            environment.api(cluster)?.request(http::Method::GET, &path, None).await?.context("no list")?;
        let list: Value = serde_json::from_str(&list)?;
        let version = list["metadata"]["resourceVersion"].as_str().context("a list has a version")?;
        let listed = list["items"].as_array().context("a list has items")?.clone();
        let watch =
            format!("{path}?watch=1&resourceVersion={version}&timeoutSeconds={WATCH_TIMEOUT_SECONDS}");
        let output = NamedTempFile::new()?;
        let mut kubectl = Command::from(environment.command("kubectl")?);
        kubectl.args(["--context", cluster, "get", "--raw", &watch]);
        kubectl.stdin(Stdio::null()).stdout(output.reopen()?).kill_on_drop(true);
        Ok(Watch { kind, listed, kubectl: kubectl.spawn().context("can not watch")?, output })
    }

    fn changes(&self) -> Result<Vec<WatchChange>> {
        let text = std::fs::read_to_string(self.output.path())?;
        // Drop the last line of the watch output if it is not complete yet.
        let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
        whole.lines().map(WatchChange::read).collect()
    }

    /// This watch's changes, and a deletion for each object that it knew and that `next` did not list.
    fn changes_until(&self, next: &Watch) -> Result<Vec<WatchChange>> {
        let changes = self.changes()?;
        let uid = |object: &Value| object["metadata"]["uid"].clone();
        let known = self.listed.iter().chain(changes.iter().map(|change| &change.object));
        let deletions: Vec<_> = known
            .filter(|object| !next.listed.iter().any(|listed| uid(listed) == uid(object)))
            .map(|object| WatchChange { kind: "DELETED".to_owned(), object: object.clone() })
            .collect();
        Ok([changes, deletions].concat())
    }
}

impl<'a> ChangeRecorder<'a> {
    /// Starts recording the namespace `shop`.
    pub(crate) async fn begin(environment: &'a Environment, cluster: &str) -> Result<Self> {
        Self::in_namespace(environment, cluster, "shop").await
    }

    pub(crate) async fn in_namespace(
        environment: &'a Environment,
        cluster: &str,
        namespace: &'a str,
    ) -> Result<Self> {
        let kinds = [ObjectKind::ServiceImport, ObjectKind::Service, ObjectKind::EndpointSlice];
        let watches =
            try_join_all(kinds.map(|kind| Watch::begin(environment, cluster, namespace, kind))).await?;
        Ok(ChangeRecorder {
            environment,
            cluster: cluster.to_owned(),
            namespace,
            watches,
            earlier: Vec::new(),
        })
    }

    /// Waits until a matching change is recorded.
    pub(crate) async fn wait_for_change(
        &mut self,
        what: &str,
        predicate: impl Fn(&WatchChange) -> bool,
    ) -> Result<()> {
        let what = format!("{} shows {what}", self.cluster);
        let is_recorded = async || Ok(self.changes().await?.iter().any(&predicate));
        until_true(&what, WAIT_TIMEOUT, is_recorded).await.map(drop)
    }

    /// The changes recorded so far.
    ///
    /// The API server ends the watches of a custom resource when its CRD changes, and cannot replay the time since. A new
    /// watch then begins, and the objects' UIDs show what was deleted in between.
    pub(crate) async fn changes(&mut self) -> Result<Vec<WatchChange>> {
        let mut changes = Vec::new();
        for watch in &mut self.watches {
            if let Some(status) = watch.kubectl.try_wait()? {
                let is_expected = status.success() && watch.kind == ObjectKind::ServiceImport;
                ensure!(is_expected, "the watch of {:?} in {} ended: {status}", watch.kind, self.cluster);
                let next = Watch::begin(self.environment, &self.cluster, self.namespace, watch.kind).await?;
                self.earlier.extend(watch.changes_until(&next)?);
                *watch = next;
            }
            changes.extend(watch.changes()?);
        }
        Ok([self.earlier.clone(), changes].concat())
    }
}
