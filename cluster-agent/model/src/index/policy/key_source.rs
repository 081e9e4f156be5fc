//! Where the keys of a token's issuer come from.

/// The source of an issuer's key set (JWKS).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeySource {
    /// The `jwks_uri` of the issuer's OIDC discovery document.
    Discovery {
        /// The issuer, an https URL.
        issuer: String,
        /// The CA certificates for the server, in PEM; `None` for the public CAs.
        ca_bundle: Option<String>,
    },
    /// A URL that the policy names.
    Uri {
        /// An https URL.
        uri: String,
        /// The CA certificates for the server, in PEM; `None` for the public CAs.
        ca_bundle: Option<String>,
    },
    /// The policy itself.
    Inline {
        /// The usable public keys, as JSON.
        jwks: Vec<u8>,
    },
}
