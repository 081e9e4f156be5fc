//! Tokens of people: what an issuer says of who signed in, for whoever serves them.
//!
//! Law: a token counts for one audience, which the operator names: one that was made for another program opens nothing here.

use super::{Audience, MAX_LIFE_MS, Token, TokenRefusal, json, millis, shown};
use crate::clock::spoken;
use sealane_core::state::IssuerKey;
use sealane_core::time::Millis;
use serde_json::{Map, Value};

/// The longest ID token. Entra ID lists up to 200 groups: about 12 KiB as object IDs, and more as names.
pub const MAX_ID_TOKEN: usize = 32 * 1024;

/// What somebody is called, best first: claims that some issuers give, and the one that all give.
const NAMES: [&str; 3] = ["preferred_username", "email", "sub"];

/// Why a person's token is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PersonRefusal {
    /// It is no token that is read here.
    #[error("the token cannot be read: {0}")]
    Malformed(String),
    /// No key of the issuer is meant, or another one signed.
    #[error("the token is not signed with a key of the configured issuer")]
    Signature,
    /// It is of another issuer.
    #[error("the token comes from the issuer {0:?}, which is not the configured one")]
    Issuer(String),
    /// It is for another program.
    #[error("the token's audience is {0:?}, and the configured one is not among them")]
    Audience(Vec<String>),
    /// It ran out.
    #[error("the token expired {} ago: sign in again", spoken(*.0))]
    Expired(u64),
    /// It is not valid yet.
    #[error("the token becomes valid in {}: the clock of this server or of the issuer is wrong", spoken(*.0))]
    Early(u64),
    /// It lives too long.
    #[error("the token is valid for {0} s; at most {max} s are allowed", max = MAX_LIFE_MS / 1000)]
    LongLived(u64),
    /// The issuer left out the groups claim, and says so (Entra ID's groups overage claim).
    #[error(
        "the token of {0} lists no groups: the identity provider leaves them out for people in too many groups (groups overage; \
         over 200 in Entra ID). Ask its administrator to emit only the groups assigned to the application, or use app roles \
         with --web-groups-claim=roles (chart value web.groupsClaim)"
    )]
    GroupsOverage(String),
}

impl PersonRefusal {
    /// What is wrong with a token that can not be read.
    fn unread(refusal: &TokenRefusal) -> Self {
        PersonRefusal::Malformed(match refusal {
            TokenRefusal::TooLarge(bytes) => {
                format!("it has {bytes} bytes; at most {MAX_ID_TOKEN} are allowed")
            }
            TokenRefusal::Malformed(why) => (*why).to_owned(),
            other => other.to_string(),
        })
    }

    fn time(refusal: &TokenRefusal) -> Self {
        match refusal {
            TokenRefusal::Expired(seconds) => PersonRefusal::Expired(*seconds),
            TokenRefusal::Early(seconds) => PersonRefusal::Early(*seconds),
            TokenRefusal::LongLived(seconds) => PersonRefusal::LongLived(*seconds),
            other => PersonRefusal::unread(other),
        }
    }
}

/// What is expected of a person's token.
#[derive(Debug, Clone, Copy)]
pub struct ExpectedPerson<'a> {
    /// Its issuer.
    pub issuer: &'a str,
    /// For whom it must be, alone or among others.
    pub audience: &'a str,
    /// The claim that names the person's groups.
    pub groups: &'a str,
    /// What time it is.
    pub now: Millis,
}

/// Who signed in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Person {
    /// What the issuer calls them.
    pub name: String,
    /// Their groups.
    pub groups: Vec<String>,
    /// When the token runs out.
    pub expires: Millis,
}

impl Person {
    /// Takes a token apart, for [`Token::person`].
    ///
    /// # Errors
    /// When it is none, or of an algorithm that is not taken.
    pub fn read(text: &str) -> Result<Token<'_>, PersonRefusal> {
        Token::parse_up_to(text, MAX_ID_TOKEN).map_err(|refusal| PersonRefusal::unread(&refusal))
    }
}

impl Token<'_> {
    /// Verifies the signature by the issuer's keys, and then whom the token speaks for.
    ///
    /// # Errors
    /// With the first thing that is wrong.
    pub fn person(&self, keys: &[IssuerKey], expected: &ExpectedPerson<'_>) -> Result<Person, PersonRefusal> {
        if !self.candidates(keys).any(|key| self.is_signed_by(key)) {
            return Err(PersonRefusal::Signature);
        }
        let payload = &self.payload;
        if payload.iss != expected.issuer {
            return Err(PersonRefusal::Issuer(shown(&payload.iss)));
        }
        let audience = match &payload.aud {
            Audience::One(one) => std::slice::from_ref(one),
            Audience::Several(several) => several,
        };
        if !audience.iter().any(|one| one == expected.audience) {
            return Err(PersonRefusal::Audience(audience.iter().take(8).map(|one| shown(one)).collect()));
        }
        payload.check_times(expected.now).map_err(|refusal| PersonRefusal::time(&refusal))?;
        let claims = self.claims().map_err(|refusal| PersonRefusal::unread(&refusal))?;
        let name = NAMES.iter().find_map(|name| claims.get(*name)?.as_str().filter(|text| !text.is_empty()));
        let name = shown(name.unwrap_or("somebody"));
        if has_overage(&claims, expected.groups) {
            return Err(PersonRefusal::GroupsOverage(name));
        }
        Ok(Person {
            name,
            groups: claims.get(expected.groups).map(groups).unwrap_or_default(),
            expires: millis(payload.exp),
        })
    }

    /// Everything that the token says, once its signature was verified.
    fn claims(&self) -> Result<Map<String, Value>, TokenRefusal> {
        let payload = self.signed.split_once('.').map_or("", |(_, payload)| payload);
        json(payload, "its claims cannot be read")
    }
}

/// Whether the token has a reference in place of the groups claim: `_claim_names`, or `hasgroups` in Entra ID's implicit flow.
fn has_overage(claims: &Map<String, Value>, claim: &str) -> bool {
    let is_distributed = claims.get("_claim_names").is_some_and(|names| names.get(claim).is_some());
    let is_flagged =
        claim == "groups" && claims.get("hasgroups").is_some_and(|flag| flag == true || flag == "true");
    !claims.contains_key(claim) && (is_distributed || is_flagged)
}

/// One group, or several.
fn groups(claim: &Value) -> Vec<String> {
    match claim {
        Value::String(one) => vec![one.clone()],
        Value::Array(several) => several.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        _ => Vec::new(),
    }
}
