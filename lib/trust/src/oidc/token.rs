//! Parses and verifies a JWT.

mod id_token;

pub use id_token::{ExpectedIdClaims, IdTokenError, MAX_ID_TOKEN, OidcUser};

use super::jwks::name;
use crate::clock::humanize_seconds;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey,
    VerificationAlgorithm,
};
use data_encoding::BASE64URL_NOPAD;
use sealane_core::state::{IssuerKey, SignatureAlgorithm, TOKEN_CLOCK_SKEW_WINDOW_MS};
use sealane_core::time::Millis;
use serde::Deserialize;
use std::fmt;

/// The maximum size of a ServiceAccount token, in bytes. Kubernetes tokens have about 1,200 bytes.
pub const MAX_TOKEN: usize = 8 * 1024;
/// The maximum accepted lifetime of a token, in milliseconds. The kubelet's tokens last from 10 minutes to a day.
pub const MAX_TOKEN_TTL_MS: u64 = 24 * 3_600_000;

/// Why a ServiceAccount token is rejected. Until the signature is verified, the error quotes only fields of the token's
/// header, never its claims.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    /// The token is too large.
    #[error("the token has {0} bytes; at most {MAX_TOKEN} are allowed")]
    TooLarge(usize),
    /// The text is not a JWT.
    #[error("this is not a ServiceAccount token (a JWT with three parts): {0}")]
    Malformed(&'static str),
    /// The token uses an unsupported algorithm.
    #[error("the token is signed with the algorithm {0:?}; only RS256, ES256 and ES384 are accepted")]
    Algorithm(String),
    /// The issuer has no key that matches the token's key ID and algorithm.
    #[error("the token is signed with the key {0}, which the cluster's issuer does not have")]
    UnknownKey(String),
    /// The signature does not verify.
    #[error("the token's signature does not match the issuer's key")]
    BadSignature,
    /// The `iss` claim does not match.
    #[error("the token comes from the issuer {0:?}, but the cluster was added with a different issuer")]
    Issuer(String),
    /// The `sub` claim does not match.
    #[error("the token belongs to {found:?}, but the cluster was added with the subject {wanted:?}")]
    Subject {
        /// The token's subject.
        found: String,
        /// The expected subject.
        wanted: String,
    },
    /// The `aud` claim is not exactly the expected audience.
    #[error("the token's audience is {found:?}; it must be the federation's id, {wanted}, and nothing else")]
    Audience {
        /// The token's audiences.
        found: Vec<String>,
        /// The expected audience.
        wanted: String,
    },
    /// The token expired this many seconds ago.
    #[error("the token expired {} ago", humanize_seconds(*.0))]
    Expired(u64),
    /// The token becomes valid only in this many seconds.
    #[error("the token becomes valid in {}: the clock of this server or of the issuer is wrong", humanize_seconds(*.0))]
    NotYetValid(u64),
    /// The token's lifetime, given in seconds, exceeds [`MAX_TOKEN_TTL_MS`].
    #[error(
        "the token is valid for {0} s; at most {max} s are allowed. Use a projected ServiceAccount token, which the \
         kubelet renews",
        max = MAX_TOKEN_TTL_MS / 1000
    )]
    LongLived(u64),
}

/// The claims that a token must have.
#[derive(Debug, Clone, Copy)]
pub struct ExpectedClaims<'a> {
    /// The required `iss` claim. `None` accepts any issuer name, provided that one of the given keys signed the token.
    pub issuer: Option<&'a str>,
    /// The required `sub` claim.
    pub subject: &'a str,
    /// The required `aud` claim. The token must have no other audience.
    pub audience: &'a str,
    /// The current time.
    pub now: Millis,
}

/// The claims of a verified token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedClaims {
    /// The token's expiry time, from its `exp` claim.
    pub expires: Millis,
    /// The `jti` claim, for logs.
    pub id: Option<String>,
}

/// A parsed JWT that is not verified yet.
#[derive(Clone)]
pub struct UnverifiedJwt<'a> {
    /// The signed text: header and payload as received.
    signed: &'a str,
    payload: JwtPayload,
    signature: Vec<u8>,
    algorithm: SignatureAlgorithm,
    kid: Option<String>,
}

#[derive(Deserialize)]
struct JwtHeader {
    alg: String,
    kid: Option<String>,
    crit: Option<serde::de::IgnoredAny>,
}

#[derive(Clone, Deserialize)]
struct JwtPayload {
    iss: String,
    sub: String,
    aud: JwtAudience,
    exp: u64,
    iat: u64,
    nbf: Option<u64>,
    jti: Option<String>,
}

#[derive(Clone, Deserialize)]
#[serde(untagged)]
enum JwtAudience {
    One(String),
    Several(Vec<String>),
}

impl fmt::Debug for UnverifiedJwt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("algorithm", &self.algorithm)
            .field("kid", &self.kid)
            .finish_non_exhaustive()
    }
}

impl<'a> UnverifiedJwt<'a> {
    /// Parses a token, ignoring surrounding whitespace.
    ///
    /// # Errors
    /// Fails if the text is not a JWT or uses an unsupported algorithm.
    pub fn parse(text: &'a str) -> Result<Self, JwtError> {
        UnverifiedJwt::parse_up_to(text, MAX_TOKEN)
    }

    fn parse_up_to(text: &'a str, limit: usize) -> Result<Self, JwtError> {
        let text = text.trim();
        if text.len() > limit {
            return Err(JwtError::TooLarge(text.len()));
        }
        let parts = || {
            let (signed, signature) = text.rsplit_once('.')?;
            let (header, payload) = signed.split_once('.')?;
            (!payload.contains('.')).then_some((signed, header, payload, signature))
        };
        let (signed, header, payload, signature) =
            parts().ok_or(JwtError::Malformed("it does not have three parts"))?;
        let header: JwtHeader = json(header, "its header cannot be read")?;
        if header.crit.is_some() {
            return Err(JwtError::Malformed("it has critical extensions (`crit`)"));
        }
        let algorithm = algorithm(&header.alg)?;
        let payload = json(payload, "its claims cannot be read (iss, sub, aud, exp and iat are required)")?;
        let signature = decode(signature, "its signature is not base64url")?;
        Ok(UnverifiedJwt { signed, payload, signature, algorithm, kid: header.kid })
    }

    /// The key ID in the token's header.
    #[must_use]
    pub fn kid(&self) -> Option<&str> {
        self.kid.as_deref()
    }

    /// Whether one of the keys matches the token's `kid` and algorithm.
    #[must_use]
    pub fn has_candidate_key(&self, keys: &[IssuerKey]) -> bool {
        self.candidates(keys).next().is_some()
    }

    /// The SHA-256 of the token's header and payload. It identifies the token even if the signature is re-encoded or
    /// replaced.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        crate::sha256(self.signed.as_bytes())
    }

    /// The keys that may have signed the token: those with its algorithm and its `kid`. If the token or a key has no `kid`,
    /// the algorithm alone decides.
    fn candidates<'k>(&self, keys: &'k [IssuerKey]) -> impl Iterator<Item = &'k IssuerKey> {
        let named = move |key: &&IssuerKey| match (&self.kid, &key.kid) {
            (Some(wanted), Some(kid)) => wanted == kid,
            _ => true,
        };
        keys.iter().filter(|key| key.algorithm == self.algorithm).filter(named)
    }

    /// Verifies the signature with the issuer's keys, and then the claims.
    ///
    /// # Errors
    /// Returns the first failed check.
    pub fn verify(
        &self,
        keys: &[IssuerKey],
        expected: &ExpectedClaims<'_>,
    ) -> Result<VerifiedClaims, JwtError> {
        if !self.has_candidate_key(keys) {
            let kid = self.kid.as_deref().unwrap_or("without a key ID").chars().take(80).collect();
            return Err(JwtError::UnknownKey(kid));
        }
        if !self.candidates(keys).any(|key| self.is_signed_by(key)) {
            return Err(JwtError::BadSignature);
        }
        self.payload.check(expected)
    }

    fn is_signed_by(&self, key: &IssuerKey) -> bool {
        let algorithm: &dyn VerificationAlgorithm = match key.algorithm {
            SignatureAlgorithm::Rs256 => &RSA_PKCS1_2048_8192_SHA256,
            SignatureAlgorithm::Es256 => &ECDSA_P256_SHA256_FIXED,
            SignatureAlgorithm::Es384 => &ECDSA_P384_SHA384_FIXED,
        };
        UnparsedPublicKey::new(algorithm, &key.key).verify(self.signed.as_bytes(), &self.signature).is_ok()
    }
}

impl JwtPayload {
    fn check(&self, expected: &ExpectedClaims<'_>) -> Result<VerifiedClaims, JwtError> {
        if expected.issuer.is_some_and(|issuer| issuer != self.iss) {
            return Err(JwtError::Issuer(truncate_claim(&self.iss)));
        }
        if self.sub != expected.subject {
            let (found, wanted) = (truncate_claim(&self.sub), expected.subject.to_owned());
            return Err(JwtError::Subject { found, wanted });
        }
        let audience = match &self.aud {
            JwtAudience::One(one) => std::slice::from_ref(one),
            JwtAudience::Several(several) => several,
        };
        if audience != [expected.audience] {
            let found = audience.iter().take(8).map(|one| truncate_claim(one)).collect();
            return Err(JwtError::Audience { found, wanted: expected.audience.to_owned() });
        }
        self.check_times(expected.now)?;
        Ok(VerifiedClaims { expires: millis(self.exp), id: self.jti.as_deref().map(truncate_claim) })
    }

    fn check_times(&self, now: Millis) -> Result<(), JwtError> {
        let (from, end) = (self.nbf.unwrap_or(self.iat).max(self.iat), millis(self.exp));
        if end.plus(TOKEN_CLOCK_SKEW_WINDOW_MS) <= now {
            return Err(JwtError::Expired(now.since(end) / 1000));
        }
        if millis(from) > now.plus(TOKEN_CLOCK_SKEW_WINDOW_MS) {
            return Err(JwtError::NotYetValid(millis(from).since(now) / 1000));
        }
        let life = self.exp.saturating_sub(self.iat);
        if life.saturating_mul(1000) > MAX_TOKEN_TTL_MS {
            return Err(JwtError::LongLived(life));
        }
        Ok(())
    }
}

fn algorithm(text: &str) -> Result<SignatureAlgorithm, JwtError> {
    use SignatureAlgorithm::{Es256, Es384, Rs256};
    let found = [Rs256, Es256, Es384].into_iter().find(|a| name(*a) == text);
    found.ok_or_else(|| JwtError::Algorithm(text.chars().take(20).collect()))
}

fn millis(seconds: u64) -> Millis {
    Millis(seconds.saturating_mul(1000))
}

fn truncate_claim(text: &str) -> String {
    text.chars().take(200).collect()
}

fn decode(part: &str, rule: &'static str) -> Result<Vec<u8>, JwtError> {
    BASE64URL_NOPAD.decode(part.as_bytes()).map_err(|_| JwtError::Malformed(rule))
}

fn json<T: serde::de::DeserializeOwned>(part: &str, rule: &'static str) -> Result<T, JwtError> {
    serde_json::from_slice(&decode(part, rule)?).map_err(|_| JwtError::Malformed(rule))
}
