//! Joins the federation, renews the agent's certificate, and rejoins when renewal is no longer possible.

pub mod certificate_status;
mod join_credential;
mod join_token;
mod readmission;
mod renewal;
pub mod root_change;

pub use join_credential::{JoinCredential, ProjectedTokenConfig};
pub use join_token::{JoinTokenSource, RESTART_WITH_TOKEN_ADVICE, is_stdin};
pub use renewal::{CredentialRenewer, run_renewer};

use crate::federation_client::{FederationClient, dial_options};
use crate::key_store::{AgentCredentials, AgentKeyStore, AgentKeyStoreError};
use crate::state_dir::ClusterMembership;
use sealane_core::identity::{ClusterId, FederationId, Principal};
use sealane_core::name::NameError;
use sealane_proto::federation::v1 as wire;
use sealane_proto::federation::v1::enroll_client::EnrollClient;
use sealane_proto::federation::v1::join_reply::Joined;
use sealane_runtime::file::FileError;
use sealane_runtime::grpc::{ChannelError, channel};
use sealane_trust::bundle::{Bundle, BundleError, RootHash};
use sealane_trust::csr::{Csr, CsrError};
use sealane_trust::join_token::{JoinTokenError, PinnedRoot};
use sealane_trust::key::{KeyError, PrivateKey};
use sealane_trust::tls::{self, IdentityError, TlsIdentity};
use sealane_trust::{CertificateDer, pem};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::Channel;
use zeroize::Zeroizing;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// An error joining the federation or renewing the agent's certificate.
#[derive(Debug, thiserror::Error)]
pub enum EnrollError {
    /// The join token is rejected, or is not for a cluster.
    #[error(transparent)]
    Token(#[from] JoinTokenError),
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
    ServiceAccountToken,
    /// The token in a file is invalid.
    #[error("{path}: {error}", path = .path.display())]
    TokenFile {
        /// The path of the token file.
        path: PathBuf,
        /// Why the join token in the file is invalid.
        error: Box<EnrollError>,
    },
    /// The token belongs to a different federation than this cluster.
    #[error(
        "the join token is for federation {token}, but this cluster belongs to {own}: to rejoin, it needs \
         a token from its own federation"
    )]
    OtherFederation {
        /// The id of the federation that the join token is for.
        token: FederationId,
        /// The id of the federation that this cluster belongs to.
        own: FederationId,
    },
    /// The token pins a root that the agent does not trust, which may be a stolen one.
    #[error(
        "the join token pins the root {0}, which this agent does not trust: create a new token. If the \
         federation's root was replaced, use the new token with `sealane federation-root rejoin`"
    )]
    UntrustedRoot(RootHash),
    /// The servers are too old to support readmission, in which an existing member rejoins with a join token.
    #[error(
        "the federation's servers are too old to readmit a cluster: upgrade them, and run `sealane server \
         raise-version`"
    )]
    OldServers,
    /// The server rejected the call.
    #[error("{}", sealane_runtime::error_text::error_chain(&**.0))]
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
    KeyStore(#[from] AgentKeyStoreError),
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
            EnrollError::KeyStore(error) => error.is_transient(),
            _ => false,
        }
    }
}

// Convert the gRPC status manually instead of with `#[from]`: that would make it the error's source, so it would be printed
// a second time, with its gRPC code.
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
pub async fn join(
    key_store: &AgentKeyStore,
    ticket: &JoinCredential,
) -> Result<AgentCredentials, EnrollError> {
    let key = key_store.joining_key().await?;
    let credentials = request_join(ticket, &key).await?;
    Ok(key_store.save_credentials(None, credentials).await?)
}

/// Sends a join request for `key`.
async fn request_join(ticket: &JoinCredential, key: &PrivateKey) -> Result<AgentCredentials, EnrollError> {
    let request = ticket.request(&Csr::create(key)?)?;
    let (mut client, pinned) = unauthenticated_client(ticket.root(), ticket.servers())?;
    let reply = with_timeout(client.join(request)).await?;
    credentials_from_reply(reply, ticket.federation(), &pinned, key)
}

/// A client without a certificate that verifies the servers against a pinned root.
fn unauthenticated_client(
    root: RootHash,
    servers: &[String],
) -> Result<(EnrollClient<Channel>, Arc<PinnedRoot>), EnrollError> {
    let pinned = Arc::new(PinnedRoot::new(root));
    Ok((pinned_client(pinned.clone(), servers)?, pinned))
}

fn pinned_client(pinned: Arc<PinnedRoot>, servers: &[String]) -> Result<EnrollClient<Channel>, EnrollError> {
    let tls = tls::client_config(None, pinned, &[tls::ALPN_H2]);
    Ok(EnrollClient::new(channel(servers, tls, &dial_options())?))
}

/// Validates a join reply and builds the credentials.
fn credentials_from_reply(
    reply: wire::JoinReply,
    federation: FederationId,
    pinned: &PinnedRoot,
    key: &PrivateKey,
) -> Result<AgentCredentials, EnrollError> {
    let bundle = pinned.bundle().ok_or_else(|| EnrollError::Reply("no server was verified".to_owned()))?;
    let membership = membership(&reply, federation, &bundle)?;
    let roots = roots(reply.roots, &bundle, &membership)?;
    let chain: Vec<CertificateDer<'static>> = reply.chain.into_iter().map(CertificateDer::from).collect();
    let identity = TlsIdentity::new(chain, key)?;
    check_identity(&identity, &membership)?;
    Ok(credentials(membership, &identity, key, &roots))
}

fn credentials(
    membership: ClusterMembership,
    identity: &TlsIdentity,
    key: &PrivateKey,
    roots: &Bundle,
) -> AgentCredentials {
    let text = format!("{}{}", key.to_pem().as_str(), pem::encode_certificates(&identity.chain()));
    AgentCredentials {
        membership,
        identity: Zeroizing::new(text.into_bytes()),
        roots: pem::encode_certificates(roots.roots()),
    }
}

fn membership(
    reply: &wire::JoinReply,
    federation: FederationId,
    pinned: &Bundle,
) -> Result<ClusterMembership, EnrollError> {
    let refuse = |reason: &str| EnrollError::Reply(reason.to_owned());
    let Some(Joined::Cluster(cluster)) = &reply.joined else {
        return Err(refuse("it does not admit a cluster"));
    };
    if reply.federation != federation.0 {
        return Err(refuse("it comes from another federation than the token's"));
    }
    let membership = ClusterMembership {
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

/// Extracts the federation's root certificates from a server's reply. They must include the root with which that server was
/// verified.
fn roots(
    received: Vec<Vec<u8>>,
    verified: &Bundle,
    membership: &ClusterMembership,
) -> Result<Bundle, EnrollError> {
    let roots: Vec<CertificateDer<'static>> = received.into_iter().map(CertificateDer::from).collect();
    if !verified.roots().iter().any(|root| roots.contains(root)) {
        return Err(EnrollError::Reply(
            "its root certificates do not include the one that verified this server".to_owned(),
        ));
    }
    Ok(Bundle::new(membership.federation_domain.clone(), roots)?)
}

fn check_identity(identity: &TlsIdentity, membership: &ClusterMembership) -> Result<(), EnrollError> {
    let svid = identity.current();
    let principal = svid.spiffe_id.principal(&membership.federation_domain);
    let matches_membership = principal == Some(Principal::Agent(membership.cluster.clone()))
        && svid.cluster_id == Some(membership.cluster_id);
    if matches_membership {
        Ok(())
    } else {
        Err(EnrollError::Reply(format!("its certificate is for {}", svid.spiffe_id)))
    }
}

/// Parses stored credentials into the identity and the federation's roots.
///
/// # Errors
/// Fails if the credentials are corrupt.
pub fn load(stored: &AgentCredentials) -> Result<(TlsIdentity, Bundle), EnrollError> {
    let identity =
        TlsIdentity::new(pem::certificates(&stored.identity)?, &PrivateKey::from_pem(&stored.identity)?)?;
    check_identity(&identity, &stored.membership)?;
    let roots = pem::certificates(stored.roots.as_bytes())?;
    Ok((identity, Bundle::new(stored.membership.federation_domain.clone(), roots)?))
}

async fn request_renewal(store: &FederationClient) -> Result<AgentCredentials, EnrollError> {
    let key = PrivateKey::generate()?;
    let request = wire::RenewRequest { csr: Csr::create(&key)?.der().to_vec() };
    let reply = with_timeout(EnrollClient::new(store.channel()?).renew(request)).await?;
    let mut membership = store.membership();
    let roots = roots(reply.roots, &store.roots(), &membership)?;
    let chain: Vec<CertificateDer<'static>> = reply.chain.into_iter().map(CertificateDer::from).collect();
    let renewed = TlsIdentity::new(chain, &key)?;
    check_identity(&renewed, &membership)?;
    if !reply.servers.is_empty() {
        membership.servers = reply.servers;
    }
    Ok(credentials(membership, &renewed, &key, &roots))
}

async fn with_timeout<T>(
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, EnrollError> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(Box::new(status).into()),
        Err(_) => Err(Box::new(tonic::Status::deadline_exceeded("no server responded within 10 s")).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_or_expired_token_is_a_permanent_error() {
        let message = "the join token was consumed by another key: make another";
        let used = EnrollError::from(Box::new(tonic::Status::failed_precondition(message)));
        assert!(!used.is_transient());
        let error = anyhow::Error::from(used).context("not admitted");
        assert_eq!(format!("{error:#}"), format!("not admitted: {message}"));
        assert!(EnrollError::from(Box::new(tonic::Status::unavailable("no leader"))).is_transient());
    }
}
