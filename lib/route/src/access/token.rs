//! What a rule requires of a JSON Web Token (JWT). The crate `sealane-jwt` checks its signature and its lifetime.

use super::token_source::TokenSource;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The claims that hold OAuth scopes.
const SCOPE_CLAIMS: [&str; 2] = ["scope", "scp"];

/// The payload of a token.
pub type Claims = Map<String, Value>;

/// The token that a rule requires.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct TokenRule {
    /// The exact value of `iss`.
    pub issuer: String,
    /// `aud` must have one of these values.
    pub audiences: Vec<String>,
    /// Whether `aud` is not checked.
    pub accepts_any_audience: bool,
    /// Each claim must have one of its values. Dots in a name lead into nested objects.
    pub claims: BTreeMap<String, Vec<String>>,
    /// The ID of the issuer's keys. The agent derives it from the policy's namespace and the source of the keys.
    pub key_set: String,
    /// Whether a request without a token satisfies the rule too. One with an invalid token does not.
    pub is_optional: bool,
    /// Where a request has the token.
    pub source: TokenSource,
    /// The request headers that get a claim's value: the claims' names, by the headers' names in lower case.
    pub claim_headers: BTreeMap<String, String>,
    /// The request header that gets the whole payload, in base64url.
    pub payload_header: Option<String>,
}

/// Why a token does not satisfy a rule. A later variant has passed more checks, so of several rules' errors the last is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum TokenError {
    #[error("the request has no bearer token")]
    Missing,
    #[error("the request has several different tokens")]
    Ambiguous,
    #[error("the token is too large")]
    TooLarge,
    #[error("the token is not a signed JWT")]
    Malformed,
    #[error("the token's algorithm is not supported")]
    Algorithm,
    #[error("the token is from another issuer")]
    Issuer,
    #[error("none of the issuer's keys fits the token")]
    UnknownKey,
    #[error("the token's signature is invalid")]
    Signature,
    #[error("the issuer's keys are not available")]
    NoKeys,
    #[error("the token has no expiry (exp)")]
    NoExpiry,
    #[error("the token is not valid yet")]
    NotYetValid,
    #[error("the token has expired")]
    Expired,
    #[error("the token is for another audience")]
    Audience,
    #[error("the token lacks a required claim")]
    Claim,
}

impl TokenRule {
    /// Whether this rule accepts every token that `other` accepts.
    pub(super) fn covers(&self, other: &TokenRule) -> bool {
        let includes = |wide: &[String], narrow: &[String]| narrow.iter().all(|value| wide.contains(value));
        self.issuer == other.issuer
            && self.source == other.source
            && self.is_optional >= other.is_optional
            && (self.accepts_any_audience
                || !other.accepts_any_audience && includes(&self.audiences, &other.audiences))
            && self
                .claims
                .iter()
                .all(|(name, own)| other.claims.get(name).is_some_and(|values| includes(own, values)))
    }

    /// The claims for which the rule lists a scope with a space. No OAuth scope has one.
    pub fn scope_claims_with_spaces(&self) -> impl Iterator<Item = &'static str> {
        SCOPE_CLAIMS
            .into_iter()
            .filter(|name| self.claims.get(*name).into_iter().flatten().any(|value| value.contains(' ')))
    }

    /// The names of the request headers that a valid token sets.
    pub fn header_names(&self) -> impl Iterator<Item = &String> {
        self.claim_headers.keys().chain(&self.payload_header)
    }

    /// The headers for the claims of a verified token. A list is joined with commas. An object, and a text with a control
    /// character, set no header.
    pub fn claim_header_values(&self, claims: &Claims) -> impl Iterator<Item = (&str, String)> {
        let scalar = |value: &Value| match value {
            Value::String(text) => Some(text.clone()),
            Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
            Value::Null | Value::Array(_) | Value::Object(_) => None,
        };
        self.claim_headers.iter().filter_map(move |(header, claim)| {
            let text = match find_claim(claims, claim)? {
                Value::Array(members) => Vec::from_iter(members.iter().filter_map(scalar)).join(","),
                value => scalar(value)?,
            };
            (!text.contains(char::is_control)).then_some((header.as_str(), text))
        })
    }

    /// Checks the audience and the rule's other claims.
    ///
    /// # Errors
    /// Fails if one has none of the required values.
    pub fn check_claims(&self, claims: &Claims) -> Result<(), TokenError> {
        if !self.accepts_any_audience && !has_claim(claims, "aud", &self.audiences) {
            return Err(TokenError::Audience);
        }
        let has_all = self.claims.iter().all(|(name, values)| has_claim(claims, name, values));
        if has_all { Ok(()) } else { Err(TokenError::Claim) }
    }
}

fn has_claim(claims: &Claims, name: &str, values: &[String]) -> bool {
    let is_wanted = |text: &str| values.iter().any(|value| value == text);
    let matches = |member: &Value| match member {
        Value::String(text) => is_wanted(text),
        Value::Bool(_) | Value::Number(_) => is_wanted(&member.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => false,
    };
    match find_claim(claims, name) {
        // OAuth separates scopes by spaces. Other claims contain real spaces.
        Some(Value::String(scopes)) if SCOPE_CLAIMS.contains(&name) => scopes.split(' ').any(is_wanted),
        Some(Value::Array(members)) => members.iter().any(matches),
        claim => claim.is_some_and(matches),
    }
}

/// A key may contain dots itself, as in `https://example.com/roles`. So the longest key that exists is tried first.
fn find_claim<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    let nested = |(at, _)| find_claim(claims.get(&name[..at])?.as_object()?, &name[at + 1..]);
    claims.get(name).or_else(|| name.rmatch_indices('.').find_map(nested))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(claims: &Value, name: &str, value: &str) -> Result<(), TokenError> {
        let required = BTreeMap::from([(name.to_owned(), vec!["other".to_owned(), value.to_owned()])]);
        let rule = TokenRule { audiences: vec!["cart".to_owned()], claims: required, ..TokenRule::default() };
        rule.check_claims(claims.as_object().unwrap())
    }

    #[test]
    fn claims_match_by_member_and_only_scopes_are_split() {
        let claims = json!({
            "aud": "cart", "scope": "read write", "scp": ["a", "b"], "team": "site reliability", "verified": true, "level": 3,
            "realm": {"roles": ["admin"]}, "https://a.example/roles": ["x"], "kubernetes.io": {"pod": {"name": "web"}}, "none": null,
        });
        for (name, value, matches) in [
            ("scope", "write", true),
            ("scope", "writ", false),
            ("scp", "b", true),
            ("team", "site reliability", true),
            ("team", "site", false),
            ("verified", "true", true),
            ("level", "3", true),
            ("realm.roles", "admin", true),
            ("realm", "roles", false),
            ("https://a.example/roles", "x", true),
            ("kubernetes.io.pod.name", "web", true),
            ("none", "null", false),
            ("missing", "", false),
        ] {
            assert_eq!(
                check(&claims, name, value).err(),
                (!matches).then_some(TokenError::Claim),
                "{name} {value}"
            );
        }
    }

    #[test]
    fn audience_is_a_string_or_a_list_and_is_required() {
        let audiences = [json!("cart"), json!(["pay", "cart"]), json!("cart pay"), json!([]), Value::Null];
        let errors = audiences.map(|aud| check(&json!({"aud": aud, "sub": "a"}), "sub", "a").err());
        let refused = Some(TokenError::Audience);
        assert_eq!(errors, [None, None, refused, refused, refused]);
    }
}
