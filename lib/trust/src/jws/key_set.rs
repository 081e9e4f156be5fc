//! The public keys of an issuer.

use super::algorithm::{Algorithm, KeyType};
use aws_lc_rs::signature::UnparsedPublicKey;
use data_encoding::BASE64URL_NOPAD;
use sealane_core::state::{IssuerKey, SignatureAlgorithm};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::ops::RangeInclusive;

/// The largest key set, as JSON.
pub const MAX_KEY_SET_BYTES: usize = 256 * 1024;
/// The most usable keys in a set.
const MAX_KEYS: usize = 64;
/// The lengths of an RSA modulus in bytes: 2,048 to 8,192 bits.
const RSA_MODULUS_BYTES: RangeInclusive<usize> = 256..=1024;
const LENGTH_ERROR: &str = "its coordinates do not have the length that its curve requires";
/// The types of keys that the servers can store for a cluster, each with its one algorithm.
const STORED_ALGORITHMS: [(SignatureAlgorithm, Algorithm); 3] = [
    (SignatureAlgorithm::Rs256, Algorithm::Rs256),
    (SignatureAlgorithm::Es256, Algorithm::Es256),
    (SignatureAlgorithm::Es384, Algorithm::Es384),
];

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
        "the key set has no public signing key of type RSA (2,048 to 8,192 bits), P-256, P-384, P-521, secp256k1 or Ed25519"
    )]
    NoUsableKey,
}

/// The signing keys of a JSON Web Key Set. It has at least one.
#[derive(Debug, Clone)]
pub struct KeySet(Vec<SigningKey>);

#[derive(Debug, Clone)]
pub(crate) struct SigningKey {
    id: Option<String>,
    /// The only algorithm that the key may be used with.
    algorithm: Option<Algorithm>,
    key_type: KeyType,
    /// An `RSAPublicKey` in DER, or a point.
    public_key: Vec<u8>,
    /// `None` for a stored key.
    fields: Option<PublicJwk>,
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
        let listed =
            listed_keys(&sealane_core::text::encoding::decode(json)).map_err(|_| KeySetError::Malformed)?;
        let keys: Vec<_> = listed.iter().filter_map(|key| SigningKey::parse(key).ok()?).collect();
        match keys.len() {
            0 => Err(KeySetError::NoUsableKey),
            1..=MAX_KEYS => Ok(KeySet(keys)),
            _ => Err(KeySetError::TooManyKeys),
        }
    }

    /// The usable keys as JSON, without certificates and private fields.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        let keys: Vec<_> = self.0.iter().filter_map(|key| key.fields.as_ref()).collect();
        serde_json::json!({ "keys": keys }).to_string().into_bytes()
    }

    /// The keys that the servers have stored for a cluster.
    #[must_use]
    pub fn of_stored(keys: &[IssuerKey]) -> Self {
        let key = |stored: &IssuerKey| {
            let (_, algorithm) = STORED_ALGORITHMS.into_iter().find(|(own, _)| *own == stored.algorithm)?;
            Some(SigningKey {
                id: stored.kid.clone(),
                algorithm: Some(algorithm),
                key_type: algorithm.parameters().0,
                public_key: stored.key.clone(),
                fields: None,
            })
        };
        KeySet(keys.iter().filter_map(key).collect())
    }

    /// The keys that may have signed a token. Key IDs count only if both the token and the key have one.
    pub(super) fn candidates(
        &self,
        key_id: Option<&str>,
        algorithm: Algorithm,
    ) -> impl Iterator<Item = &SigningKey> {
        let has_id = move |key: &SigningKey| key.id.as_deref().zip(key_id).is_none_or(|(own, id)| own == id);
        self.0.iter().filter(move |key| key.signs_with(algorithm) && has_id(key))
    }
}

/// The items of a key set's list `keys`.
pub(crate) fn listed_keys(json: &str) -> Result<Vec<Value>, serde_json::Error> {
    #[derive(Deserialize)]
    struct Jwks {
        keys: Vec<Value>,
    }
    serde_json::from_str(json).map(|set: Jwks| set.keys)
}

impl SigningKey {
    /// `None` for a key of another type or purpose. The error says what is wrong with a key of a known type.
    pub(crate) fn parse(json: &Value) -> Result<Option<Self>, &'static str> {
        let key_type = match (json["kty"].as_str(), json["crv"].as_str()) {
            (Some("RSA"), _) => KeyType::Rsa,
            (Some("EC"), Some("P-256")) => KeyType::P256,
            (Some("EC"), Some("secp256k1")) => KeyType::Secp256k1,
            (Some("EC"), Some("P-384")) => KeyType::P384,
            (Some("EC"), Some("P-521")) => KeyType::P521,
            (Some("OKP"), Some("Ed25519")) => KeyType::Ed25519,
            _ => return Ok(None),
        };
        let verifies = json["use"].as_str().is_none_or(|usage| usage != "enc")
            && json["key_ops"]
                .as_array()
                .is_none_or(|ops| ops.is_empty() || ops.iter().any(|op| op == "verify"));
        let fits = |own: Option<Algorithm>| own.is_none_or(|own| own.parameters().0 == key_type);
        if !verifies || !Deserialize::deserialize(&json["alg"]).is_ok_and(fits) {
            return Ok(None);
        }
        let fields = PublicJwk::deserialize(json).map_err(|_| "one of its key parameters is missing")?;
        let public_key = match &fields.material {
            KeyMaterial::Rsa { n, e } => rsa_key(&integer(n)?, &integer(e)?)?,
            KeyMaterial::Ec { x, y, .. } => curve_point([integer(x)?, integer(y)?], key_type)?,
            KeyMaterial::Okp { x, .. } => {
                Some(decode(x)?).filter(|key| key.len() == 32).ok_or(LENGTH_ERROR)?
            }
        };
        Ok(Some(SigningKey {
            id: fields.kid.clone(),
            algorithm: fields.alg,
            key_type,
            public_key,
            fields: Some(fields),
        }))
    }

    /// The form in which the servers store the key; `None` if they have none for it.
    pub(crate) fn to_stored(&self) -> Option<IssuerKey> {
        let (algorithm, _) = STORED_ALGORITHMS.into_iter().find(|(_, own)| self.signs_with(*own))?;
        Some(IssuerKey { kid: self.id.clone(), algorithm, key: self.public_key.clone() })
    }

    fn signs_with(&self, algorithm: Algorithm) -> bool {
        self.key_type == algorithm.parameters().0 && self.algorithm.is_none_or(|own| own == algorithm)
    }

    pub(super) fn verifies(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(algorithm.parameters().1, &self.public_key).verify(message, signature).is_ok()
    }
}

/// Decodes base64url. Some issuers add padding, or use the standard alphabet.
fn decode(text: &str) -> Result<Vec<u8>, &'static str> {
    let text = text.trim_end_matches('=').replace('+', "-").replace('/', "_");
    BASE64URL_NOPAD.decode(text.as_bytes()).map_err(|_| "one of its key parameters is not base64url")
}

/// A big-endian integer without leading zeros. Java's `BigInteger` adds one, and other libraries omit them.
fn integer(text: &str) -> Result<Vec<u8>, &'static str> {
    Ok(decode(text)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// The uncompressed form of a point.
fn curve_point(coordinates: [Vec<u8>; 2], curve: KeyType) -> Result<Vec<u8>, &'static str> {
    let length: usize = match curve {
        KeyType::P384 => 48,
        KeyType::P521 => 66,
        _ => 32,
    };
    let mut point = vec![4];
    for coordinate in coordinates {
        // More leading zeros than these mean a truncated key.
        let zeros = length.checked_sub(coordinate.len()).filter(|zeros| *zeros <= 8).ok_or(LENGTH_ERROR)?;
        point.extend(std::iter::repeat_n(0, zeros).chain(coordinate));
    }
    Ok(point)
}

/// Encodes `RSAPublicKey ::= SEQUENCE { modulus INTEGER, publicExponent INTEGER }` as DER.
fn rsa_key(modulus: &[u8], exponent: &[u8]) -> Result<Vec<u8>, &'static str> {
    let is_odd = |number: &[u8]| number.last().is_some_and(|byte| byte % 2 == 1);
    if !RSA_MODULUS_BYTES.contains(&modulus.len()) || !is_odd(modulus) {
        return Err("its modulus does not have 2048 to 8192 bits");
    }
    if exponent.len() > 4 || !is_odd(exponent) || exponent == [1] {
        return Err("its exponent is not an odd number from 3 to 2^32");
    }
    Ok(der(0x30, &[der_integer(modulus), der_integer(exponent)].concat()))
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
