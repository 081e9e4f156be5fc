//! A token's signature and lifetime.

use crate::key_set::{KeySet, is_supported};
use jsonwebtoken::{Algorithm, TokenData};
use sealane_core::time::Millis;
use sealane_route::access::{Claims, TokenError};
use serde::Deserialize;
use std::fmt;
use std::sync::OnceLock;
use std::time::Duration;

/// The largest token.
pub const MAX_TOKEN_BYTES: usize = 16 * 1024;
/// How far the issuer's clock may be off.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);
/// The most keys that are tried for one token. Only a token without a key ID needs several.
const MAX_TRIED_KEYS: usize = 8;

/// The token in the value of an `Authorization` header.
///
/// # Errors
/// Fails if the scheme is not `Bearer`, or the token is too large.
pub fn bearer_token(authorization: &[u8]) -> Result<&[u8], TokenError> {
    const SCHEME: &[u8] = b"bearer ";
    let parts = authorization
        .split_at_checked(SCHEME.len())
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case(SCHEME));
    let token = parts.ok_or(TokenError::Missing)?.1.trim_ascii();
    if token.len() > MAX_TOKEN_BYTES { Err(TokenError::TooLarge) } else { Ok(token) }
}

/// A parsed token. Its claims prove nothing until [`Token::verify`] has passed.
pub struct Token {
    text: Box<str>,
    algorithm: Algorithm,
    key_id: Option<String>,
    registered: RegisteredClaims,
    claims: OnceLock<Claims>,
}

/// The claims that are checked before the signature. Times are in seconds since 1970.
#[derive(Deserialize)]
struct RegisteredClaims {
    iss: Option<String>,
    exp: Option<f64>,
    nbf: Option<f64>,
}

/// A token is a secret.
impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").finish_non_exhaustive()
    }
}

impl Token {
    /// Parses a token in the compact form.
    ///
    /// # Errors
    /// Fails if it is malformed, requires an extension, or names an unsupported algorithm.
    pub fn parse(text: &[u8]) -> Result<Self, TokenError> {
        let text = str::from_utf8(text).map_err(|_| TokenError::Malformed)?;
        let TokenData { header, claims: registered } =
            jsonwebtoken::dangerous::insecure_decode(text).map_err(|_| TokenError::Malformed)?;
        if header.crit.is_some() {
            return Err(TokenError::Malformed);
        }
        if !is_supported(header.alg) {
            return Err(TokenError::Algorithm);
        }
        Ok(Token {
            text: text.into(),
            algorithm: header.alg,
            key_id: header.kid,
            registered,
            claims: OnceLock::new(),
        })
    }

    /// The token as the client sent it.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        self.text.as_bytes()
    }

    /// The value of `iss`.
    #[must_use]
    pub fn issuer(&self) -> Option<&str> {
        self.registered.iss.as_deref()
    }

    /// All claims. Call it only for a verified token: the parsed form can be a hundred times as large as the text.
    #[must_use]
    pub fn claims(&self) -> &Claims {
        // A payload that is no JSON object has no audience, so it satisfies no rule.
        self.claims.get_or_init(|| {
            jsonwebtoken::dangerous::insecure_decode_claims(self.as_bytes()).unwrap_or_default()
        })
    }

    /// Checks the signature. This is the only expensive step.
    ///
    /// # Errors
    /// Fails if no key of the set has signed the token.
    pub fn verify(&self, keys: &KeySet) -> Result<(), TokenError> {
        let (message, signature) = self.text.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let mut error = TokenError::UnknownKey;
        for key in keys.candidates(self.key_id.as_deref(), self.algorithm).take(MAX_TRIED_KEYS) {
            match jsonwebtoken::crypto::verify(signature, message.as_bytes(), key, self.algorithm) {
                Ok(true) => return Ok(()),
                // Without a key ID, a bad signature looks the same as a new key.
                _ if self.key_id.is_none() => {}
                Ok(false) | Err(_) => error = TokenError::Signature,
            }
        }
        Err(error)
    }

    /// Checks `exp` and `nbf`.
    ///
    /// # Errors
    /// Fails if the token has no expiry, or is not valid at this time.
    pub fn check_lifetime(&self, now: Millis) -> Result<(), TokenError> {
        let (now, skew) = (Duration::from_millis(now.0).as_secs_f64(), MAX_CLOCK_SKEW.as_secs_f64());
        match (self.registered.exp, self.registered.nbf) {
            (None, _) => Err(TokenError::NoExpiry),
            (Some(expires), _) if now - skew >= expires => Err(TokenError::Expired),
            (_, Some(not_before)) if now + skew < not_before => Err(TokenError::NotYetValid),
            _ => Ok(()),
        }
    }
}
