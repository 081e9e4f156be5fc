//! `init`: creates a new federation with this server as its first.
//!
//! `init` creates the storage, not `run`, so that a server that lost its storage never founds a second federation with the
//! same id.

use super::data_dir::{ServerDirectory, ServerIdentity, ensure_empty_dir};
use crate::args::InitArgs;
use crate::identity::pki::ServerPki;
use crate::replication::memory_limit;
use crate::replication::state_machine::FederationMachine;
use crate::replication::writer::command;
use anyhow::{Context, bail};
use sealane_core::command::Action;
use sealane_core::identity::{FederationId, Principal, ServerId};
use sealane_core::reply::Reply;
use sealane_core::state::{CatalogLimits, UserId};
use sealane_federation_consensus::open::{BootstrapMode, ReplicaConfig, open};
use sealane_federation_consensus::replica::Replica;
use sealane_federation_consensus::transport::{RaftTransport, ReplicaLink};
use sealane_proto::peer::v1::RaftMessage;
use sealane_runtime::file::{self, FileAccess};
use sealane_trust::clock;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const FIRST_SERVER_ID: ServerId = ServerId(1);
/// Timeout for the first server to elect itself and commit the three commands that create the federation.
const INIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates a federation with this server as its first member.
///
/// # Errors
/// Fails if a directory is not empty or cannot be written.
pub async fn init(args: InitArgs) -> anyhow::Result<()> {
    args.addresses.check()?;
    ensure_empty_dir(&args.dir, None)?;
    ensure_empty_dir(&args.admin_out, None)?;
    let federation = FederationId(sealane_trust::random()?);
    let pki = ServerPki::create(&args.dir, &args.trust_domain, FIRST_SERVER_ID)?;
    let identity = ServerIdentity {
        federation,
        trust_domain: args.trust_domain,
        server: FIRST_SERVER_ID,
        address: args.addresses.address,
        status_address: args.addresses.status_address,
        peers: BTreeMap::new(),
    };
    let directory = ServerDirectory { path: args.dir, identity };
    let voters = BTreeSet::from([FIRST_SERVER_ID]);
    let replica = open_without_peers(&directory, BootstrapMode::Found { voters }).await?;
    let founded = timeout(INIT_TIMEOUT, commit_founding_commands(&replica, &directory.identity)).await;
    replica.shutdown().await;
    founded.context("the new federation did not write its first command in time: the disk may be slow")??;
    write_context(&args.admin_out, &pki, &directory.identity, 0)?;
    directory.store()?;
    tracing::info!(
        %federation,
        dir = %directory.path.display(),
        admin = %args.admin_out.display(),
        "created a federation: start its server with `run`, and keep pki/root.key safe"
    );
    Ok(())
}

/// Opens the storage without peers.
pub(super) async fn open_without_peers(
    directory: &ServerDirectory,
    bootstrap: BootstrapMode,
) -> anyhow::Result<Replica<FederationMachine>> {
    let me = &directory.identity;
    let config = ReplicaConfig::new(directory.storage(), me.server, me.federation);
    let opened = tokio::task::spawn_blocking(move || {
        open::<FederationMachine>(&config, &bootstrap, |link| Arc::new(NullTransport(link)))
    });
    Ok(opened.await??)
}

async fn commit_founding_commands(
    replica: &Replica<FederationMachine>,
    me: &ServerIdentity,
) -> anyhow::Result<()> {
    let mut status = replica.status();
    status.wait_for(|s| s.is_leader()).await.context("the replica stopped")?;
    let by = || Some(Principal::Server(me.server));
    let (federation, trust_domain) = (me.federation, me.trust_domain.clone());
    let limits = CatalogLimits::default();
    let (address, status_address) = (me.address.clone(), me.status_address.clone());
    for action in [
        Action::Found { federation, trust_domain, limits },
        Action::PutServer { id: me.server, address, status_address },
        Action::PutCapacity { id: me.server, bytes: memory_limit::state_capacity() },
    ] {
        match replica.propose(command(clock::now(), by(), action)?).await?.1 {
            Reply::Done => {}
            other => bail!("unexpected reply to the first command: {other:?}"),
        }
    }
    Ok(())
}

#[derive(Serialize)]
struct ContextFile {
    federation: String,
    trust_domain: String,
    servers: Vec<ServerAddresses>,
}

#[derive(Serialize)]
struct ServerAddresses {
    grpc: String,
    status: String,
}

/// Writes the first administrator's context, with a certificate of this generation.
pub(super) fn write_context(
    out: &Path,
    pki: &ServerPki,
    me: &ServerIdentity,
    generation: u32,
) -> anyhow::Result<()> {
    pki.write_admin(out, &UserId::first_admin().name, generation)?;
    let context = ContextFile {
        federation: me.federation.to_string(),
        trust_domain: me.trust_domain.to_string(),
        servers: vec![ServerAddresses { grpc: me.address.clone(), status: me.status_address.clone() }],
    };
    Ok(file::write(&out.join("context.json"), &serde_json::to_vec_pretty(&context)?, FileAccess::Public)?)
}

/// A raft transport that delivers nothing, for a replica that is opened only to write its storage.
struct NullTransport(ReplicaLink);

impl RaftTransport for NullTransport {
    fn send(&self, to: ServerId, _: RaftMessage) {
        self.0.unreachable(to);
    }

    fn send_snapshot(&self, to: ServerId, _: RaftMessage, _: File) {
        self.0.snapshot_sent(to, false);
    }
}
