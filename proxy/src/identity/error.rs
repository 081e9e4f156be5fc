//! The errors of the proxy's own identity.

use super::attestation::{IssueFailure, PodFileError};
use super::expiry::expiry_message;
use super::token_file::WorkloadTokenError;
use sealane_core::identity::SpiffeId;
use sealane_core::time::Millis;
use sealane_runtime::error_text::error_chain;
use sealane_runtime::file::FileError;
use sealane_runtime::grpc::ChannelError;
use sealane_runtime::key_file::KeyFileError;
use sealane_trust::bundle::BundleError;
use sealane_trust::csr::CsrError;
use sealane_trust::key::KeyError;
use sealane_trust::pem::PemError;
use sealane_trust::svid::Svid;
use sealane_trust::tls::IdentityError;

/// Why the proxy cannot get, renew or save its identity.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProxyIdentityError {
    /// The token file is unusable.
    #[error(transparent)]
    Token(#[from] WorkloadTokenError),
    /// The private key cannot be generated, read or saved.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// A key file could not be read or written.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// The CSR cannot be created.
    #[error(transparent)]
    Csr(#[from] CsrError),
    /// The issued certificate is unusable.
    #[error("the agent issued a certificate that cannot be used: {0}")]
    Identity(#[from] IdentityError),
    /// The agent's root certificates are invalid.
    #[error("the agent's root certificates cannot be used: {0}")]
    Bundle(#[from] BundleError),
    /// The agent's addresses are invalid.
    #[error(transparent)]
    Channel(#[from] ChannelError),
    /// The agent rejects the workload token.
    #[error(
        "the agent refuses to issue an identity: {0}. Create a new token with `sealane agent workload-token`"
    )]
    Agent(String),
    /// The pod's token file or root certificate file is unusable.
    #[error(transparent)]
    PodFile(#[from] PodFileError),
    /// The agent rejects the pod's ServiceAccount token.
    #[error("the agent refuses to issue an identity to this pod: {0}")]
    Pod(String),
    /// The agent issued an identity outside its own trust domain.
    #[error("the agent issued {0}, which is not in the token's trust domain")]
    ForeignIdentity(SpiffeId),
    /// The saved certificate is unusable, and there is no token.
    #[error(
        "the saved identity cannot be used (it is missing, damaged, too old to be renewed or from another trust domain), \
         and there is no token for a new one: create a token with `sealane agent workload-token`"
    )]
    NoToken,
    /// The agent renewed the certificate for another identity.
    #[error("the agent issued {0} instead")]
    OtherIdentity(SpiffeId),
    #[error("the agent does not answer")]
    Timeout,
    #[error("{}", error_chain(.0))]
    Rpc(#[from] tonic::Status),
    /// The agent did not accept the pod's token for a renewal.
    #[error(transparent)]
    PodToken(#[from] IssueFailure),
    /// Neither the pod's token nor the current certificate got a renewal.
    #[error("{with_token}; {with_certificate}")]
    BothCredentials { with_token: IssueFailure, with_certificate: Box<ProxyIdentityError> },
    #[error(transparent)]
    File(#[from] FileError),
    /// The thread for disk I/O failed.
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// Why the saved identity is unusable.
#[derive(Debug, thiserror::Error)]
pub(super) enum SavedIdentityError {
    #[error(transparent)]
    Pem(#[from] PemError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("{}", expiry_message(.svid, *.now).unwrap_or_default())]
    Unrenewable { svid: Box<Svid>, now: Millis },
}
