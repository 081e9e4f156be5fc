//! Why a key set cannot be fetched.
//!
//! Invariant: no error holds a string. Tenants choose the URLs and read the errors, so no text from a server may reach them.

use super::{MAX_SOURCES, MAX_SOURCES_PER_NAMESPACE, MAX_USABLE_KEY_BYTES};
use sealane_core::diagnostics::report::ReportReason;
use sealane_jwt::{KeySetError, MAX_KEY_SET_BYTES};
use std::net::IpAddr;
use std::{fmt, io};

/// Why a fetch gave no keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum KeyFetchError {
    #[error("the request for the {0} failed: {1}")]
    Request(IssuerDocument, RequestError),
    #[error("caBundle has no usable certificate")]
    InvalidCaBundle,
    #[error("the agent's system has no root certificates: set caBundle")]
    NoSystemRoots,
    #[error("clusterKeys needs an agent on Kubernetes: set jwksUri or jwks")]
    NoApiServer,
    #[error("the discovery document is not a JSON object with issuer and jwks_uri")]
    InvalidDiscovery,
    #[error("the discovery document names another issuer: correct issuer, or set jwksUri")]
    IssuerMismatch,
    #[error("the discovery document's issuer differs by a trailing slash: write issuer exactly as it does")]
    IssuerTrailingSlash,
    #[error(transparent)]
    KeySet(#[from] KeySetError),
    #[error("the usable keys are larger than {} KiB", MAX_USABLE_KEY_BYTES / 1024)]
    KeysTooLarge,
    #[error(
        "the agent fetches at most {MAX_SOURCES_PER_NAMESPACE} key sets for a namespace, and {MAX_SOURCES} in all"
    )]
    TooManySources,
}

/// What the agent requests from an issuer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IssuerDocument {
    /// The OIDC discovery document.
    Discovery,
    /// The JWKS.
    KeySet,
}

impl fmt::Display for IssuerDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            IssuerDocument::Discovery => "discovery document",
            IssuerDocument::KeySet => "key set",
        })
    }
}

/// Why one request gave no document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum RequestError {
    #[error("its URL must start with https://, and have a host but no user name")]
    InvalidUrl,
    #[error("the host name does not resolve")]
    Dns,
    #[error("{0} is not a public address, and the agent's --jwks-allowed-ranges does not list it")]
    AddressNotAllowed(IpAddr),
    #[error("cannot connect ({0})")]
    Connect(io::ErrorKind),
    #[error("cannot connect through the agent's forward proxy")]
    ForwardProxy,
    #[error("no trusted CA signed the server's certificate: put its CA into caBundle")]
    UnknownCa,
    #[error("the server's certificate is expired, for another name, or not a server certificate")]
    InvalidCertificate,
    #[error("the TLS handshake failed")]
    Tls,
    #[error("it timed out")]
    Timeout,
    #[error("the response is incomplete, or not HTTP/1")]
    InvalidResponse,
    #[error("the response is larger than {} KiB", MAX_KEY_SET_BYTES / 1024)]
    TooLarge,
    #[error("the response is a redirect ({0}), which the agent does not follow")]
    Redirect(u16),
    #[error("the response has status {0}")]
    Status(u16),
}

impl KeyFetchError {
    /// The reason of the condition `KeysReady`.
    #[must_use]
    pub fn reason(self) -> ReportReason {
        match self {
            KeyFetchError::Request(_, RequestError::AddressNotAllowed(_)) => {
                ReportReason::KeysAddressNotAllowed
            }
            KeyFetchError::KeySet(KeySetError::NoUsableKey) => ReportReason::NoUsableKey,
            KeyFetchError::TooManySources => ReportReason::TooManyKeySources,
            _ => ReportReason::KeysFetchFailed,
        }
    }
}
