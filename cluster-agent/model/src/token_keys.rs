//! The state of the key sets (JWKS) that the agent fetches for token rules, and how it is reported. Pure.

mod condition;
mod error;

pub use condition::{check_keys, key_errors};
pub use error::{IssuerDocument, KeyFetchError, RequestError};

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most key sets that are fetched for one namespace.
pub const MAX_SOURCES_PER_NAMESPACE: usize = 32;
/// The most key sets that are fetched for the cluster.
pub const MAX_SOURCES: usize = 1024;
/// The largest fetched key set, counting only its usable public keys. [`MAX_SOURCES`] of them fit into one delta for a gateway.
pub const MAX_USABLE_KEY_BYTES: usize = 32 * 1024;
/// The key set of an issuer that has withdrawn all its keys. It replaces a proxy's keys, which an empty `KeySet.jwks` does not.
pub const EMPTY_JWKS: &str = r#"{"keys":[]}"#;

/// The fetched key sets by ID. Inline keys have no status.
pub type KeySetStatuses = BTreeMap<String, KeySetStatus>;

/// The state of one key set. Before the first fetch ends, it may have neither keys nor an error.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeySetStatus {
    /// The issuer's last key set, until it expires.
    pub keys: Option<Arc<FetchedKeys>>,
    /// Why fetches fail.
    pub error: Option<KeyFetchError>,
}

/// A key set as proxies get it, and as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchedKeys {
    /// The usable public keys as JSON, or [`EMPTY_JWKS`].
    pub jwks: String,
    /// When proxies stop using the keys, in Unix milliseconds.
    pub expires_ms: u64,
}

impl KeySetStatus {
    /// The keys, unless the issuer has withdrawn them.
    #[must_use]
    pub fn usable_keys(&self) -> Option<&FetchedKeys> {
        self.keys.as_deref().filter(|keys| keys.jwks != EMPTY_JWKS)
    }
}
