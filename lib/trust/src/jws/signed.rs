//! A token in the compact form, and its signature.

use super::algorithm::Algorithm;
use super::key_set::KeySet;
use data_encoding::BASE64URL_NOPAD;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny, IntoDeserializer, value};
use std::fmt;

/// The most keys that are tried for one token. Only a token without a key ID needs several.
const MAX_TRIED_KEYS: usize = 8;

/// Why a text is no signed token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JwsError {
    /// What is wrong with its form.
    Malformed(&'static str),
    /// The start of an `alg` that is no public-key algorithm.
    Algorithm(String),
}

/// Why a signature does not verify.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignatureError {
    /// No key has the token's key ID and algorithm.
    UnknownKey,
    /// No such key has made the signature.
    Invalid,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    crit: Option<IgnoredAny>,
}

/// A parsed token. Its payload proves nothing until [`SignedToken::verify`] has passed.
#[derive(Clone)]
pub struct SignedToken {
    text: Box<str>,
    /// The length of the header and the payload, with the dot between them.
    signed_length: usize,
    algorithm: Algorithm,
    key_id: Option<String>,
}

/// A token is a secret.
impl fmt::Debug for SignedToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Token");
        fields.field("algorithm", &self.algorithm).field("kid", &self.key_id).finish_non_exhaustive()
    }
}

/// Decodes a part. AWS's load balancers add padding, which must then be complete.
fn decode(part: &str) -> Option<Vec<u8>> {
    let unpadded = part.trim_end_matches('=');
    let is_complete = unpadded.len() == part.len() || part.len() == unpadded.len().next_multiple_of(4);
    BASE64URL_NOPAD.decode(unpadded.as_bytes()).ok().filter(|_| is_complete)
}

/// Serde would also read a list as a struct.
fn json_object<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&decode(part).filter(|json| json.trim_ascii_start().starts_with(b"{"))?).ok()
}

impl SignedToken {
    /// Parses the header, and checks the form of the rest.
    ///
    /// # Errors
    /// Fails if the token is malformed, requires an extension, or names an unsupported algorithm.
    pub fn parse(text: &str) -> Result<Self, JwsError> {
        let mut parts = text.split('.');
        let (Some(header), Some(payload), Some(signature), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(JwsError::Malformed("it does not have three parts"));
        };
        let Header { alg, kid, crit } =
            json_object(header).ok_or(JwsError::Malformed("its header cannot be read"))?;
        if crit.is_some() {
            return Err(JwsError::Malformed("it has critical extensions (`crit`)"));
        }
        let algorithm = Algorithm::deserialize(alg.as_str().into_deserializer())
            .map_err(|_: value::Error| JwsError::Algorithm(alg.chars().take(20).collect()))?;
        decode(signature).ok_or(JwsError::Malformed("its signature is not base64url"))?;
        Ok(SignedToken {
            text: text.into(),
            signed_length: header.len() + 1 + payload.len(),
            algorithm,
            key_id: kid,
        })
    }

    /// The token as it was parsed.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The header and the payload, which the signature covers.
    #[must_use]
    pub fn signed_part(&self) -> &str {
        &self.text[..self.signed_length]
    }

    /// The payload in base64url.
    #[must_use]
    pub fn encoded_payload(&self) -> &str {
        self.signed_part().split_once('.').map_or("", |(_, payload)| payload)
    }

    /// Parses the payload; `None` unless it is a JSON object of this type.
    #[must_use]
    pub fn payload<T: DeserializeOwned>(&self) -> Option<T> {
        json_object(self.encoded_payload())
    }

    /// The value of `kid`.
    #[must_use]
    pub fn key_id(&self) -> Option<&str> {
        self.key_id.as_deref()
    }

    /// Whether a key has the token's key ID and algorithm.
    #[must_use]
    pub fn has_candidate_key(&self, keys: &KeySet) -> bool {
        keys.candidates(self.key_id(), self.algorithm).next().is_some()
    }

    /// Checks the signature. This is the only expensive step.
    ///
    /// # Errors
    /// Fails if no key of the set has signed the token.
    pub fn verify(&self, keys: &KeySet) -> Result<(), SignatureError> {
        let signature = decode(&self.text[self.signed_length + 1..]).ok_or(SignatureError::Invalid)?;
        let mut candidates = keys.candidates(self.key_id(), self.algorithm).take(MAX_TRIED_KEYS).peekable();
        candidates.peek().ok_or(SignatureError::UnknownKey)?;
        let is_valid =
            candidates.any(|key| key.verifies(self.algorithm, self.signed_part().as_bytes(), &signature));
        if is_valid { Ok(()) } else { Err(SignatureError::Invalid) }
    }
}
