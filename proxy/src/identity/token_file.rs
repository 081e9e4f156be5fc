//! Reads the workload token file that an agent wrote, and saves the agent's addresses and roots from it. The token's secret
//! is used once. Only its hash is saved, to recognize a new token.

use data_encoding::{BASE64URL, BASE64URL_NOPAD, HEXLOWER};
use sealane_core::name::{NameError, TrustDomain};
use sealane_runtime::file::{self, FileAccess, FileError};
use sealane_trust::bundle::{Bundle, BundleError};
use sealane_trust::pem::{self, PemError};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::{Path, PathBuf};

const AGENT_FILE: &str = "agent.json";
const MAX_FILE_SIZE: u64 = 256 * 1024;
/// The file with the hash of the secret that obtained the identity.
const SPENT_TOKEN_FILE: &str = "token.spent";

/// Why a token file is unusable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WorkloadTokenError {
    /// No token file was given.
    #[error(
        "the proxy has no identity yet: create a token with `sealane agent workload-token`, and pass its \
         file as --token-file"
    )]
    Absent,
    /// The file cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// The file is not a token.
    #[error("{path} is not a token file from `sealane agent workload-token`: {why}", path = .path.display())]
    Format {
        /// The path of the token file.
        path: PathBuf,
        /// The reason why the token file is invalid.
        why: String,
    },
    /// The token's trust domain is invalid.
    #[error("the token file is damaged: {0}")]
    Name(#[from] NameError),
}

impl WorkloadTokenError {
    /// Whether the token is missing, as opposed to invalid.
    pub(crate) fn is_absent(&self) -> bool {
        match self {
            WorkloadTokenError::Absent => true,
            WorkloadTokenError::File(error) => error.is_missing(),
            WorkloadTokenError::Format { .. } | WorkloadTokenError::Name(_) => false,
        }
    }
}

/// The agent's addresses, and the roots that verify it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AgentContact {
    /// The agent's addresses, each as HOST:PORT.
    pub(crate) addresses: Vec<String>,
    /// The cluster's trust domain.
    pub(crate) trust_domain: TrustDomain,
    roots: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct AgentFile {
    agent: Vec<String>,
    trust_domain: String,
    roots: Vec<String>,
}

#[derive(Deserialize)]
struct TokenFile {
    v: u32,
    #[serde(flatten)]
    agent: AgentFile,
    secret: String,
}

/// A single-use workload token.
pub(crate) struct ProxyToken {
    /// The agent that accepts the token.
    pub(crate) agent: AgentContact,
    secret: Vec<u8>,
}

impl fmt::Debug for ProxyToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProxyToken").field("agent", &self.agent).finish_non_exhaustive()
    }
}

impl ProxyToken {
    /// Reads and parses a workload token file.
    ///
    /// # Errors
    /// Fails if other users can read the file, or it is not a token.
    pub(crate) fn read(path: &Path) -> Result<Self, WorkloadTokenError> {
        let text = file::read_private_text(path, MAX_FILE_SIZE)?;
        let other = |why: String| WorkloadTokenError::Format { path: path.to_owned(), why };
        let token: TokenFile = serde_json::from_str(&text).map_err(|e| other(e.to_string()))?;
        if token.v != 1 {
            return Err(other(format!("it has version {}, but this proxy knows only version 1", token.v)));
        }
        let text = token.secret.as_bytes();
        let secret = BASE64URL_NOPAD.decode(text).or_else(|_| BASE64URL.decode(text));
        let secret = secret.map_err(|_| other("its secret is not base64url".to_owned()))?;
        Ok(ProxyToken { agent: token.agent.try_into()?, secret })
    }

    /// The secret to send to the agent.
    pub(crate) fn secret(&self) -> &[u8] {
        &self.secret
    }

    /// Whether this token differs from the one that obtained the identity saved in `directory`. If no used token is recorded
    /// there, records this one and returns `false`.
    pub(crate) fn is_new(&self, directory: &Path) -> bool {
        match file::read(&directory.join(SPENT_TOKEN_FILE), 64) {
            Ok(spent) => spent != self.hash().as_bytes(),
            Err(_) => {
                if let Err(error) = self.mark_spent(directory) {
                    tracing::warn!(%error, "cannot record which token was used");
                }
                false
            }
        }
    }

    /// Records that this token obtained the directory's identity.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(crate) fn mark_spent(&self, directory: &Path) -> Result<(), FileError> {
        file::write(&directory.join(SPENT_TOKEN_FILE), self.hash().as_bytes(), FileAccess::Private)
    }

    fn hash(&self) -> String {
        HEXLOWER.encode(&sealane_trust::sha256(&self.secret))
    }
}

impl TryFrom<AgentFile> for AgentContact {
    type Error = WorkloadTokenError;
    fn try_from(file: AgentFile) -> Result<Self, WorkloadTokenError> {
        Ok(AgentContact {
            addresses: file.agent,
            trust_domain: TrustDomain::parse(&file.trust_domain)?,
            roots: file.roots,
        })
    }
}

impl AgentContact {
    /// Creates the agent's contact details from explicit addresses and root certificates.
    pub(crate) fn new(addresses: Vec<String>, bundle: &Bundle) -> Self {
        let roots = vec![pem::encode_certificates(bundle.roots())];
        AgentContact { addresses, trust_domain: bundle.trust_domain().clone(), roots }
    }

    /// Overrides the agent's addresses, unless the list is empty.
    pub(crate) fn with_addresses(self, addresses: Vec<String>) -> Self {
        if addresses.is_empty() { self } else { AgentContact { addresses, ..self } }
    }

    /// Replaces the root certificates that verify the agent.
    pub(crate) fn with_roots(self, bundle: &Bundle) -> Self {
        AgentContact { roots: vec![pem::encode_certificates(bundle.roots())], ..self }
    }

    /// The agent's root certificates.
    ///
    /// # Errors
    /// Fails if they are not valid root certificates.
    pub(crate) fn bundle(&self) -> Result<Bundle, BundleError> {
        let parsed: Result<Vec<Vec<_>>, PemError> =
            self.roots.iter().map(|root| pem::certificates(root.as_bytes())).collect();
        let roots = parsed.map_err(|_| BundleError::Malformed(0))?.concat();
        Bundle::new(self.trust_domain.clone(), roots)
    }

    /// Loads the agent's saved addresses and root certificates from the state directory.
    pub(crate) fn load(directory: &Path) -> Option<Self> {
        let bytes = file::read(&directory.join(AGENT_FILE), MAX_FILE_SIZE).ok()?;
        serde_json::from_slice::<AgentFile>(&bytes).ok()?.try_into().ok()
    }

    /// Saves the contact in the state directory.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(crate) fn save(self, directory: &Path) -> Result<(), WorkloadTokenError> {
        let file = AgentFile {
            agent: self.addresses,
            trust_domain: self.trust_domain.to_string(),
            roots: self.roots,
        };
        let path = directory.join(AGENT_FILE);
        match serde_json::to_vec_pretty(&file) {
            Ok(text) => Ok(file::write(&path, &text, FileAccess::Private)?),
            Err(error) => Err(WorkloadTokenError::Format { path, why: error.to_string() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::tests::Ca;

    #[test]
    fn token_is_parsed_and_agent_is_saved_without_the_secret() {
        let directory = tempfile::tempdir().unwrap();
        let ca = Ca::new("west.test");
        let roots = vec![pem::encode_certificates(ca.bundle().roots())];
        let text = serde_json::json!({
            "v": 1, "agent": ["127.0.0.1:9"], "trust_domain": "west.test", "roots": roots, "secret": "AAEC",
        });
        let path = directory.path().join("token");
        file::write(&path, text.to_string().as_bytes(), FileAccess::Private).unwrap();
        let token = ProxyToken::read(&path).unwrap();
        assert_eq!((token.secret(), token.agent.bundle().unwrap()), (&[0u8, 1, 2][..], ca.bundle()));
        token.agent.clone().save(directory.path()).unwrap();
        assert_eq!(AgentContact::load(directory.path()), Some(token.agent));
        let saved = std::fs::read_to_string(directory.path().join(AGENT_FILE)).unwrap();
        assert!(!saved.contains("AAEC"));
        file::write(&path, text.to_string().as_bytes(), FileAccess::Public).unwrap();
        assert!(matches!(ProxyToken::read(&path), Err(WorkloadTokenError::File(FileError::Exposed { .. }))));
    }
}
