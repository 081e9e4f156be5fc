//! `sealane kubernetes attend`: the controller that runs next to every server, and is active while that server is the
//! leader. It reconciles Admission objects (permissions for clusters to join), and renews the client certificate for
//! backups.
//!
//! Invariant: the controller needs no more than a federation administrator's permissions. The federation server itself never
//! talks to a Kubernetes API server.

mod admissions;
mod backup_identity;

pub(crate) use admissions::admission_error;

use super::{ServerPod, ServerPodArgs};
use admissions::AdmissionReconciler;
use anyhow::Result;
use clap::Args;
use kube::Client;
use sealane_client::credentials::{Context as AdminContext, ServerAddress};
use sealane_client::rest::StatusClient;
use sealane_runtime::error_text::error_chain;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

/// The interval between reconciliations.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(10);

/// Arguments of `sealane kubernetes attend`.
#[derive(Debug, Args)]
pub struct AttendArgs {
    /// This pod's server.
    #[command(flatten)]
    pub at: ServerPodArgs,
    /// The administrator's context that `sealane kubernetes enter` wrote.
    #[arg(long, value_name = "CONTEXT-DIR")]
    pub admin: PathBuf,
    /// The Secret for the read-only identity that makes backups. The Secret must exist.
    #[arg(long, value_name = "NAME")]
    pub backup_secret: Option<String>,
}

/// Runs the controller until the pod ends.
///
/// # Errors
/// Fails if the flags are inconsistent, or no API server client can be created.
pub async fn attend(args: AttendArgs) -> Result<()> {
    args.at.check()?;
    let me = args.at.servers[args.at.ordinal()?].clone();
    let client = args.at.client().await?;
    let mut admissions = AdmissionReconciler::new(client.clone(), &args.at.namespace);
    let mut terminate = signal(SignalKind::terminate())?;
    let mut last_error = None;
    loop {
        tokio::select! {
            _ = terminate.recv() => return Ok(()),
            () = sleep(RECONCILE_INTERVAL) => {}
        }
        let Some((context, version)) = context_if_leader(&args.admin, &me).await else { continue };
        match reconcile(&args, &client, &mut admissions, (&context, version)).await {
            Ok(()) => last_error = None,
            Err(error) => {
                let why = error_chain(error.as_ref());
                if last_error.as_ref() != Some(&why) {
                    tracing::warn!(error = why, "cannot reconcile this cluster's objects; retrying");
                    last_error = Some(why);
                }
            }
        }
    }
}

/// The administrator's context and the active raft command format version, if this pod's server is the leader. A server that
/// does not respond counts as not leading.
///
/// The context lists only this pod's server. During a rollout of a new root, another server may sign under other roots than
/// the context has, and the backup identity would be reissued in every round.
async fn context_if_leader(directory: &Path, me: &ServerPod) -> Option<(AdminContext, u32)> {
    let mut context = AdminContext::load(directory).ok()?.without_proxy();
    context.replace_servers(ServerAddress { grpc: me.address.clone(), status: me.status_address.clone() });
    let status = StatusClient::new(context.clone()).status().await.ok()?;
    (status.freshness.leader == Some(status.server)).then_some((context, status.command_version))
}

async fn reconcile(
    args: &AttendArgs,
    client: &Client,
    admissions: &mut AdmissionReconciler,
    (context, version): (&AdminContext, u32),
) -> Result<()> {
    if let Some(name) = &args.backup_secret {
        backup_identity::renew_if_needed(&args.at, client, name, (context, version)).await?;
    }
    admissions.reconcile(context, version).await
}
