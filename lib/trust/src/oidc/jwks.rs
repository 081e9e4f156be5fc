//! Parses an issuer's JWKS (RFC 7517) and discovery document (OpenID Connect Discovery 1.0).

use data_encoding::BASE64URL_NOPAD;
use sealane_core::state::{IssuerKey, MAX_KEYS, MAX_KID, SignatureAlgorithm};
use sealane_core::text::encoding::decode;
use serde::Deserialize;

/// The maximum size of a JWKS or an OIDC discovery document, in bytes.
pub const MAX_DOCUMENT: usize = 64 * 1024;
/// The maximum length of the `jwks_uri` in a discovery document, in bytes.
const MAX_URL: usize = 1_024;
/// The accepted sizes of an RSA modulus, in bytes: 2048 to 8192 bits.
const RSA_MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1_024;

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

#[derive(Deserialize)]
struct Jwks {
    keys: Vec<Jwk>,
}

#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    purpose: Option<String>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

/// Returns the usable keys of a JWKS. Skips unsupported types and encryption keys.
///
/// # Errors
/// Fails if the document is not a JWKS, a key is invalid, or no usable key remains.
pub fn keys(document: &[u8]) -> Result<Vec<IssuerKey>, JwksError> {
    if document.len() > MAX_DOCUMENT {
        return Err(JwksError::TooLarge);
    }
    let set: Jwks =
        serde_json::from_str(&decode(document)).map_err(|e| JwksError::Malformed(e.to_string()))?;
    let mut keys = Vec::new();
    for (place, jwk) in set.keys.into_iter().enumerate() {
        keys.extend(key(jwk).map_err(|why| JwksError::BadKey { place, why })?);
    }
    match keys.len() {
        0 => Err(JwksError::NoUsableKey),
        count if count > MAX_KEYS => Err(JwksError::TooMany(count)),
        _ => Ok(keys),
    }
}

fn key(jwk: Jwk) -> Result<Option<IssuerKey>, &'static str> {
    use SignatureAlgorithm::{Es256, Es384, Rs256};
    if jwk.purpose.as_deref().is_some_and(|purpose| purpose != "sig") {
        return Ok(None);
    }
    let algorithm = match (jwk.kty.as_str(), jwk.crv.as_deref()) {
        ("RSA", _) => Rs256,
        ("EC", Some("P-256")) => Es256,
        ("EC", Some("P-384")) => Es384,
        _ => return Ok(None),
    };
    // Skip a key whose `alg` names an unsupported algorithm, such as an RSA key for PS256 or RS512.
    if jwk.alg.as_deref().is_some_and(|alg| alg != name(algorithm)) {
        return Ok(None);
    }
    if jwk.kid.as_ref().is_some_and(|kid| kid.is_empty() || kid.len() > MAX_KID) {
        return Err("its `kid` is empty or too long");
    }
    let key = match algorithm {
        Rs256 => rsa(jwk.n.as_deref(), jwk.e.as_deref())?,
        Es256 => point(jwk.x.as_deref(), jwk.y.as_deref(), 32)?,
        Es384 => point(jwk.x.as_deref(), jwk.y.as_deref(), 48)?,
    };
    Ok(Some(IssuerKey { kid: jwk.kid, algorithm, key }))
}

/// The algorithm's `alg` value in a JWT header.
pub(super) fn name(algorithm: SignatureAlgorithm) -> &'static str {
    match algorithm {
        SignatureAlgorithm::Rs256 => "RS256",
        SignatureAlgorithm::Es256 => "ES256",
        SignatureAlgorithm::Es384 => "ES384",
    }
}

fn number(text: Option<&str>) -> Result<Vec<u8>, &'static str> {
    let text = text.ok_or("one of its key parameters is missing")?;
    BASE64URL_NOPAD.decode(text.as_bytes()).map_err(|_| "one of its key parameters is not base64url")
}

fn point(x: Option<&str>, y: Option<&str>, length: usize) -> Result<Vec<u8>, &'static str> {
    let (x, y) = (number(x)?, number(y)?);
    if x.len() != length || y.len() != length {
        return Err("its coordinates do not have the length that its curve requires");
    }
    Ok([&[4], x.as_slice(), y.as_slice()].concat())
}

/// Encodes a JWK's modulus and exponent as DER: `RSAPublicKey ::= SEQUENCE { modulus INTEGER, publicExponent INTEGER }`.
fn rsa(n: Option<&str>, e: Option<&str>) -> Result<Vec<u8>, &'static str> {
    let (n, e) = (number(n)?, number(e)?);
    let strip =
        |bytes: &[u8]| bytes.iter().position(|b| *b != 0).map_or(Vec::new(), |at| bytes[at..].to_vec());
    let (n, e) = (strip(&n), strip(&e));
    if !RSA_MODULUS_BYTES.contains(&n.len()) || n.last().is_none_or(|b| b % 2 == 0) {
        return Err("its modulus does not have 2048 to 8192 bits");
    }
    if e.is_empty() || e.len() > 4 || e.last().is_none_or(|b| b % 2 == 0) || e == [1] {
        return Err("its exponent is not an odd number from 3 to 2^32");
    }
    Ok(der(0x30, &[der_integer(&n), der_integer(&e)].concat()))
}

fn der_integer(magnitude: &[u8]) -> Vec<u8> {
    let sign: &[u8] = if magnitude.first().is_some_and(|b| *b >= 0x80) { &[0] } else { &[] };
    der(2, &[sign, magnitude].concat())
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let length = &length[length.iter().position(|b| *b != 0).unwrap_or(length.len() - 1)..];
    // In DER, a length below 128 takes one byte. Otherwise a first byte gives the number of length bytes that follow, at
    // most 2 for the keys accepted here.
    let prefix = if content.len() < 0x80 {
        vec![tag]
    } else {
        vec![tag, 0x80 | u8::try_from(length.len()).unwrap_or(8)]
    };
    [&prefix, length, content].concat()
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
