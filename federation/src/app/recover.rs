//! `recover`: builds a single-server federation from the last surviving disk.

use super::data_dir::ServerDirectory;
use crate::args::RecoverArgs;
use crate::replication::state_machine::FederationMachine;
use anyhow::bail;
use sealane_federation_consensus::open::ReplicaConfig;
use sealane_federation_consensus::recover::{SkippedCommand, force_new_cluster};

/// Recovers the federation from one server's directory.
///
/// # Errors
/// Fails if no usable data is left, or the server is still running.
pub async fn recover(args: RecoverArgs) -> anyhow::Result<()> {
    if !args.force_new_cluster {
        bail!("pass --force-new-cluster to confirm that all other servers are removed from this federation");
    }
    let directory = ServerDirectory::load(&args.dir)?;
    let me = &directory.identity;
    let config = ReplicaConfig::new(directory.storage(), me.server, me.federation);
    let report =
        tokio::task::spawn_blocking(move || force_new_cluster::<FederationMachine>(&config)).await??;
    for damage in &report.damage {
        tracing::warn!(damage, "skipped damaged data");
    }
    for SkippedCommand { index, what, why } in &report.skipped {
        tracing::warn!(
            entry = index,
            lost = what,
            why,
            "skipped a change that no server can apply: repeat it"
        );
    }
    tracing::info!(
        base = report.base_index,
        last = report.last,
        kept_in = %report.kept_in.display(),
        "recovered the federation: start this server with `run`, and never again start another server of the old \
         federation"
    );
    Ok(())
}
