//! Checks the disk of the state directory for `sealane status`, and keeps `serving.json` up to date.
//!
//! Only the commands `workload-token` and `rotate-root` need that file, so the agent serves its proxies while it cannot be written.

use super::agent::Agent;
use super::handles::Handles;
use super::platform::AgentPlatform;
use crate::connection_stats::ProxyStatsCollector;
use sealane_agent_identity::ca::ClusterCa;
use sealane_agent_identity::state_dir::{ApiServerAccess, ServingInfo, StateDir, StateError};
use sealane_core::diagnostics::summary::{AgentDisk, truncate_text};
use sealane_runtime::disk::{self, DiskSpace};
use sealane_runtime::error_text::describe_io_error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// As often as a summary is sent.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often the disk is checked while it accepts no writes.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Why the agent cannot write to its state directory.
#[derive(Debug, thiserror::Error)]
enum StateWriteError {
    #[error("{}", describe_io_error(.0))]
    Probe(#[from] std::io::Error),
    #[error(transparent)]
    ServingInfo(#[from] StateError),
}

struct StateDiskMonitor {
    directory: PathBuf,
    /// The replica's name; empty outside Kubernetes.
    replica: String,
    /// Where proxies dial the agent, as HOST:PORT.
    advertised: String,
    trust_domain: String,
    api_server: Option<ApiServerAccess>,
    ca: Arc<ClusterCa>,
    summaries: ProxyStatsCollector,
}

/// Makes the first check before it returns, so that a ready agent has written `serving.json` if it can.
pub(super) fn start(
    agent: &Agent,
    handles: &Handles,
    platform: &AgentPlatform,
    advertised: String,
) -> anyhow::Result<()> {
    let monitor = Arc::new(StateDiskMonitor {
        directory: agent.args.dir.clone(),
        replica: platform.pod().map(|pod| truncate_text(&pod.name)).unwrap_or_default(),
        advertised,
        trust_domain: agent.own.trust_domain.to_string(),
        api_server: platform.api_server()?,
        ca: agent.ca.clone(),
        summaries: handles.proxies.connection_stats.clone(),
    });
    let mut is_writable = monitor.check(true);
    agent.tasks.spawn(agent.stop.clone().run_until_cancelled_owned(async move {
        loop {
            tokio::time::sleep(if is_writable { CHECK_INTERVAL } else { RETRY_INTERVAL }).await;
            let monitor = monitor.clone();
            match tokio::task::spawn_blocking(move || monitor.check(is_writable)).await {
                Ok(result) => is_writable = result,
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Err(_) => return,
            }
        }
    }));
    Ok(())
}

impl StateDiskMonitor {
    /// Reports the state of the disk, and logs a change. Returns whether it accepts writes.
    fn check(&self, was_writable: bool) -> bool {
        let (written, dir) = (self.write(), self.directory.display());
        match (&written, was_writable) {
            (Err(error), true) => tracing::error!(
                %dir, %error,
                "cannot write to the state directory: the agent goes on, but saves no changes"
            ),
            (Ok(()), false) => tracing::info!(%dir, "the state directory accepts writes again"),
            _ => {}
        }
        // The size 0 means unknown. If the directory is gone, the write has failed too.
        let space = DiskSpace::of(&self.directory).unwrap_or_default();
        self.summaries.set_agent_disk(AgentDisk {
            replica: self.replica.clone(),
            free_bytes: space.free,
            size_bytes: space.size,
            write_error: written.as_ref().err().map(|error| truncate_text(&error.to_string())),
        });
        written.is_ok()
    }

    fn write(&self) -> Result<(), StateWriteError> {
        disk::probe_write(&self.directory)?;
        let state = StateDir::at(&self.directory);
        // Read the file before the root, so that a concurrent rotation is not undone. A damaged file is replaced.
        let saved = state.serving().ok().flatten();
        let current = ServingInfo {
            agent: vec![self.advertised.clone()],
            trust_domain: self.trust_domain.clone(),
            root: self.ca.root_pem(),
            api_server: self.api_server.clone(),
        };
        if saved.as_ref() != Some(&current) {
            state.set_serving(&current)?;
        }
        Ok(())
    }
}
