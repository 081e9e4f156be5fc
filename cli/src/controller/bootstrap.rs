//! `sealane kubernetes enter`: the bootstrap loop of a server's pod.

mod deadline;

use super::bootstrap_plan::{BootstrapAction, BootstrapSource, ServerDiskState, ServerOrdinal, decide};
use super::federation_secret::{FederationRecord, RecordStore, RecordWriteOutcome};
use super::{EnterArgs, ServerPod};
use crate::backup;
use crate::commands::{remove, token};
use anyhow::{Context, Result, ensure};
use deadline::BootstrapDeadline;
use sealane_client::credentials::Context as AdminContext;
use sealane_client::exit::CommandFailure;
use sealane_client::rest::StatusClient;
use sealane_core::identity::FederationId;
use sealane_core::name::ServiceAccount;
use sealane_federation::app::{self, ServerDirectory};
use sealane_federation::args::{AdvertisedAddresses, InitArgs, JoinArgs, RestoreArgs};
use sealane_federation::backup::VerifiedBackup;
use sealane_federation::identity::pki;
use sealane_runtime::error_text::error_chain;
use sealane_runtime::file::{self, FileAccess};
use sealane_trust::clock;
use sealane_trust::issue::Validity;
use sealane_trust::key::PrivateKey;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The delay before a failed step is retried.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The lifetime of the token with which this server joins.
const JOIN_TOKEN_TTL: Duration = Duration::from_secs(300);
/// How long to probe the other servers before restoring a backup. If none responds in this time, all count as lost.
const SURVIVOR_PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// Bootstraps this pod's disk as a server of the federation that the Kubernetes Secret records, and writes an
/// administrator's context.
///
/// # Errors
/// Fails on a timeout, or if the disk belongs to another federation.
pub async fn enter(args: EnterArgs) -> Result<()> {
    let mut deadline = BootstrapDeadline::begin();
    let enter = Bootstrapper::new(args).await?;
    while let Some(record) = deadline.within(enter.run()).await? {
        let restored = match deadline.download(enter.download(&record)).await {
            Ok(backup) => deadline.within(enter.restore(&record, backup)).await,
            Err(error) => Err(error),
        };
        if let Err(error) = restored {
            let federation = record.federation;
            tracing::warn!(%federation, error = error_chain(error.as_ref()), "cannot restore the federation yet");
            sleep(RETRY_DELAY).await;
        }
    }
    Ok(())
}

struct Bootstrapper {
    args: EnterArgs,
    me: ServerPod,
    ordinal: ServerOrdinal,
    records: RecordStore,
}

impl Bootstrapper {
    async fn new(args: EnterArgs) -> Result<Self> {
        args.at.check()?;
        let at = args.at.ordinal()?;
        let me = args.at.servers[at].clone();
        let ordinal = if at == 0 { ServerOrdinal::First } else { ServerOrdinal::Other };
        let records = args.at.records(args.at.client().await?);
        Ok(Bootstrapper { args, me, ordinal, records })
    }

    /// Runs bootstrap actions until the server's disk is ready. Returns the federation's record instead if the federation
    /// must be restored from the backup.
    async fn run(&self) -> Result<Option<FederationRecord>> {
        loop {
            let secret_state = self.records.read().await?;
            let named = || format!("the Secret {}", self.args.at.secret);
            let recorded = secret_state.recorded().with_context(named)?;
            // Restore each backup only once. A server that loses its disk after the restore joins the federation instead of
            // restoring again.
            let requested = self.args.restore.as_ref().map(ToString::to_string);
            let backup = requested.filter(|from| secret_state.restored() != Some(from.as_str()));
            let bootstrap_source =
                if backup.is_some() { BootstrapSource::Backup } else { BootstrapSource::New };
            let decided = decide(disk(&self.args.dir)?, recorded, self.ordinal, bootstrap_source);
            match decided.with_context(named)? {
                BootstrapAction::Create => self.create_federation().await?,
                BootstrapAction::Record => {
                    let record = record_from_disk(&self.args.dir)?;
                    match self.records.write(secret_state, &record).await? {
                        RecordWriteOutcome::Done => {
                            tracing::info!(federation = %record.federation, "recorded the federation in the Secret");
                        }
                        RecordWriteOutcome::Conflict => sleep(RETRY_DELAY).await,
                    }
                }
                BootstrapAction::Wait if backup.is_some() && self.ordinal == ServerOrdinal::First => {
                    tracing::info!(
                        secret = self.args.at.secret,
                        "waiting for you to restore the Secret from your copy: its root key is needed to \
                         restore the backup"
                    );
                    sleep(RETRY_DELAY).await;
                }
                BootstrapAction::Wait => {
                    tracing::info!(
                        secret = self.args.at.secret,
                        "waiting until the first server has recorded the federation in the Secret"
                    );
                    sleep(RETRY_DELAY).await;
                }
                BootstrapAction::Restore(federation) => {
                    let record =
                        secret_state.record.context("the federation record is missing from the Secret")?;
                    match self.is_lost(&record).await {
                        Ok(true) => return Ok(Some(record)),
                        Ok(false) => {}
                        Err(error) => {
                            tracing::warn!(%federation, error = error_chain(error.as_ref()), "cannot restore the federation yet");
                            sleep(RETRY_DELAY).await;
                        }
                    }
                }
                BootstrapAction::Join(federation) => {
                    let record =
                        secret_state.record.context("the federation record is missing from the Secret")?;
                    if let Err(error) = self.join(&record).await {
                        tracing::warn!(%federation, error = error_chain(error.as_ref()), "cannot join the federation yet");
                        sleep(RETRY_DELAY).await;
                    }
                }
                BootstrapAction::Ready if backup.is_some() || !secret_state.is_marked() => {
                    let record = secret_state
                        .record
                        .clone()
                        .context("the federation record is missing from the Secret")?;
                    let secret_state = match &backup {
                        Some(from) => secret_state.with_restored(from),
                        None => secret_state,
                    };
                    if self.records.write(secret_state, &record).await? == RecordWriteOutcome::Conflict {
                        sleep(RETRY_DELAY).await;
                    }
                }
                BootstrapAction::Ready => {
                    let record =
                        secret_state.record.context("the federation record is missing from the Secret")?;
                    self.ready(&record)?;
                    return Ok(None);
                }
            }
        }
    }

    /// Creates a federation on the empty disk. No other server knows of it until it is recorded in the Secret.
    async fn create_federation(&self) -> Result<()> {
        clear(&self.args.dir)?;
        clear(&self.args.admin_out)?;
        let (dir, admin_out) = (self.args.dir.clone(), self.args.admin_out.clone());
        let trust_domain = self.args.trust_domain.clone();
        app::init(InitArgs { dir, addresses: self.addresses(), trust_domain, admin_out }).await
    }

    async fn join(&self, record: &FederationRecord) -> Result<()> {
        self.join_with_context(self.administrator(record)?).await
    }

    /// Joins the federation with a join token that this server creates for itself. Access to the root key implies the right
    /// to admit servers.
    async fn join_with_context(&self, mut context: AdminContext) -> Result<()> {
        let others = self.args.at.servers.iter().filter(|m| m.pod != self.me.pod);
        context.prefer(&others.map(|m| m.address.clone()).collect::<Vec<_>>());
        self.remove_previous_member(&context).await?;
        let token = token::for_server(&context, JOIN_TOKEN_TTL).await?;
        clear(&self.args.dir)?;
        let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
        let token_file = directory.path().join("token");
        file::write(&token_file, token.to_text().as_bytes(), FileAccess::Private)?;
        app::join(JoinArgs { dir: self.args.dir.clone(), token_file, addresses: self.addresses() }).await
    }

    /// Whether no server of the federation is left. If one survives, its state is newer than any backup, so this server
    /// joins it and returns false.
    async fn is_lost(&self, record: &FederationRecord) -> Result<bool> {
        let context = self.administrator(record)?;
        if any_server_responds(&context).await {
            tracing::warn!("joining the federation's remaining servers instead of restoring the backup");
            self.join_with_context(context).await?;
            return Ok(false);
        }
        Ok(true)
    }

    async fn download(&self, record: &FederationRecord) -> Result<VerifiedBackup> {
        let from = self.args.restore.as_ref().context("no backup was given with --restore")?;
        backup::read(from, self.args.credentials, Some(record.federation)).await
    }

    /// Restores the server from the backup.
    async fn restore(&self, record: &FederationRecord, backup: VerifiedBackup) -> Result<()> {
        let from = self.args.restore.as_ref().context("no backup was given with --restore")?;
        if self.records.read().await?.restored() == Some(from.to_string().as_str()) {
            // Skip the restore: during the download, another server started with its disk intact. It marks the backup as
            // restored in the Secret before it serves.
            return Ok(());
        }
        ensure!(
            backup.federation() == record.federation,
            "the backup is of the federation {}, but the Secret {} records the federation {}",
            backup.federation(),
            self.args.at.secret,
            record.federation
        );
        clear(&self.args.dir)?;
        clear(&self.args.admin_out)?;
        let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
        let root_key = directory.path().join("root.key");
        file::write(&root_key, record.root.to_pem().as_bytes(), FileAccess::Private)?;
        let (dir, admin_out) = (self.args.dir.clone(), self.args.admin_out.clone());
        let (addresses, root_key) = (self.addresses(), Some(root_key));
        // The thief of a revoked root could put a forged backup into a folder, so the operator must name such a backup.
        let accept_revoked_root = from.is_one_backup();
        let args =
            RestoreArgs { dir, addresses, root_key, admin_out, new_identity: false, accept_revoked_root };
        app::restore(args, backup).await
    }

    /// Removes the raft member that this server was before it lost its disk. That member would otherwise count as a voter
    /// forever.
    async fn remove_previous_member(&self, context: &AdminContext) -> Result<()> {
        let servers = StatusClient::new(context.clone()).consistent(true).servers().await?.servers;
        let mine = |address: &Option<String>| address.as_ref() == Some(&self.me.address);
        for previous in servers.iter().filter(|s| mine(&s.address)) {
            tracing::warn!(
                server = previous.id,
                "removing the previous server at this address, because its disk was lost"
            );
            remove::remove_member(context, previous.id).await?;
        }
        Ok(())
    }

    /// Finishes the bootstrap, and installs the Secret's root if it has changed. Every server keeps the root key, so that any
    /// of them can admit a server that lost its disk.
    fn ready(&self, record: &FederationRecord) -> Result<()> {
        let dir = &self.args.dir;
        if pki::read_lineage(dir)? != *record.root.lineage() {
            let server = ServerDirectory::load(dir)?.identity.server;
            pki::ServerPki::install_root(dir, &record.root, server).with_context(|| {
                format!(
                    "the Secret {} has another root than this disk: restore its newest copy",
                    self.args.at.secret
                )
            })?;
            tracing::info!("installed the root from the Secret");
        }
        if !dir.join("pki").join("root.key").exists() {
            pki::write_root_key(dir, &record.root)?;
        }
        self.write_admin(record)?;
        tracing::info!(federation = %record.federation, "the disk belongs to a server of the recorded federation");
        Ok(())
    }

    /// Writes and loads a new administrator's context.
    fn administrator(&self, record: &FederationRecord) -> Result<AdminContext> {
        self.write_admin(record)?;
        Ok(AdminContext::load(&self.args.admin_out)?.without_proxy())
    }

    fn write_admin(&self, record: &FederationRecord) -> Result<()> {
        let out = &self.args.admin_out;
        clear(out)?;
        let made = DirBuilder::new().recursive(true).mode(0o700).create(out);
        made.with_context(|| format!("cannot create {}", out.display()))?;
        let validity = Validity::starting(clock::now(), pki::ADMIN_CERT_TTL);
        let root = record.root.authority();
        let issuer = root.intermediate(PrivateKey::generate()?, "Sealane administrators", validity)?;
        pki::write_admin(&issuer, out, &ServiceAccount::parse("kubernetes")?, 0)?;
        let (federation, trust_domain) = (record.federation.to_string(), root.trust_domain());
        AdminContext::write_file(out, &federation, trust_domain, self.args.at.server_addresses())
    }

    fn addresses(&self) -> AdvertisedAddresses {
        AdvertisedAddresses {
            address: self.me.address.clone(),
            status_address: self.me.status_address.clone(),
        }
    }
}

/// Whether any server of the federation responds, even with an error. Retries, since all pods may have just started.
async fn any_server_responds(context: &AdminContext) -> bool {
    let client = StatusClient::new(context.clone());
    let end = Instant::now() + SURVIVOR_PROBE_TIMEOUT;
    loop {
        match client.servers().await {
            Err(error) if matches!(error.downcast_ref(), Some(CommandFailure::Unreachable { .. })) => {}
            _ => return true,
        }
        if Instant::now() >= end {
            return false;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Whether the disk holds a server. An unreadable disk is an error, not an empty one.
fn has_server(dir: &Path) -> Result<bool> {
    dir.join("server.json").try_exists().with_context(|| format!("cannot read {}", dir.display()))
}

fn disk(dir: &Path) -> Result<ServerDiskState> {
    if !has_server(dir)? {
        return Ok(ServerDiskState::NoServer);
    }
    Ok(ServerDiskState::Server(ServerDirectory::load(dir)?.identity.federation))
}

/// Builds the federation record from a server's disk. It needs the root key, which the server that created the federation
/// has.
fn record_from_disk(dir: &Path) -> Result<FederationRecord> {
    let federation: FederationId = ServerDirectory::load(dir)?.identity.federation;
    let root = pki::read_root_key(dir).with_context(|| {
        format!(
            "the Secret has no federation record, and this server of the federation {federation} cannot \
             write one, because its disk lacks the root key: restore the Secret from your copy"
        )
    })?;
    Ok(FederationRecord { federation, root })
}

/// Removes a server directory that holds only leftovers of an interrupted bootstrap. Fails if it holds a server's data.
fn clear(dir: &Path) -> Result<()> {
    ensure!(!has_server(dir)?, "{} already contains a server's data", dir.display());
    match std::fs::remove_dir_all(dir) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot remove {}", dir.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_leftovers_without_a_server_are_cleared() {
        let directory = tempfile::tempdir().unwrap();
        let dir = directory.path().join("server");
        clear(&dir).unwrap();
        std::fs::create_dir_all(dir.join("store")).unwrap();
        assert_eq!(disk(&dir).unwrap(), ServerDiskState::NoServer);
        clear(&dir).unwrap();
        assert!(!dir.exists());
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("server.json"), "{}").unwrap();
        assert!(clear(&dir).is_err() && dir.join("server.json").exists());
    }
}
