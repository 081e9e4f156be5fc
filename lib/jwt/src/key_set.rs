//! The public keys of an issuer.

use data_encoding::BASE64URL_NOPAD;
use jsonwebtoken::{Algorithm, DecodingKey};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::ops::RangeInclusive;

/// The largest key set, as JSON.
pub const MAX_KEY_SET_BYTES: usize = 256 * 1024;
/// The most usable keys in a set.
const MAX_KEYS: usize = 64;
/// The lengths of an RSA modulus in bytes: 2,048 to 8,192 bits.
const RSA_MODULUS_BYTES: RangeInclusive<usize> = 256..=1024;
const RSA_ALGORITHMS: &[Algorithm] =
    &[Algorithm::RS256, Algorithm::RS384, Algorithm::RS512, Algorithm::PS256];

/// Why a key set cannot be used. No message quotes the input, because that may be the response of any server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum KeySetError {
    #[error("the key set is larger than {} KiB", MAX_KEY_SET_BYTES / 1024)]
    TooLarge,
    #[error("the key set is not a JSON object with a list named keys")]
    Malformed,
    #[error("the key set has more than {MAX_KEYS} signing keys")]
    TooManyKeys,
    #[error(
        "the key set has no public signing key of type RSA (2,048 to 8,192 bits), P-256, P-384 or Ed25519"
    )]
    NoUsableKey,
}

/// The signing keys of a JSON Web Key Set. It has at least one.
#[derive(Debug, Clone)]
pub struct KeySet(Vec<SigningKey>);

#[derive(Debug, Clone)]
struct SigningKey {
    fields: PublicJwk,
    key: DecodingKey,
    /// The algorithms that fit the key's type.
    algorithms: &'static [Algorithm],
}

/// The fields of a JSON Web Key that a verification needs.
#[derive(Debug, Clone, Deserialize, Serialize)]
struct PublicJwk {
    kid: Option<String>,
    alg: Option<Algorithm>,
    #[serde(flatten)]
    material: KeyMaterial,
}

#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(tag = "kty", rename_all = "UPPERCASE")]
enum KeyMaterial {
    Rsa { n: String, e: String },
    Ec { crv: String, x: String, y: String },
    Okp { crv: String, x: String },
}

impl KeySet {
    /// Parses a key set. Keys for encryption, and those of other types, are left out.
    ///
    /// # Errors
    /// Fails if the set exceeds a limit, or has no usable key.
    pub fn parse(json: &[u8]) -> Result<Self, KeySetError> {
        if json.len() > MAX_KEY_SET_BYTES {
            return Err(KeySetError::TooLarge);
        }
        let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
        let document: Value = serde_json::from_slice(json).map_err(|_| KeySetError::Malformed)?;
        let listed = document["keys"].as_array().ok_or(KeySetError::Malformed)?;
        let keys: Vec<_> = listed.iter().filter_map(SigningKey::parse).collect();
        match keys.len() {
            0 => Err(KeySetError::NoUsableKey),
            1..=MAX_KEYS => Ok(KeySet(keys)),
            _ => Err(KeySetError::TooManyKeys),
        }
    }

    /// The usable keys as JSON, without certificates and private fields.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        let keys: Vec<_> = self.0.iter().map(|key| &key.fields).collect();
        serde_json::json!({ "keys": keys }).to_string().into_bytes()
    }

    /// The keys that may have signed a token. Key IDs count only if both the token and the key have one.
    pub(crate) fn candidates(
        &self,
        key_id: Option<&str>,
        algorithm: Algorithm,
    ) -> impl Iterator<Item = &DecodingKey> {
        let has_id =
            move |key: &SigningKey| key.fields.kid.as_deref().zip(key_id).is_none_or(|(own, id)| own == id);
        self.0.iter().filter(move |key| key.signs_with(algorithm) && has_id(key)).map(|key| &key.key)
    }
}

/// Whether some type of key signs with this algorithm.
pub(crate) fn is_supported(algorithm: Algorithm) -> bool {
    RSA_ALGORITHMS.contains(&algorithm)
        || matches!(algorithm, Algorithm::ES256 | Algorithm::ES384 | Algorithm::EdDSA)
}

impl SigningKey {
    fn parse(json: &Value) -> Option<Self> {
        let verifies = json["use"].as_str().is_none_or(|usage| usage != "enc")
            && json["key_ops"]
                .as_array()
                .is_none_or(|ops| ops.is_empty() || ops.iter().any(|op| op == "verify"));
        let fields = PublicJwk::deserialize(json).ok().filter(|_| verifies)?;
        let (key, algorithms): (_, &[Algorithm]) = match &fields.material {
            KeyMaterial::Rsa { n, e } => {
                let modulus = integer(n).filter(|modulus| RSA_MODULUS_BYTES.contains(&modulus.len()))?;
                (DecodingKey::from_rsa_raw_components(&modulus, &integer(e)?), RSA_ALGORITHMS)
            }
            KeyMaterial::Ec { crv, x, y } if crv == "P-256" => (curve_point(x, y, 32)?, &[Algorithm::ES256]),
            KeyMaterial::Ec { crv, x, y } if crv == "P-384" => (curve_point(x, y, 48)?, &[Algorithm::ES384]),
            KeyMaterial::Okp { crv, x } if crv == "Ed25519" => {
                (DecodingKey::from_ed_der(&decode(x).filter(|key| key.len() == 32)?), &[Algorithm::EdDSA])
            }
            KeyMaterial::Ec { .. } | KeyMaterial::Okp { .. } => return None,
        };
        fields.alg.is_none_or(|own| algorithms.contains(&own)).then_some(SigningKey {
            fields,
            key,
            algorithms,
        })
    }

    fn signs_with(&self, algorithm: Algorithm) -> bool {
        self.algorithms.contains(&algorithm) && self.fields.alg.is_none_or(|own| own == algorithm)
    }
}

/// Decodes base64url. Some issuers add padding, or use the standard alphabet.
fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64URL_NOPAD.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_").as_bytes()).ok()
}

/// A big-endian integer without leading zeros. Java's `BigInteger` adds one, and other libraries omit them.
fn integer(text: &str) -> Option<Vec<u8>> {
    Some(decode(text)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// The uncompressed form of a point whose coordinates have `length` bytes.
fn curve_point(x: &str, y: &str, length: usize) -> Option<DecodingKey> {
    let mut point = vec![4];
    for coordinate in [integer(x)?, integer(y)?] {
        point.extend(std::iter::repeat_n(0, length.checked_sub(coordinate.len())?).chain(coordinate));
    }
    Some(DecodingKey::from_ec_der(&point))
}
