//! `sealane kubernetes attend`: what runs beside every server, and works while that server leads. It lets clusters join as the
//! [`admissions`] say, and keeps the identity by which backups are made.
//!
//! Law: it asks the federation for nothing that an administrator could not ask for. The server itself speaks with no API server.

mod admissions;
mod backup_identity;

use super::{Member, PodArgs};
use admissions::Admissions;
use anyhow::Result;
use clap::Args;
use kube::Client;
use sealane_client::credentials::{Context as AdminContext, Reach};
use sealane_client::rest::StatusClient;
use sealane_runtime::error_text::causes;
use std::path::PathBuf;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

/// The pause between two looks.
const PAUSE: Duration = Duration::from_secs(10);

/// `sealane kubernetes attend`.
#[derive(Debug, Args)]
pub struct AttendArgs {
    /// Which server this is.
    #[command(flatten)]
    pub at: PodArgs,
    /// The administrator's context that `sealane kubernetes enter` wrote.
    #[arg(long, value_name = "CONTEXT-DIR")]
    pub admin: PathBuf,
    /// The Secret for the identity by which backups are made: it may read what the servers know, and change nothing. The
    /// Secret must exist.
    #[arg(long, value_name = "NAME")]
    pub backup_secret: Option<String>,
}

/// Attends to a server until the pod ends.
///
/// # Errors
/// When the command line does not fit together, or there is no way to the API server.
pub async fn attend(args: AttendArgs) -> Result<()> {
    args.at.check()?;
    let me = args.at.servers[args.at.place()?].clone();
    let client = args.at.client().await?;
    let mut admissions = Admissions::new(client.clone(), &args.at.namespace);
    let mut terminate = signal(SignalKind::terminate())?;
    let mut said = None;
    loop {
        tokio::select! {
            _ = terminate.recv() => return Ok(()),
            () = sleep(PAUSE) => {}
        }
        let Some((context, version)) = leading(&args, &me).await else { continue };
        match look(&args, &client, &mut admissions, (&context, version)).await {
            Ok(()) => said = None,
            Err(error) => {
                let why = causes(error.as_ref());
                if said.as_ref() != Some(&why) {
                    tracing::warn!(
                        error = why,
                        "cannot keep this cluster's objects up to date; trying again"
                    );
                    said = Some(why);
                }
            }
        }
    }
}

/// The administrator's context and the federation's command version, while the server of this pod leads the others. One that does
/// not answer leads nobody.
async fn leading(args: &AttendArgs, me: &Member) -> Option<(AdminContext, u32)> {
    let context = AdminContext::load(&args.admin).ok()?.without_proxy();
    let here = Reach { grpc: me.address.clone(), status: me.status_address.clone() };
    let status = StatusClient::new(context.clone()).at(here).status().await.ok()?;
    (status.freshness.leader == Some(status.server)).then_some((context, status.command_version))
}

async fn look(
    args: &AttendArgs,
    client: &Client,
    admissions: &mut Admissions,
    (context, version): (&AdminContext, u32),
) -> Result<()> {
    if let Some(name) = &args.backup_secret {
        backup_identity::keep(&args.at, client, name).await?;
    }
    admissions.follow(context, version).await
}
