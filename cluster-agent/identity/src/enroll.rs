//! Joins the federation, renews the agent's certificate, and rejoins when renewal is no longer possible.

pub mod certificate_status;
mod join_credential;
mod join_token;
mod readmission;
mod renewal;

pub use join_credential::{Projected, Ticket};
pub use join_token::{GivenToken, START_WITH_IT, is_input};
pub use renewal::{Renewal, keep_renewed};

use crate::federation_client::{Store, dialling};
use crate::key_store::{Credentials, Vault, VaultError};
use crate::state_dir::Membership;
use sealane_core::identity::{ClusterId, FederationId, Principal};
use sealane_core::name::NameError;
use sealane_proto::federation::v1 as wire;
use sealane_proto::federation::v1::enroll_client::EnrollClient;
use sealane_proto::federation::v1::join_reply::Joined;
use sealane_runtime::file::FileError;
use sealane_runtime::grpc::{ChannelError, channel};
use sealane_trust::bundle::{Bundle, BundleError, RootHash};
use sealane_trust::csr::{Csr, CsrError};
use sealane_trust::join_token::{PinnedRoot, TokenError};
use sealane_trust::key::{KeyError, PrivateKey};
use sealane_trust::tls::{self, Identity, IdentityError};
use sealane_trust::{CertificateDer, pem};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::Channel;
use zeroize::Zeroizing;

const CALL: Duration = Duration::from_secs(10);

/// An error joining the federation or renewing the agent's certificate.
#[derive(Debug, thiserror::Error)]
pub enum EnrollError {
    /// The join token is rejected, or is not for a cluster.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The join token is for a federation server, not for a cluster.
    #[error(
        "the join token is for a federation server: create a cluster token with `sealane token create --cluster NAME`"
    )]
    NotForACluster,
    /// No token was given and the cluster has not joined.
    #[error(
        "this cluster has not joined: specify --join-token-file (from `sealane token create --cluster \
         NAME`), or --join-token-projected (see `sealane cluster add`)"
    )]
    NoToken,
    /// A ServiceAccount token was given instead of a join token.
    #[error("this is a ServiceAccount token, not a join token: pass it with --join-token-projected")]
    Projected,
    /// The token in a file is invalid.
    #[error("{path}: {error}", path = .path.display())]
    GivenToken {
        /// The path of the token file.
        path: PathBuf,
        /// The cause.
        error: Box<EnrollError>,
    },
    /// The token belongs to a different federation than this cluster.
    #[error(
        "the join token is for federation {token}, but this cluster belongs to {own}: to rejoin, it needs \
         a token from its own federation"
    )]
    OtherFederation {
        /// The token's federation.
        token: FederationId,
        /// The cluster's federation.
        own: FederationId,
    },
    /// The servers do not support readmission.
    #[error(
        "the federation's servers are too old to readmit a cluster: upgrade them, and run `sealane server \
         raise-version`"
    )]
    OldServers,
    /// The server rejected the call.
    #[error("{}", sealane_runtime::error_text::causes(&**.0))]
    Call(Box<tonic::Status>),
    /// No federation server could be reached.
    #[error(transparent)]
    Channel(#[from] ChannelError),
    /// The server's reply is invalid.
    #[error("the federation server sent an invalid reply: {0}")]
    Reply(String),
    /// A key could not be generated or stored.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The certificate signing request could not be created.
    #[error(transparent)]
    Csr(#[from] CsrError),
    /// A file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The key store could not be read or written.
    #[error(transparent)]
    Vault(#[from] VaultError),
    /// The agent's certificate is unusable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The federation's root certificates are unusable.
    #[error(transparent)]
    Roots(#[from] BundleError),
    /// A PEM file is damaged.
    #[error(transparent)]
    Pem(#[from] pem::PemError),
}

impl EnrollError {
    /// Whether a retry can succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        use tonic::Code;
        match self {
            EnrollError::Call(status) => !matches!(
                status.code(),
                Code::PermissionDenied
                    | Code::Unauthenticated
                    | Code::InvalidArgument
                    | Code::NotFound
                    | Code::AlreadyExists
                    // The join token is already used or expired.
                    | Code::FailedPrecondition
            ),
            EnrollError::Vault(error) => error.is_transient(),
            _ => false,
        }
    }
}

// Not `#[from]`: as a source, the status would be printed again, with its gRPC code.
impl From<Box<tonic::Status>> for EnrollError {
    fn from(status: Box<tonic::Status>) -> Self {
        EnrollError::Call(status)
    }
}

impl From<NameError> for EnrollError {
    fn from(e: NameError) -> Self {
        EnrollError::Reply(e.to_string())
    }
}

/// Joins the federation. The key is stored before it is used, so an agent that crashes midway can retry.
///
/// # Errors
/// Fails if no server admits the cluster; [`JoinCredential::is_retryable`] says whether to retry.
pub async fn join(vault: &Vault, ticket: &Ticket) -> Result<Credentials, EnrollError> {
    let key = vault.joining_key().await?;
    let brought = admit(ticket, &key).await?;
    Ok(vault.keep(None, brought).await?)
}

/// Sends a join request for `key`.
async fn admit(ticket: &Ticket, key: &PrivateKey) -> Result<Credentials, EnrollError> {
    let request = ticket.request(&Csr::create(key)?)?;
    let (mut client, pinned) = stranger(ticket.root(), ticket.servers())?;
    let reply = bounded(client.join(request)).await?;
    admitted(reply, ticket.federation(), &pinned, key)
}

/// A client without a certificate that verifies the servers against a pinned root.
fn stranger(
    root: RootHash,
    servers: &[String],
) -> Result<(EnrollClient<Channel>, Arc<PinnedRoot>), EnrollError> {
    let pinned = Arc::new(PinnedRoot::new(root));
    let tls = tls::client_config(None, pinned.clone(), &[tls::ALPN_H2]);
    Ok((EnrollClient::new(channel(servers, tls, &dialling())?), pinned))
}

/// Validates a join reply and builds the credentials.
fn admitted(
    reply: wire::JoinReply,
    federation: FederationId,
    pinned: &PinnedRoot,
    key: &PrivateKey,
) -> Result<Credentials, EnrollError> {
    let bundle = pinned.bundle().ok_or_else(|| EnrollError::Reply("no server was verified".to_owned()))?;
    let membership = membership(&reply, federation, &bundle)?;
    let roots = roots(reply.roots, &bundle, &membership)?;
    let chain: Vec<CertificateDer<'static>> = reply.chain.into_iter().map(CertificateDer::from).collect();
    let identity = Identity::new(chain, key)?;
    check_identity(&identity, &membership)?;
    Ok(credentials(membership, &identity, key, &roots))
}

fn credentials(membership: Membership, identity: &Identity, key: &PrivateKey, roots: &Bundle) -> Credentials {
    let text = format!("{}{}", key.to_pem().as_str(), pem::encode_certificates(&identity.chain()));
    Credentials {
        membership,
        identity: Zeroizing::new(text.into_bytes()),
        roots: pem::encode_certificates(roots.roots()),
    }
}

fn membership(
    reply: &wire::JoinReply,
    federation: FederationId,
    pinned: &Bundle,
) -> Result<Membership, EnrollError> {
    let refuse = |reason: &str| EnrollError::Reply(reason.to_owned());
    let Some(Joined::Cluster(cluster)) = &reply.joined else {
        return Err(refuse("it does not admit a cluster"));
    };
    if reply.federation != federation.0 {
        return Err(refuse("it comes from another federation than the token's"));
    }
    let membership = Membership {
        federation,
        federation_domain: reply.trust_domain.parse()?,
        cluster_id: ClusterId(cluster.id),
        cluster: cluster.name.parse()?,
        trust_domain: cluster.trust_domain.parse()?,
        servers: reply.servers.clone(),
    };
    if membership.federation_domain != *pinned.trust_domain() {
        return Err(refuse("its trust domain differs from that of the pinned root"));
    }
    if membership.servers.is_empty() {
        return Err(refuse("it lists no servers"));
    }
    Ok(membership)
}

/// The federation's roots from the reply. They must include the root that verified the server.
fn roots(given: Vec<Vec<u8>>, verified: &Bundle, membership: &Membership) -> Result<Bundle, EnrollError> {
    let roots: Vec<CertificateDer<'static>> = given.into_iter().map(CertificateDer::from).collect();
    if !verified.roots().iter().any(|root| roots.contains(root)) {
        return Err(EnrollError::Reply(
            "its root certificates do not include the one that verified this server".to_owned(),
        ));
    }
    Ok(Bundle::new(membership.federation_domain.clone(), roots)?)
}

fn check_identity(identity: &Identity, membership: &Membership) -> Result<(), EnrollError> {
    let svid = identity.current();
    let principal = svid.spiffe_id.principal(&membership.federation_domain);
    let ours = principal == Some(Principal::Agent(membership.cluster.clone()))
        && svid.cluster_id == Some(membership.cluster_id);
    if ours { Ok(()) } else { Err(EnrollError::Reply(format!("its certificate is for {}", svid.spiffe_id))) }
}

/// Parses stored credentials into the identity and the federation's roots.
///
/// # Errors
/// Fails if the credentials are corrupt.
pub fn load(kept: &Credentials) -> Result<(Identity, Bundle), EnrollError> {
    let identity = Identity::new(pem::certificates(&kept.identity)?, &PrivateKey::from_pem(&kept.identity)?)?;
    check_identity(&identity, &kept.membership)?;
    let roots = pem::certificates(kept.roots.as_bytes())?;
    Ok((identity, Bundle::new(kept.membership.federation_domain.clone(), roots)?))
}

async fn ask(store: &Store) -> Result<Credentials, EnrollError> {
    let key = PrivateKey::generate()?;
    let request = wire::RenewRequest { csr: Csr::create(&key)?.der().to_vec() };
    let reply = bounded(EnrollClient::new(store.channel()?).renew(request)).await?;
    let mut membership = store.membership();
    let roots = roots(reply.roots, &store.roots(), &membership)?;
    let chain: Vec<CertificateDer<'static>> = reply.chain.into_iter().map(CertificateDer::from).collect();
    let renewed = Identity::new(chain, &key)?;
    check_identity(&renewed, &membership)?;
    if !reply.servers.is_empty() {
        membership.servers = reply.servers;
    }
    Ok(credentials(membership, &renewed, &key, &roots))
}

async fn bounded<T>(
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, EnrollError> {
    match tokio::time::timeout(CALL, call).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(Box::new(status).into()),
        Err(_) => Err(Box::new(tonic::Status::deadline_exceeded("no server responded within 10 s")).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_that_is_used_or_expired_is_refused_for_good_and_by_its_reason_alone() {
        let said = "the join token was consumed by another key: make another";
        let used = EnrollError::from(Box::new(tonic::Status::failed_precondition(said)));
        assert!(!used.is_transient());
        let error = anyhow::Error::from(used).context("not admitted");
        assert_eq!(format!("{error:#}"), format!("not admitted: {said}"));
        assert!(EnrollError::from(Box::new(tonic::Status::unavailable("no leader"))).is_transient());
    }
}
