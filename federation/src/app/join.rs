//! `join`: adds this server to an existing federation.
//!
//! The server's private key is saved before the join token is consumed. A join that lost its reply or was interrupted can
//! then be retried, because the federation knows which key consumed the token.

use super::data_dir::{STORAGE_DIR, ServerDirectory, ServerIdentity, ensure_empty_dir};
use super::init::open_without_peers;
use crate::args::JoinArgs;
use crate::identity::pki::ServerPki;
use crate::identity::root_lineage::RootLineage;
use anyhow::{Context, bail};
use sealane_core::identity::ServerId;
use sealane_federation_consensus::open::BootstrapMode;
use sealane_proto::federation::v1::enroll_client::EnrollClient;
use sealane_proto::federation::v1::{JoinReply, JoinRequest, JoinedServer, join_reply::Joined};
use sealane_runtime::error_text::error_chain;
use sealane_runtime::file::{self, FileAccess};
use sealane_runtime::grpc::{DialOptions, channel};
use sealane_runtime::key_file;
use sealane_trust::CertificateDer;
use sealane_trust::csr::Csr;
use sealane_trust::join_token::{JoinToken, PinnedRoot, TokenKind};
use sealane_trust::key::PrivateKey;
use sealane_trust::tls::{ALPN_H2, client_config};
use std::error::Error as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const MAX_TOKEN_BYTES: u64 = 16 * 1024;
/// A marker file in `pki` that exists while the storage is being created. While it exists, no server has run on that
/// storage.
const JOIN_IN_PROGRESS_MARKER: &str = "joining";
/// Timeout for the join request to one server.
const JOIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Adds this server to an existing federation.
///
/// # Errors
/// Fails if none of the token's servers admits this one.
pub async fn join(args: JoinArgs) -> anyhow::Result<()> {
    let token = read_token(&args.token_file)?;
    if token.kind != TokenKind::Server {
        bail!(
            "this join token is for a cluster: create one for a server with `sealane token create --server`"
        );
    }
    args.addresses.check()?;
    let server = args.dir.join("server.json");
    if server.try_exists().with_context(|| format!("cannot read {}", args.dir.display()))? {
        bail!("{} already contains a server: start it with `run`", args.dir.display());
    }
    let unfinished = args.dir.join("pki").join(JOIN_IN_PROGRESS_MARKER);
    let storage = args.dir.join(STORAGE_DIR);
    if unfinished.exists() && storage.exists() {
        std::fs::remove_dir_all(&storage).with_context(|| format!("cannot remove {}", storage.display()))?;
    }
    ensure_empty_dir(&args.dir, Some(Path::new("pki")))?;
    let key = load_or_create_key(&args.dir)?;
    let csr = Csr::create(&key)?;
    let reply = join_via_each_server(&token, &csr).await?;
    let Some(Joined::Server(joined)) = reply.joined else {
        bail!(
            "the federation did not admit this process as a server: this is a bug in Sealane, please report it"
        );
    };
    let id = ServerId(joined.id);
    let chain: Vec<_> = reply.chain.into_iter().map(CertificateDer::from).collect();
    let lineage = match joined.root_lineage.as_str() {
        // An older server sends no lineage.
        "" => RootLineage::new(chain.iter().skip(1).cloned().collect()),
        text => RootLineage::parse(text.as_bytes()),
    };
    let lineage = lineage.context("the federation sent invalid root certificates")?;
    let pki = ServerPki::join(&args.dir, key, chain, &lineage, id)?;
    if !token.root_hash.is_in(pki.bundle.roots()) {
        bail!(
            "the federation's root certificate does not match the one pinned in the join token: do not use this token"
        );
    }
    let peers = peer_addresses(&joined);
    // A duplicate address is only a warning, because a server that lost its disk rejoins at the same address with a new id.
    if let Some((other, address)) = peers.iter().find(|(_, address)| **address == args.addresses.address) {
        tracing::warn!(
            %address, server = %other,
            "another server of the federation has the same address: if it is still running, give each \
             server its own --address"
        );
    }
    let identity = ServerIdentity {
        federation: token.federation,
        trust_domain: pki.issuer.trust_domain().clone(),
        server: id,
        address: args.addresses.address,
        status_address: args.addresses.status_address,
        peers,
    };
    let directory = ServerDirectory { path: args.dir, identity };
    file::write(&unfinished, b"", FileAccess::Private)?;
    open_without_peers(&directory, BootstrapMode::Join).await?.shutdown().await;
    directory.store()?;
    std::fs::remove_file(&unfinished).with_context(|| format!("cannot remove {}", unfinished.display()))?;
    tracing::info!(server = %id, dir = %directory.path.display(), "joined the federation: start this server with `run`");
    Ok(())
}

fn peer_addresses(joined: &JoinedServer) -> crate::replication::peers::ServerAddressMap {
    joined.peers.iter().map(|p| (ServerId(p.id), p.address.clone())).collect()
}

fn read_token(path: &Path) -> anyhow::Result<JoinToken> {
    let text = match path == Path::new("-") {
        true => file::read_stdin_text(MAX_TOKEN_BYTES)?,
        false => file::read_private_text(path, MAX_TOKEN_BYTES)?,
    };
    Ok(text.parse()?)
}

/// Loads the key of an earlier attempt, or creates and saves one.
fn load_or_create_key(dir: &Path) -> anyhow::Result<PrivateKey> {
    let path = dir.join("pki").join("issuer.key");
    if path.exists() {
        return Ok(key_file::read(&path)?);
    }
    std::fs::create_dir_all(dir.join("pki"))?;
    let key = PrivateKey::generate()?;
    key_file::write(&path, &key)?;
    Ok(key)
}

/// Tries each server in the token. Any server can consume the token, but only one with the root key can admit a server.
async fn join_via_each_server(token: &JoinToken, csr: &Csr) -> anyhow::Result<JoinReply> {
    let mut refusals = Vec::new();
    for endpoint in &token.endpoints {
        let policy = Arc::new(PinnedRoot::new(token.root_hash));
        let tls = client_config(None, policy, &[ALPN_H2]);
        let channel = channel(std::slice::from_ref(endpoint), tls, &DialOptions::default())?;
        let request =
            JoinRequest { secret: token.secret().to_vec(), csr: csr.der().to_vec(), projected: None };
        match timeout(JOIN_REQUEST_TIMEOUT, EnrollClient::new(channel).join(request)).await {
            Ok(Ok(reply)) => return Ok(reply.into_inner()),
            // Do not prefix a transport error with the endpoint, because its text already names the server.
            Ok(Err(status)) if status.source().is_some() => refusals.push(error_chain(&status)),
            Ok(Err(status)) => refusals.push(format!("{endpoint}: {}", error_chain(&status))),
            Err(_) => {
                refusals.push(format!("{endpoint}: no response within {} s", JOIN_REQUEST_TIMEOUT.as_secs()))
            }
        }
    }
    bail!("no server of the federation admitted this one:\n  {}", refusals.join("\n  "))
}
