//! An external CA that the cluster's owner provides, in the format that cert-manager writes into a Secret.
//!
//! Only the first certificate of the file is trusted. Its issuers may also have signed another cluster's CA.

use super::{CaError, leaf};
use sealane_core::identity::SpiffeId;
use sealane_core::name::TrustDomain;
use sealane_runtime::file::{self, FileError};
use sealane_trust::bundle::{Bundle, BundleError};
use sealane_trust::issue::{Authority, IssueError};
use sealane_trust::key::{KeyError, PrivateKey};
use sealane_trust::pem::{self, PemError};
use sealane_trust::verify::{Expiry, Usage, VerifyError, verify_chain};
use sealane_trust::{CertificateDer, clock};
use std::path::{Path, PathBuf};
use std::time::Duration;

const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
const MAX_FILE: u64 = 256 * 1024;
/// Lifetime of the test certificate that validates the CA.
const TRIAL: Duration = Duration::from_secs(60);

/// The external CA is unusable.
#[derive(Debug, thiserror::Error)]
pub enum GivenError {
    /// A file of the external CA cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// The external CA's certificates are not valid PEM.
    #[error("{}: {_1}", .0.display())]
    Certificate(PathBuf, PemError),
    /// The key type is unsupported.
    #[error("{}: {_1}. Generate the key with algorithm ECDSA and size 256", .0.display())]
    Key(PathBuf, KeyError),
    /// The certificate is not a CA, or the key does not match.
    #[error(
        "{}: {_1}. Its first certificate must be a CA (isCA) whose only URI is spiffe://{_2}",
        .0.display()
    )]
    Authority(PathBuf, Box<IssueError>, TrustDomain),
    /// The CA belongs to another cluster.
    #[error("{} is for the trust domain {_1}, but that of this cluster is {_2}", .0.display())]
    Foreign(PathBuf, TrustDomain, TrustDomain),
    /// The certificate is not allowed to sign.
    #[error("{}: {_1}", .0.display())]
    Bundle(PathBuf, BundleError),
    /// Certificates that the CA signs fail verification.
    #[error("{}: proxy certificates signed by this CA fail verification: {_1}", .0.display())]
    Useless(PathBuf, Box<VerifyError>),
}

/// The directory that holds the external CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Given(PathBuf);

impl Given {
    /// Uses the external CA in a directory that holds `tls.crt` and `tls.key`.
    #[must_use]
    pub fn in_directory(path: &Path) -> Self {
        Given(path.to_owned())
    }

    /// Reads the CA. Returns `None` if its certificate equals `known`.
    ///
    /// # Errors
    /// Fails if the CA is missing or cannot sign for the cluster's proxies.
    pub fn read(
        &self,
        domain: &TrustDomain,
        known: Option<&CertificateDer<'static>>,
    ) -> Result<Option<Authority>, GivenError> {
        let (path, key_path) = (self.0.join(CERTIFICATE), self.0.join(KEY));
        let text = file::read(&path, MAX_FILE)?;
        let own =
            pem::certificates(&text).map_err(|e| GivenError::Certificate(path.clone(), e))?.swap_remove(0);
        if known == Some(&own) {
            return Ok(None);
        }
        let key = PrivateKey::from_pem(&file::read_private(&key_path, MAX_FILE)?);
        let key = key.map_err(|e| GivenError::Key(key_path, e))?;
        let authority = Authority::new(vec![own], key)
            .map_err(|e| GivenError::Authority(path.clone(), Box::new(e), domain.clone()))?;
        if authority.trust_domain() != domain {
            return Err(GivenError::Foreign(path, authority.trust_domain().clone(), domain.clone()));
        }
        tried(&authority, path).map(Some)
    }
}

/// Checks that a proxy of another cluster would accept what this CA signs. Name constraints may forbid it, or the CA's
/// subject may not be reproducible.
fn tried(authority: &Authority, path: PathBuf) -> Result<Authority, GivenError> {
    let domain = authority.trust_domain();
    let refused = |e| GivenError::Authority(path.clone(), Box::new(e), domain.clone());
    let key = PrivateKey::generate().map_err(|e| GivenError::Key(path.clone(), e))?;
    let leaf = leaf(SpiffeId::gateway(domain), TRIAL);
    let issued = authority.issue(key.public(), &leaf).map_err(refused)?;
    let bundle = Bundle::new(domain.clone(), authority.chain().to_vec())
        .map_err(|e| GivenError::Bundle(path.clone(), e))?;
    verify_chain(&bundle, &issued.chain, clock::now(), Usage::Client, Expiry::Strict)
        .map_err(|e| GivenError::Useless(path.clone(), Box::new(e)))?;
    Ok(authority.clone())
}

impl From<GivenError> for CaError {
    fn from(error: GivenError) -> Self {
        CaError::Given(Box::new(error))
    }
}

#[cfg(test)]
pub(crate) mod tests;
