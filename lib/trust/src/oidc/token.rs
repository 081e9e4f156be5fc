//! The claims of a ServiceAccount token.

mod id_token;

pub use id_token::{ExpectedIdClaims, IdTokenError, MAX_ID_TOKEN, OidcUser};

use crate::clock::humanize_seconds;
use crate::jws::{JwsError, KeySet, SignatureError, SignedToken};
use sealane_core::state::TOKEN_CLOCK_SKEW_WINDOW_MS;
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
    #[error(
        "the token is signed with the algorithm {0:?}; only public-key algorithms such as RS256 are accepted"
    )]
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
pub struct UnverifiedJwt {
    token: SignedToken,
    payload: JwtPayload,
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

impl fmt::Debug for UnverifiedJwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.token.fmt(f)
    }
}

impl UnverifiedJwt {
    /// Parses a token, ignoring surrounding whitespace.
    ///
    /// # Errors
    /// Fails if the text is not a JWT or uses an unsupported algorithm.
    pub fn parse(text: &str) -> Result<Self, JwtError> {
        UnverifiedJwt::parse_up_to(text, MAX_TOKEN)
    }

    fn parse_up_to(text: &str, limit: usize) -> Result<Self, JwtError> {
        let text = text.trim();
        if text.len() > limit {
            return Err(JwtError::TooLarge(text.len()));
        }
        let token = SignedToken::parse(text).map_err(|error| match error {
            JwsError::Malformed(why) => JwtError::Malformed(why),
            JwsError::Algorithm(name) => JwtError::Algorithm(name),
        })?;
        let unreadable =
            JwtError::Malformed("its claims cannot be read (iss, sub, aud, exp and iat are required)");
        Ok(UnverifiedJwt { payload: token.payload().ok_or(unreadable)?, token })
    }

    /// The key ID in the token's header.
    #[must_use]
    pub fn kid(&self) -> Option<&str> {
        self.token.key_id()
    }

    /// Whether one of the keys matches the token's `kid` and algorithm.
    #[must_use]
    pub fn has_candidate_key(&self, keys: &KeySet) -> bool {
        self.token.has_candidate_key(keys)
    }

    /// The SHA-256 of the token's header and payload. It identifies the token even if the signature is re-encoded or
    /// replaced.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        crate::sha256(self.token.signed_part().as_bytes())
    }

    /// Verifies the signature with the issuer's keys, and then the claims.
    ///
    /// # Errors
    /// Returns the first failed check.
    pub fn verify(&self, keys: &KeySet, expected: &ExpectedClaims<'_>) -> Result<VerifiedClaims, JwtError> {
        self.token.verify(keys).map_err(|error| match error {
            SignatureError::UnknownKey => {
                JwtError::UnknownKey(self.kid().unwrap_or("without a key ID").chars().take(80).collect())
            }
            SignatureError::Invalid => JwtError::BadSignature,
        })?;
        self.payload.check(expected)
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

fn millis(seconds: u64) -> Millis {
    Millis(seconds.saturating_mul(1000))
}

fn truncate_claim(text: &str) -> String {
    text.chars().take(200).collect()
}
