//! The credential with which a cluster joins: a single-use join token, or a projected ServiceAccount token from its own
//! issuer.

use super::EnrollError;
use sealane_core::identity::FederationId;
use sealane_core::name::{ClusterName, ClusterUid};
use sealane_core::text::encoding::decode_value;
use sealane_proto::federation::v1 as wire;
use sealane_runtime::file;
use sealane_trust::bundle::RootHash;
use sealane_trust::csr::Csr;
use sealane_trust::join_token::JoinToken;
use sealane_trust::oidc;
use std::path::PathBuf;

/// The credential with which a cluster joins.
#[derive(Debug, Clone)]
pub enum JoinCredential {
    /// A single-use join token.
    Token(JoinToken),
    /// Projected ServiceAccount tokens from the cluster's own issuer.
    ProjectedToken(ProjectedTokenConfig),
}

/// The settings for joining with projected tokens: the values that `sealane cluster add` printed, and the token file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectedTokenConfig {
    /// The file that always holds an unexpired token.
    pub file: PathBuf,
    /// The cluster name that was given to `sealane cluster add`.
    pub cluster: ClusterName,
    /// The id of the federation to join.
    pub federation: FederationId,
    /// The hash of the root to which the servers' certificates must chain.
    pub root: RootHash,
    /// The servers' addresses, as HOST:PORT.
    pub servers: Vec<String>,
    /// The UID that identifies this Kubernetes cluster.
    pub uid: Option<ClusterUid>,
}

impl JoinCredential {
    /// The federation that the credential is for.
    #[must_use]
    pub fn federation(&self) -> FederationId {
        match self {
            JoinCredential::Token(token) => token.federation,
            JoinCredential::ProjectedToken(projected) => projected.federation,
        }
    }

    /// The name under which the cluster joins; `None` for a single-use token, where only the servers know it.
    #[must_use]
    pub fn cluster(&self) -> Option<&ClusterName> {
        match self {
            JoinCredential::Token(_) => None,
            JoinCredential::ProjectedToken(projected) => Some(&projected.cluster),
        }
    }

    /// The hash that identifies a single-use token; `None` for projected tokens, which rotate.
    #[must_use]
    pub fn secret_hash(&self) -> Option<[u8; 32]> {
        match self {
            JoinCredential::Token(token) => Some(token.secret_hash()),
            JoinCredential::ProjectedToken(_) => None,
        }
    }

    pub(super) fn root(&self) -> RootHash {
        match self {
            JoinCredential::Token(token) => token.root_hash,
            JoinCredential::ProjectedToken(projected) => projected.root,
        }
    }

    pub(super) fn servers(&self) -> &[String] {
        match self {
            JoinCredential::Token(token) => &token.endpoints,
            JoinCredential::ProjectedToken(projected) => &projected.servers,
        }
    }

    /// Builds a join request. A projected token is reread each time, because the kubelet rotates it.
    pub(super) fn request(&self, csr: &Csr) -> Result<wire::JoinRequest, EnrollError> {
        let csr = csr.der().to_vec();
        Ok(match self {
            JoinCredential::Token(token) => {
                wire::JoinRequest { secret: token.secret().to_vec(), csr, projected: None }
            }
            JoinCredential::ProjectedToken(projected) => {
                let projected = Some(projected.read_token()?);
                wire::JoinRequest { secret: Vec::new(), csr, projected }
            }
        })
    }

    /// Whether a retry may succeed. A rejected single-use token stays rejected. Projected tokens rotate, and the cluster may
    /// be added later.
    #[must_use]
    pub fn is_retryable(&self, error: &EnrollError) -> bool {
        match self {
            JoinCredential::Token(_) => error.is_transient(),
            JoinCredential::ProjectedToken(_) => {
                matches!(error, EnrollError::Call(_) | EnrollError::File(_)) || error.is_transient()
            }
        }
    }
}

impl ProjectedTokenConfig {
    fn read_token(&self) -> Result<wire::ProjectedToken, EnrollError> {
        let bytes = file::read_projected(&self.file, oidc::MAX_TOKEN as u64)?;
        Ok(wire::ProjectedToken {
            cluster: self.cluster.to_string(),
            token: decode_value(&bytes),
            uid: self.uid.as_ref().map(ToString::to_string),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_trust::join_token::TokenKind;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_projected_token_is_read_anew_for_each_request() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("token");
        let projected = ProjectedTokenConfig {
            file: file.clone(),
            cluster: "east".parse().unwrap(),
            federation: FederationId([7; 16]),
            root: RootHash([8; 32]),
            servers: vec!["127.0.0.1:7443".to_owned()],
            uid: Some("u-1".parse().unwrap()),
        };
        let ticket = JoinCredential::ProjectedToken(projected.clone());
        let absent = projected.read_token().unwrap_err();
        assert!(matches!(absent, EnrollError::File(_)) && ticket.is_retryable(&absent));
        for text in ["one", "two\n"] {
            std::fs::write(&file, text).unwrap();
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
            let expected = wire::ProjectedToken {
                cluster: "east".to_owned(),
                token: text.trim().to_owned(),
                uid: Some("u-1".to_owned()),
            };
            assert_eq!(projected.read_token().unwrap(), expected);
        }
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
        assert!(projected.read_token().is_err());
    }

    #[test]
    fn only_projected_tokens_are_retried_after_rejection() {
        let refused = EnrollError::from(Box::new(tonic::Status::not_found("cluster east was not added")));
        let federation = FederationId([7; 16]);
        let servers = vec!["127.0.0.1:7443".to_owned()];
        let token =
            JoinToken::new(federation, TokenKind::Cluster, RootHash([8; 32]), servers.clone()).unwrap();
        assert!(!JoinCredential::Token(token).is_retryable(&refused));
        let (file, cluster) = (PathBuf::from("t"), "east".parse().unwrap());
        let projected =
            ProjectedTokenConfig { file, cluster, federation, root: RootHash([8; 32]), servers, uid: None };
        let ticket = JoinCredential::ProjectedToken(projected);
        assert!(ticket.is_retryable(&refused));
        assert!(!ticket.is_retryable(&EnrollError::Reply("it comes from another federation".to_owned())));
    }
}
