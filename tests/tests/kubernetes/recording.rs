//! Background watches that record every change to the objects that agents write into a cluster.

use crate::history::{KINDS, WatchChange};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::clusters::Environment;
use serde_json::Value;
use std::process::Stdio;
use tempfile::NamedTempFile;
use tokio::process::{Child, Command};

/// The watch duration in seconds, longer than any test.
const WATCH_TIMEOUT_SECONDS: u32 = 3600;

/// Records a cluster's changes from the moment of its creation.
pub(crate) struct ChangeRecorder {
    cluster: String,
    watches: Vec<(Child, NamedTempFile)>,
}

impl ChangeRecorder {
    /// Starts recording.
    pub(crate) async fn begin(environment: &Environment, cluster: &str) -> Result<Self> {
        let mut watches = Vec::new();
        for kind in KINDS {
            let list = environment.kubectl(cluster, &["get", "--raw", &format!("/{kind}")]).await?;
            let list: Value = serde_json::from_str(&list)?;
            let version = list["metadata"]["resourceVersion"].as_str().context("a list has a version")?;
            let watch =
                format!("/{kind}?watch=1&resourceVersion={version}&timeoutSeconds={WATCH_TIMEOUT_SECONDS}");
            let file = NamedTempFile::new()?;
            let mut kubectl = Command::from(environment.command("kubectl")?);
            kubectl.args(["--context", cluster, "get", "--raw", &watch]);
            kubectl.stdin(Stdio::null()).stdout(file.reopen()?).kill_on_drop(true);
            watches.push((kubectl.spawn().context("can not watch")?, file));
        }
        Ok(ChangeRecorder { cluster: cluster.to_owned(), watches })
    }

    /// Waits until a matching change is recorded.
    pub(crate) async fn wait_for_change(
        &mut self,
        what: &str,
        predicate: impl Fn(&WatchChange) -> bool,
    ) -> Result<()> {
        let what = format!("{} shows {what}", self.cluster);
        until_true(&what, WAIT_TIMEOUT, async || Ok(self.changes()?.iter().any(&predicate))).await.map(drop)
    }

    /// The changes recorded so far.
    pub(crate) fn changes(&mut self) -> Result<Vec<WatchChange>> {
        let mut changes = Vec::new();
        for (kubectl, file) in &mut self.watches {
            let ended = kubectl.try_wait()?;
            ensure!(ended.is_none(), "a watch of {} ended: {ended:?}", self.cluster);
            let text = std::fs::read_to_string(file.path())?;
            // Drop the last line of the watch output if it is not complete yet.
            let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
            for line in whole.lines() {
                changes.push(WatchChange::read(line)?);
            }
        }
        Ok(changes)
    }
}
