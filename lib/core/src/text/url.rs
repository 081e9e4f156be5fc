//! Removes credentials from the URLs in a text, before the text is logged or stored.
//!
//! Any query parameter may be a credential, so the whole query is removed. JSON text stays valid JSON.

/// The placeholder for redacted text.
pub const REDACTED: &str = "(removed)";

/// The placeholder credentials in the example proxy URLs of Sealane's own messages.
const EXAMPLE_USER_INFO: &str = "USER:PASSWORD";

/// Punctuation at the end of a word that belongs to the surrounding sentence, so URL redaction keeps it.
const TRAILING_PUNCTUATION: [char; 8] = ['.', ',', ':', ';', ')', '\'', '`', '>'];

/// Redacts the user info, the query, and `name=value` fragments and path parameters of every URL and request path.
#[must_use]
pub fn redact_urls(text: String) -> String {
    if !text.contains(['?', '@', '#', ';']) {
        return text;
    }
    let (mut redacted, mut rest) = (String::with_capacity(text.len()), text.as_str());
    while !rest.is_empty() {
        let (word, after) = rest.split_at(word_len(rest));
        let (delimiter, after) = after.split_at(after.ceil_char_boundary(1));
        redacted.push_str(&without_query(without_user_info(word)));
        redacted.push_str(delimiter);
        rest = after;
    }
    redacted
}

/// A word ends at white space, or at a double quote that is not escaped.
fn word_len(text: &str) -> usize {
    let mut escaped = false;
    let is_end = |c: char| {
        let is_end = c.is_whitespace() || c == '"' && !escaped;
        escaped = c == '\\' && !escaped;
        is_end
    };
    text.find(is_end).unwrap_or(text.len())
}

/// Removes the user info from a URL, including the user name: some services accept a token as the user name.
fn without_user_info(word: &str) -> String {
    let mut parts = word.split("://");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for url in parts {
        let authority = url.split('/').next().unwrap_or_default();
        match authority.rfind('@') {
            // A `?` or `#` precedes the `@`: either the `@` is inside a query, or the password contains that character.
            // Redact the whole rest of the URL, since it may be secret.
            Some(at) if authority[..at].contains(['?', '#']) => return format!("{redacted}://{REDACTED}"),
            Some(at) if &authority[..at] != EXAMPLE_USER_INFO => {
                redacted.extend(["://", REDACTED, &url[at..]])
            }
            _ => redacted.extend(["://", url]),
        }
    }
    redacted
}

fn without_query(word: String) -> String {
    let Some(path) = word.find('/') else { return word };
    let end = word.trim_end_matches(TRAILING_PUNCTUATION).len();
    let last_value = word.rfind('=').unwrap_or(0);
    let starts_query = |(at, mark): &(usize, &str)| *at > path && (*mark == "?" || *at < last_value);
    let query = word[..end].match_indices(['?', '#', ';']).find(starts_query).map(|(at, _)| at + 1);
    let Some(start) = query.filter(|start| *start < end) else { return word };
    // If the query is already redacted, do not treat the closing parenthesis of `(removed)` as trailing punctuation.
    let end = if word[start..].starts_with(REDACTED) { end.max(start + REDACTED.len()) } else { end };
    format!("{}{REDACTED}{}", &word[..start], &word[end..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_in_urls_are_removed() {
        let table = [
            ("http=\"/x?token=abc\" by=ann", "http=\"/x?(removed)\" by=ann"),
            ("GET https://a.test/b?sig=c&d=e: refused", "GET https://a.test/b?(removed): refused"),
            ("url (https://a.test?abc)", "url (https://a.test?(removed))"),
            ("/cb#access_token=abc /a;jsessionid=abc", "/cb#(removed) /a;(removed)"),
            ("http://ann:p@ss@proxy:3128/?a", "http://(removed)@proxy:3128/?(removed)"),
            ("http://a:b@one,http://c:d@two", "http://(removed)@one,http://(removed)@two"),
            ("https://a.test?mail=a@b.test&key=abc", "https://(removed)"),
            (r#"{"http":"/x?a=\"b\"&c=\\","n":1}"#, r#"{"http":"/x?(removed)","n":1}"#),
        ];
        for (text, expected) in table {
            assert_eq!(redact_urls(text.to_owned()), expected);
            assert_eq!(redact_urls(expected.to_owned()), expected, "a second pass changes nothing");
        }
    }

    #[test]
    fn other_text_stays() {
        for text in [
            "is it shop/cart? für ann@a.test",
            "see docs/ui.md#for-teams; or a/b;",
            "why?not",
            "(http://USER:PASSWORD@HOST:PORT)",
            "",
        ] {
            assert_eq!(redact_urls(text.to_owned()), text);
        }
    }
}
