//! The client certificate for making backups, stored in its own Secret. It is a read-only identity, so it can change
//! nothing. If an administrator revokes it, it is replaced.

use crate::commands::users::create::{self, UserIdentityArgs};
use crate::commands::users::list;
use crate::controller::ServerPodArgs;
use crate::controller::federation_secret::FederationRecord;
use crate::k8s::with_api_timeout;
use anyhow::{Context, Result};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::PostParams;
use kube::{Api, Client};
use sealane_client::credentials::{Context as AdminContext, ServerAddress};
use sealane_core::command::USERS_VERSION;
use sealane_core::state::{UserRecord, UserRole};
use sealane_core::time::Millis;
use sealane_federation::identity::pki;
use sealane_trust::csr::Csr;
use sealane_trust::key::PrivateKey;
use sealane_trust::svid::Svid;
use sealane_trust::{CertificateDer, clock, pem};
use std::collections::BTreeMap;

/// The name of the reader that makes backups.
const BACKUP_READER: &str = "backup";

/// The file names of a context, which are also the Secret's data keys.
const CONTEXT_FILE: &str = "context.json";
const IDENTITY_FILE: &str = "identity.pem";
const KEY_FILE: &str = "identity.key";
const ROOTS_FILE: &str = "roots.pem";

type SecretData = BTreeMap<String, ByteString>;

/// Writes a new identity if the current one is missing, past half-life, revoked, or from another federation. `admin`
/// must list only this pod's server, which is the leader.
pub(super) async fn renew_if_needed(
    at: &ServerPodArgs,
    client: &Client,
    name: &str,
    (admin, version): (&AdminContext, u32),
) -> Result<()> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), at.namespace.as_str());
    let found = with_api_timeout(secrets.get_opt(name)).await?;
    let found = found.with_context(|| format!("cannot read the Secret {name}"))?;
    let mut secret =
        found.with_context(|| format!("the Secret {name} does not exist: reinstall the chart"))?;
    let record = at.records(client.clone()).read().await?.record;
    let record = record.context("the federation's Secret has no federation record")?;
    let context = context_json(&record, at.server_addresses())?;
    // Compare with the roots that this pod has installed: the Secret's may be newer than those of the signing server.
    let roots = admin.roots();
    let user = if version >= USERS_VERSION { fetch_record(admin).await? } else { None };
    if secret.data.as_ref().is_some_and(|data| is_current(data, &context, roots, user.as_ref(), clock::now()))
    {
        return Ok(());
    }
    secret.data = Some(issue_identity(admin, context).await?);
    let written = with_api_timeout(secrets.replace(name, &PostParams::default(), &secret)).await?;
    written.with_context(|| format!("cannot write the Secret {name}"))?;
    tracing::info!(secret = name, "renewed the identity for backups");
    Ok(())
}

/// The leader's record of the reader that makes backups. It needs no read index: a stale record delays the renewal by one
/// round, or causes one extra renewal.
async fn fetch_record(admin: &AdminContext) -> Result<Option<UserRecord>> {
    let users = list::fetch(admin, false).await.context("cannot list the readers")?.records;
    Ok(users
        .into_iter()
        .find(|user| user.id.role == UserRole::Reader && user.id.name.as_str() == BACKUP_READER))
}

fn context_json(record: &FederationRecord, servers: Vec<ServerAddress>) -> Result<Vec<u8>> {
    AdminContext::file_text(&record.federation.to_string(), record.root.authority().trust_domain(), servers)
}

/// Whether the stored backup identity needs no renewal: its context and root certificates match, and its certificate is
/// neither revoked nor past half of its lifetime.
fn is_current(
    data: &SecretData,
    context: &[u8],
    roots: &[CertificateDer<'static>],
    user: Option<&UserRecord>,
    now: Millis,
) -> bool {
    let get = |key: &str| data.get(key).map(|value| value.0.as_slice());
    let certificates = |key: &str| get(key).and_then(|text| pem::certificates(text).ok()).unwrap_or_default();
    let svid = certificates(IDENTITY_FILE).first().and_then(|leaf| Svid::parse(leaf).ok());
    get(CONTEXT_FILE) == Some(context)
        && certificates(ROOTS_FILE) == roots
        && svid.is_some_and(|svid| {
            now < svid.half_life() && !user.is_some_and(|user| user.revokes(svid.generation))
        })
}

/// Issues a new identity, with all files of its context.
async fn issue_identity(admin: &AdminContext, context: Vec<u8>) -> Result<SecretData> {
    let key = PrivateKey::generate()?;
    let who = UserIdentityArgs { name: BACKUP_READER.parse()?, ttl: pki::ADMIN_CERT_TTL };
    let csr = Csr::create(&key)?.der().to_vec();
    let signed = create::request_certificate(admin, UserRole::Reader, &who, csr).await;
    let signed = signed.context("cannot get a certificate for backups")?;
    let files = [
        (CONTEXT_FILE, context),
        (IDENTITY_FILE, signed.identity.into_bytes()),
        (KEY_FILE, key.to_pem().as_bytes().to_vec()),
        (ROOTS_FILE, signed.roots.into_bytes()),
    ];
    Ok(files.map(|(name, content)| (name.to_owned(), ByteString(content))).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::users::revoke::{self, RevokeUserArgs};
    use crate::controller::ServerPod;
    use crate::controller::reconciler::context_if_leader;
    use sealane_client::output::OutputFormat;
    use sealane_core::identity::{Principal, ServerId};
    use sealane_federation::app::{self, RunningServer, ServerDirectory, ServerListeners};
    use sealane_federation::args::{AdvertisedAddresses, InitArgs};
    use sealane_federation::identity::root_lineage::RootKey;
    use std::path::Path;
    use std::time::Duration;
    use tokio::net::TcpListener;
    use tokio::time::{sleep, timeout};

    fn generate_root() -> RootKey {
        RootKey::generate(&"sealane.local".parse().unwrap()).unwrap()
    }

    /// Starts a federation of one server under this root, and returns it with its administrator's context.
    async fn start_server(directory: &Path, root: &RootKey) -> (RunningServer, AdminContext) {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listeners = ServerListeners { grpc: bind().await, status: bind().await, metrics: bind().await };
        let [address, status_address] =
            [&listeners.grpc, &listeners.status].map(|l| l.local_addr().unwrap().to_string());
        let (dir, admin_out) = (directory.join("server"), directory.join("admin"));
        let (addresses, trust_domain) =
            (AdvertisedAddresses { address, status_address }, "sealane.local".parse().unwrap());
        app::init(InitArgs { dir: dir.clone(), addresses, trust_domain, admin_out: admin_out.clone() })
            .await
            .unwrap();
        let server_pki = pki::ServerPki::create_under_root(&dir, root, ServerId(1)).unwrap();
        server_pki.write_admin(&admin_out, &"root".parse().unwrap(), 0).unwrap();
        let server = app::start(ServerDirectory::load(&dir).unwrap(), listeners).await.unwrap();
        (server, AdminContext::load(&admin_out).unwrap().without_proxy())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn identity_is_read_only_and_renewed_at_half_life_for_another_federation_or_if_revoked() {
        let directory = tempfile::tempdir().unwrap();
        let (server, admin) = start_server(directory.path(), &generate_root()).await;
        let (context, root, now) = (b"context".to_vec(), admin.roots(), clock::now());
        let data = issue_identity(&admin, context.clone()).await.unwrap();
        let names: Vec<&str> = data.keys().map(String::as_str).collect();
        assert_eq!(names, ["context.json", "identity.key", "identity.pem", "roots.pem"]);
        assert!(is_current(&data, &context, root, None, now));
        assert!(!is_current(&data, b"{}", root, None, now), "the servers moved");
        assert!(
            !is_current(&data, &context, root, None, now.plus(46 * 86_400_000)),
            "half of its life is over"
        );
        let other = generate_root();
        assert!(!is_current(&data, &context, other.lineage().chain(), None, now));
        assert!(!is_current(&SecretData::new(), &context, root, None, now));

        let leaf = pem::certificates(&data[IDENTITY_FILE].0).unwrap().remove(0);
        let principal = Svid::parse(&leaf).unwrap().spiffe_id.principal(admin.trust_domain());
        assert_eq!(principal, Some(Principal::Reader("backup".parse().unwrap())));

        let is_accepted = async |data: &SecretData| {
            let user = fetch_record(&admin).await.unwrap();
            is_current(data, &context, root, user.as_ref(), now)
        };
        assert!(is_accepted(&data).await);
        let args = RevokeUserArgs { name: "backup".parse().unwrap(), unlisted: false };
        revoke::run(&admin, UserRole::Reader, &args, OutputFormat::Json).await.unwrap();
        assert!(!is_accepted(&data).await);
        let replaced = issue_identity(&admin, context.clone()).await.unwrap();
        assert_eq!((is_accepted(&data).await, is_accepted(&replaced).await), (false, true));
        server.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn new_identity_is_current_while_another_server_has_the_previous_root() {
        let [old_dir, new_dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let old_root = generate_root();
        let new_root = old_root.rotate(clock::now()).unwrap();
        // Two federations stand in for two servers of one, because the admin API checks only the certificates.
        let (old_server, old_admin) = start_server(old_dir.path(), &old_root).await;
        let (new_server, new_admin) = start_server(new_dir.path(), &new_root).await;
        let admin_dir = new_dir.path().join("admin");
        let servers = [old_admin.servers(), new_admin.servers()].concat();
        AdminContext::write_file(&admin_dir, new_admin.federation(), new_admin.trust_domain(), servers)
            .unwrap();
        let ServerAddress { grpc, status } = new_admin.servers()[0].clone();
        let me = ServerPod { pod: "server-1".to_owned(), address: grpc, status_address: status };
        let elected = async {
            loop {
                match context_if_leader(&admin_dir, &me).await {
                    Some((admin, _)) => break admin,
                    None => sleep(Duration::from_millis(20)).await,
                }
            }
        };
        let admin = timeout(Duration::from_secs(20), elected).await.unwrap();

        let data = issue_identity(&admin, b"context".to_vec()).await.unwrap();
        assert!(is_current(&data, b"context", admin.roots(), None, clock::now()));
        old_server.stop().await;
        new_server.stop().await;
    }
}
