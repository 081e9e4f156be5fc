//! OIDC ID tokens, which identify a signed-in user.
//!
//! Invariant: a token must name the audience that the operator configured. A token issued for another application is
//! rejected.

use super::{JwtAudience, JwtError, MAX_TOKEN_TTL_MS, UnverifiedJwt, millis, truncate_claim};
use crate::clock::humanize_seconds;
use crate::jws::KeySet;
use sealane_core::time::Millis;
use serde_json::{Map, Value};

/// The maximum size of an ID token, in bytes. Entra ID lists up to 200 groups: about 12 KiB as object IDs, and more as
/// names.
pub const MAX_ID_TOKEN: usize = 32 * 1024;

/// The claims for a user's name, in order of preference. Only `sub` is always present.
const USER_NAME_CLAIMS: [&str; 3] = ["preferred_username", "email", "sub"];

/// Why an ID token is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdTokenError {
    /// The token is malformed or unsupported.
    #[error("the token cannot be read: {0}")]
    Malformed(String),
    /// No key of the issuer verifies the signature.
    #[error("the token is not signed with a key of the configured issuer")]
    Signature,
    /// The `iss` claim does not match.
    #[error("the token comes from the issuer {0:?}, which is not the configured one")]
    Issuer(String),
    /// The `aud` claim lacks the configured audience.
    #[error("the token's audience is {0:?}, which does not include the configured audience")]
    Audience(Vec<String>),
    /// The token expired this many seconds ago.
    #[error("the token expired {} ago: sign in again", humanize_seconds(*.0))]
    Expired(u64),
    /// The token becomes valid only in this many seconds.
    #[error("the token becomes valid in {}: the clock of this server or of the issuer is wrong", humanize_seconds(*.0))]
    NotYetValid(u64),
    /// The token's lifetime, given in seconds, is too long.
    #[error("the token is valid for {0} s; at most {max} s are allowed", max = MAX_TOKEN_TTL_MS / 1000)]
    LongLived(u64),
    /// The issuer left out the groups claim because the user is in too many groups, and marked the token accordingly (Entra
    /// ID's groups overage claim).
    #[error(
        "the token of {0} lists no groups: the identity provider leaves them out for people in too many groups (groups overage; \
         over 200 in Entra ID). Ask its administrator to emit only the groups assigned to the application, or use app roles \
         with --web-groups-claim=roles (chart value web.groupsClaim)"
    )]
    GroupsOverage(String),
}

impl IdTokenError {
    /// Converts a JWT parse error to `IdTokenError::Malformed`.
    fn from_parse_error(refusal: &JwtError) -> Self {
        IdTokenError::Malformed(match refusal {
            JwtError::TooLarge(bytes) => {
                format!("it has {bytes} bytes; at most {MAX_ID_TOKEN} are allowed")
            }
            JwtError::Malformed(why) => (*why).to_owned(),
            other => other.to_string(),
        })
    }

    fn from_time_error(refusal: &JwtError) -> Self {
        match refusal {
            JwtError::Expired(seconds) => IdTokenError::Expired(*seconds),
            JwtError::NotYetValid(seconds) => IdTokenError::NotYetValid(*seconds),
            JwtError::LongLived(seconds) => IdTokenError::LongLived(*seconds),
            other => IdTokenError::from_parse_error(other),
        }
    }
}

/// The claims that an ID token must have.
#[derive(Debug, Clone, Copy)]
pub struct ExpectedIdClaims<'a> {
    /// The required `iss` claim.
    pub issuer: &'a str,
    /// An audience that the token must include.
    pub audience: &'a str,
    /// The name of the claim that lists the user's groups.
    pub groups: &'a str,
    /// The current time.
    pub now: Millis,
}

/// A signed-in user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OidcUser {
    /// The user's name.
    pub name: String,
    /// The user's groups.
    pub groups: Vec<String>,
    /// The token's expiry.
    pub expires: Millis,
}

impl OidcUser {
    /// Parses an ID token, for [`UnverifiedJwt::verify_id_token`].
    ///
    /// # Errors
    /// Fails if the text is not a JWT or uses an unsupported algorithm.
    pub fn read(text: &str) -> Result<UnverifiedJwt, IdTokenError> {
        UnverifiedJwt::parse_up_to(text, MAX_ID_TOKEN)
            .map_err(|refusal| IdTokenError::from_parse_error(&refusal))
    }
}

impl UnverifiedJwt {
    /// Verifies the signature and the claims, and returns the user.
    ///
    /// # Errors
    /// Returns the first failed check.
    pub fn verify_id_token(
        &self,
        keys: &KeySet,
        expected: &ExpectedIdClaims<'_>,
    ) -> Result<OidcUser, IdTokenError> {
        self.token.verify(keys).map_err(|_| IdTokenError::Signature)?;
        let payload = &self.payload;
        if payload.iss != expected.issuer {
            return Err(IdTokenError::Issuer(truncate_claim(&payload.iss)));
        }
        let audience = match &payload.aud {
            JwtAudience::One(one) => std::slice::from_ref(one),
            JwtAudience::Several(several) => several,
        };
        if !audience.iter().any(|one| one == expected.audience) {
            return Err(IdTokenError::Audience(
                audience.iter().take(8).map(|one| truncate_claim(one)).collect(),
            ));
        }
        payload.check_times(expected.now).map_err(|refusal| IdTokenError::from_time_error(&refusal))?;
        let claims: Map<String, Value> = self.token.payload().unwrap_or_default();
        let name = USER_NAME_CLAIMS
            .iter()
            .find_map(|name| claims.get(*name)?.as_str().filter(|text| !text.is_empty()));
        let name = truncate_claim(name.unwrap_or("somebody"));
        if has_overage(&claims, expected.groups) {
            return Err(IdTokenError::GroupsOverage(name));
        }
        Ok(OidcUser {
            name,
            groups: claims.get(expected.groups).map(groups).unwrap_or_default(),
            expires: millis(payload.exp),
        })
    }
}

/// Whether the token has a reference in place of the groups claim: `_claim_names`, or `hasgroups` in Entra ID's implicit flow.
fn has_overage(claims: &Map<String, Value>, claim: &str) -> bool {
    let is_distributed = claims.get("_claim_names").is_some_and(|names| names.get(claim).is_some());
    let is_flagged =
        claim == "groups" && claims.get("hasgroups").is_some_and(|flag| flag == true || flag == "true");
    !claims.contains_key(claim) && (is_distributed || is_flagged)
}

/// Reads a groups claim, which is a string or an array.
fn groups(claim: &Value) -> Vec<String> {
    match claim {
        Value::String(one) => vec![one.clone()],
        Value::Array(several) => several.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        _ => Vec::new(),
    }
}
