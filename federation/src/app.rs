//! The server's subcommands and startup wiring.

mod data_dir;
mod init;
mod join;
mod listeners;
mod membership;
mod metrics_listener;
mod recover;
mod restore;
mod serve;
mod startup;

pub use data_dir::{ServerDirectory, ServerIdentity};
pub use init::init;
pub use join::join;
pub use listeners::ServerListeners;
pub use recover::recover;
pub use restore::restore;
pub use serve::{RunningServer, ServerSettings, start, start_with};

use crate::args::{Args, RunArgs, ServerSubcommand};
use anyhow::Context;
use sealane_federation_consensus::{NodeConfig, WalConfig};
use sealane_runtime::acceptor;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

/// Runs the server subcommand that `args` selects.
///
/// # Errors
/// Fails with a message for the operator.
pub async fn run(args: Args) -> anyhow::Result<()> {
    args.log.start();
    args.post_quantum.install();
    // Each agent needs a descriptor, and a container's soft limit may be 1,024.
    if let Err(error) = sealane_runtime::process::raise_descriptor_limit() {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
    match args.command {
        ServerSubcommand::Init(args) => init(args).await,
        ServerSubcommand::Join(args) => join(args).await,
        ServerSubcommand::Run(args) => serve_until_signal(*args).await,
        ServerSubcommand::Recover(args) => recover(args).await,
    }
}

async fn serve_until_signal(args: RunArgs) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let directory = ServerDirectory::load(&args.dir)?;
    let listeners = listen(&args, &directory).await?;
    let defaults = NodeConfig::default();
    let tail_entries = defaults.tail_entries.min(args.snapshot_entries / 2);
    let node = NodeConfig { snapshot_entries: args.snapshot_entries, tail_entries, ..defaults };
    let wal = WalConfig { segment_bytes: args.segment_bytes, ..WalConfig::default() };
    let (certificate_ttl, renew_admin, web) = (args.certificate_ttl, args.renew_admin, args.web.config()?);
    let settings =
        ServerSettings { node, wal, certificate_ttl, renew_admin, web, bundles: args.bundles.config() };
    let mut running = start_with(directory, listeners, settings).await?;
    tracing::info!(
        address = %running.address,
        status = %running.status_address,
        metrics = %running.metrics_address,
        web = running.web_address.map(tracing::field::display),
        "ready"
    );
    let ended = tokio::select! {
        _ = terminate.recv() => None,
        _ = interrupt.recv() => None,
        reason = running.stopped() => Some(reason),
    };
    running.stop().await;
    match ended {
        None => Ok(()),
        Some(reason) => anyhow::bail!(reason),
    }
}

/// Resolves a name and binds the first address that is local and free.
async fn bind_hostname(name: &str) -> std::io::Result<TcpListener> {
    let mut refused = std::io::Error::other("DNS has no address for this name");
    for address in sealane_runtime::dns::resolve_authority(name).await? {
        match acceptor::bind(address) {
            Ok(listener) => return Ok(listener),
            Err(error) => refused = error,
        }
    }
    Err(refused)
}

async fn listen(args: &RunArgs, directory: &ServerDirectory) -> anyhow::Result<ServerListeners> {
    let me = &directory.identity;
    let bind = async |flag, given: Option<std::net::SocketAddr>, advertised: &str| match given {
        Some(address) => {
            acceptor::bind(address).with_context(|| format!("{flag}: cannot listen on {address}"))
        }
        None => bind_hostname(advertised).await.with_context(|| {
            format!(
                "cannot listen on {advertised}, this server's advertised address (to listen on another \
                 address, use {flag})"
            )
        }),
    };
    Ok(ServerListeners {
        grpc: bind("--listen", args.listen, &me.address).await?,
        status: bind("--status-listen", args.status_listen, &me.status_address).await?,
        metrics: bind("--metrics-listen", Some(args.metrics_listen), "").await?,
    })
}

#[cfg(test)]
mod tests;
