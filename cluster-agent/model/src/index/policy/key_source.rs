//! Where the keys of a token's issuer come from.

use data_encoding::HEXLOWER;
use sealane_core::name::Namespace;
use serde_json::json;

/// The source of an issuer's key set (JWKS).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeySource {
    /// The `jwks_uri` of the issuer's OIDC discovery document.
    Discovery {
        /// The issuer: an https URL, or the http URL of a Service.
        issuer: String,
        /// The CA certificates for the server, in PEM; `None` for the public CAs.
        ca_bundle: Option<String>,
    },
    /// A URL that the policy names.
    Uri {
        /// An https URL, or the http URL of a Service.
        uri: String,
        /// The CA certificates for the server, in PEM; `None` for the public CAs.
        ca_bundle: Option<String>,
    },
    /// The agent's API server, which signs ServiceAccount tokens.
    Cluster,
    /// The policy itself.
    Inline {
        /// The usable public keys, as JSON.
        jwks: Vec<u8>,
    },
}

impl KeySource {
    /// The ID of the keys for policies in `namespace`. No policy can supply the keys of another namespace, or of another source.
    pub(super) fn key_set_id(&self, namespace: &Namespace) -> String {
        let source = match self {
            KeySource::Discovery { issuer, ca_bundle } => json!(["discovery", issuer, ca_bundle]),
            KeySource::Uri { uri, ca_bundle } => json!(["uri", uri, ca_bundle]),
            KeySource::Cluster => json!(["cluster"]),
            KeySource::Inline { jwks } => json!(["inline", String::from_utf8_lossy(jwks)]),
        };
        HEXLOWER.encode(&sealane_trust::sha256(format!("{namespace}{source}").as_bytes()))
    }
}
