//! A token's signature and lifetime.

use sealane_core::time::Millis;
use sealane_route::access::{Claims, TokenError};
use sealane_trust::jws::{JwsError, KeySet, SignatureError, SignedToken};
use serde::Deserialize;
use std::fmt;
use std::sync::OnceLock;
use std::time::Duration;

/// The largest token. One with 500 groups has about 20 KiB.
pub const MAX_TOKEN_BYTES: usize = 64 * 1024;
/// How far the issuer's clock may be off.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);

/// A parsed token. Its claims prove nothing until [`Token::verify`] has passed.
pub struct Token {
    signed: SignedToken,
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
    /// Fails if it is too large or malformed, requires an extension, or names an unsupported algorithm.
    pub fn parse(text: &[u8]) -> Result<Self, TokenError> {
        if text.len() > MAX_TOKEN_BYTES {
            return Err(TokenError::TooLarge);
        }
        let text = str::from_utf8(text).map_err(|_| TokenError::Malformed)?;
        let signed = SignedToken::parse(text).map_err(|error| match error {
            JwsError::Malformed(_) => TokenError::Malformed,
            JwsError::Algorithm(_) => TokenError::Algorithm,
        })?;
        Ok(Token {
            registered: signed.payload().ok_or(TokenError::Malformed)?,
            signed,
            claims: OnceLock::new(),
        })
    }

    /// The payload in base64url.
    #[must_use]
    pub fn encoded_payload(&self) -> &str {
        self.signed.encoded_payload()
    }

    /// The token as the client sent it.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        self.signed.as_str().as_bytes()
    }

    /// The value of `iss`.
    #[must_use]
    pub fn issuer(&self) -> Option<&str> {
        self.registered.iss.as_deref()
    }

    /// All claims. Call it only for a verified token: the parsed form can be a hundred times as large as the text.
    #[must_use]
    pub fn claims(&self) -> &Claims {
        self.claims.get_or_init(|| self.signed.payload().unwrap_or_default())
    }

    /// Checks the signature. This is the only expensive step.
    ///
    /// # Errors
    /// Fails if no key of the set has signed the token.
    pub fn verify(&self, keys: &KeySet) -> Result<(), TokenError> {
        self.signed.verify(keys).map_err(|error| match error {
            SignatureError::Invalid if self.signed.key_id().is_some() => TokenError::Signature,
            // Without a key ID, a bad signature looks the same as a new key.
            SignatureError::Invalid | SignatureError::UnknownKey => TokenError::UnknownKey,
        })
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
