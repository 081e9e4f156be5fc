//! Redacts secrets from text. Sealane logs none, but users can enable more verbose log filters, and put passwords into URLs.

use data_encoding::BASE64;
use sealane_core::text::url::{REDACTED, redact_urls};
use serde_json::Value;

/// The prefix of a join token.
const JOIN_TOKEN_PREFIX: &str = "sealane-join-v1.";
/// Keywords that are followed by a secret.
const SECRET_KEYWORDS: [&str; 3] = ["bearer", "password", "passwd"];
/// The keyword before HTTP Basic credentials. It is also an ordinary word.
const BASIC_AUTH_KEYWORD: &str = "basic";

/// Redacts all strings in a JSON value.
pub(super) fn value(value: &mut Value) {
    match value {
        Value::String(string) => *string = text(string),
        Value::Array(values) => values.iter_mut().for_each(self::value),
        Value::Object(fields) => fields.values_mut().for_each(self::value),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Returns the text with its secrets redacted.
pub(super) fn text(text: &str) -> String {
    if text.contains("PRIVATE KEY-----") {
        return REDACTED.to_owned();
    }
    let mut redacted = String::with_capacity(text.len());
    let (mut is_secret, mut is_basic) = (false, false);
    for (word, rest) in words(&redact_urls(text.to_owned()), " \t\n\"'`,;()<>=&\\") {
        let bare = word.trim_matches(':').to_ascii_lowercase();
        // Look for a keyword that precedes a secret only after the word's last colon: a header may have no space after its
        // name, as in `Authorization:Bearer`.
        let last = bare.rsplit(':').next().unwrap_or_default();
        let is_trigger = SECRET_KEYWORDS.contains(&last);
        let is_behind = is_secret && !is_trigger && !bare.is_empty();
        redacted.push_str(if is_behind || is_token(word) || is_basic && is_basic_credentials(word) {
            REDACTED
        } else {
            word
        });
        redacted.push_str(rest);
        is_secret = is_trigger || is_secret && bare.is_empty();
        is_basic = last == BASIC_AUTH_KEYWORD || is_basic && bare.is_empty();
    }
    redacted
}

/// Splits a text into words, each with the delimiter that follows it.
fn words<'a>(text: &'a str, ends: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let is_end = move |c: char| ends.contains(c);
    text.split_inclusive(is_end).map(move |piece| piece.split_at(piece.trim_end_matches(is_end).len()))
}

/// Whether a word is a join token or a JWT.
fn is_token(word: &str) -> bool {
    word.contains(JOIN_TOKEN_PREFIX) || word.starts_with("eyJ") && word.matches('.').count() == 2
}

/// Whether a word is HTTP Basic credentials: `name:password` in base64. The word lacks the `=` padding, and may be
/// truncated.
fn is_basic_credentials(word: &str) -> bool {
    let mut whole = word.trim_end_matches(['.', ':']).to_owned();
    while !whole.len().is_multiple_of(4) {
        whole.push('A');
    }
    BASE64.decode(whole.as_bytes()).is_ok_and(|account| account.contains(&b':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_removed_and_the_rest_stays() {
        for (string, redacted) in [
            ("proxy http://ann:p&w@p:3128 refuses", "proxy http://(removed)@p:3128 refuses"),
            ("get https://ghp_AbC12@git.test/a.git", "get https://(removed)@git.test/a.git"),
            ("https://ghp_AbC12:x-oauth-basic@git.test", "https://(removed)@git.test"),
            (r#"tests a call http="/x?token=abc""#, r#"tests a call http="/x?(removed)""#),
            ("Authorization: Bearer abc.def", "Authorization: Bearer (removed)"),
            ("authorization:Bearer abc.def", "authorization:Bearer (removed)"),
            ("Authorization: Basic YW5uOnB3 200", "Authorization: Basic (removed) 200"),
            (r#"{"proxy-authorization":"Basic YW46cA=="}"#, r#"{"proxy-authorization":"Basic (removed)=="}"#),
            ("a basic test of basic authentication failed", "a basic test of basic authentication failed"),
            ("password=hunter2 user=ann", "password=(removed) user=ann"),
            (r#"{"password":"hunter2","a":1}"#, r#"{"password":"(removed)","a":1}"#),
            ("token eyJhbGciOi.eyJzdWIi.c2ln ends", "token (removed) ends"),
            ("join by sealane-join-v1.AAAA, now", "join by (removed), now"),
            ("-----BEGIN PRIVATE KEY-----", "(removed)"),
            ("WARN a mistake spiffe_id=spiffe://a/b", "WARN a mistake spiffe_id=spiffe://a/b"),
            ("", ""),
        ] {
            assert_eq!(text(string), redacted, "{string}");
        }
        let mut whole = serde_json::json!({"a": ["Bearer x", 1, null]});
        value(&mut whole);
        assert_eq!(whole, serde_json::json!({"a": ["Bearer (removed)", 1, null]}));
    }
}
