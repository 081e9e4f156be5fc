//! Reads the JWKS that the servers store for a cluster, and an issuer's discovery document (OpenID Connect Discovery 1.0).

use crate::jws::{SigningKey, listed_keys};
use sealane_core::state::{IssuerKey, MAX_KEYS, MAX_KID};
use sealane_core::text::encoding::decode;
use serde::Deserialize;

/// The maximum size of a JWKS or an OIDC discovery document, in bytes.
pub const MAX_DOCUMENT: usize = 64 * 1024;
/// The maximum length of the `jwks_uri` in a discovery document, in bytes.
const MAX_URL: usize = 1_024;

/// Why a JWKS is unusable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JwksError {
    /// The JWKS is larger than [`MAX_DOCUMENT`].
    #[error("the JWKS is larger than {MAX_DOCUMENT} bytes")]
    TooLarge,
    /// The document is not a JWKS.
    #[error(
        "this is not a set of keys (a JSON object with `keys`, as `kubectl get --raw /openid/v1/jwks` prints it): {0}"
    )]
    Malformed(String),
    /// A key's fields are invalid for its type.
    #[error("key {place} of the JWKS cannot be used: {why}")]
    BadKey {
        /// The key's index in the JWKS, starting at 0.
        place: usize,
        /// Why the key cannot be used.
        why: &'static str,
    },
    /// No key is of a supported type.
    #[error(
        "the set has no usable key: supported are RSA keys of 2048 to 8192 bits (RS256) and ECDSA keys on \
         P-256 or P-384"
    )]
    NoUsableKey,
    /// The JWKS has too many keys.
    #[error("the JWKS has {0} keys; at most {MAX_KEYS} are allowed")]
    TooMany(usize),
}

/// The reason why an OIDC discovery document is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiscoveryError {
    /// The OIDC discovery document is too large or malformed.
    #[error("this is not a discovery document (a JSON object with `issuer` and `jwks_uri`): {0}")]
    Malformed(String),
    /// The document names another issuer.
    #[error("the discovery document belongs to another issuer, {0:?}")]
    OtherIssuer(String),
    /// `jwks_uri` is not an acceptable https URL.
    #[error("the discovery document's `jwks_uri`, {0:?}, is not an https URL")]
    BadUri(String),
}

/// Returns the usable keys of a JWKS. Skips unsupported types and encryption keys.
///
/// # Errors
/// Fails if the document is not a JWKS, a key is invalid, or no usable key remains.
pub fn keys(document: &[u8]) -> Result<Vec<IssuerKey>, JwksError> {
    if document.len() > MAX_DOCUMENT {
        return Err(JwksError::TooLarge);
    }
    let listed = listed_keys(&decode(document)).map_err(|error| JwksError::Malformed(error.to_string()))?;
    let mut keys = Vec::new();
    for (place, jwk) in listed.iter().enumerate() {
        keys.extend(key(jwk).map_err(|why| JwksError::BadKey { place, why })?);
    }
    match keys.len() {
        0 => Err(JwksError::NoUsableKey),
        count if count > MAX_KEYS => Err(JwksError::TooMany(count)),
        _ => Ok(keys),
    }
}

fn key(jwk: &serde_json::Value) -> Result<Option<IssuerKey>, &'static str> {
    // A malformed key of a type that the servers do not store is skipped too.
    if jwk["kty"] != "RSA" && jwk["crv"] != "P-256" && jwk["crv"] != "P-384" {
        return Ok(None);
    }
    let key = SigningKey::parse(jwk)?.and_then(|key| key.to_stored());
    match key.as_ref().and_then(|key| key.kid.as_ref()) {
        Some(kid) if kid.is_empty() || kid.len() > MAX_KID => Err("its `kid` is empty or too long"),
        _ => Ok(key),
    }
}

/// The URL of an issuer's discovery document.
#[must_use]
pub fn discovery_url(issuer: &str) -> String {
    format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'))
}

#[derive(Deserialize)]
struct DiscoveryDocument {
    issuer: String,
    jwks_uri: String,
}

/// Returns the `jwks_uri` of an issuer's discovery document.
///
/// # Errors
/// Fails if the document is malformed, names another issuer, or its `jwks_uri` is not an https URL.
pub fn jwks_uri(document: &[u8], issuer: &str) -> Result<String, DiscoveryError> {
    if document.len() > MAX_DOCUMENT {
        return Err(DiscoveryError::Malformed(format!("it is larger than {MAX_DOCUMENT} bytes")));
    }
    let found: DiscoveryDocument =
        serde_json::from_slice(document).map_err(|e| DiscoveryError::Malformed(e.to_string()))?;
    if found.issuer != issuer {
        return Err(DiscoveryError::OtherIssuer(found.issuer.chars().take(200).collect()));
    }
    let uri = found.jwks_uri;
    if !uri.starts_with("https://") || uri.len() > MAX_URL || !uri.bytes().all(|b| b.is_ascii_graphic()) {
        return Err(DiscoveryError::BadUri(uri.chars().take(200).collect()));
    }
    Ok(uri)
}
