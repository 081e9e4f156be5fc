//! Where a request has its token.

use super::token::TokenError;
use crate::matches::{RouteRequest, cookie_values, query_values};
use std::borrow::Cow;

/// One place for a token.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TokenLocation {
    /// A header.
    Header {
        /// Its name, in lower case.
        name: String,
        /// The text before the token, in any case.
        prefix: String,
    },
    /// The cookie with this name.
    Cookie(String),
    /// The query parameter with this name.
    QueryParameter(String),
}

/// The places in which a rule looks for its token.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct TokenSource {
    /// Without any, the token is the bearer token of `Authorization`.
    pub locations: Vec<TokenLocation>,
    /// Whether the headers that an authorizer has set count, instead of the client's.
    pub is_from_authorizer: bool,
}

/// A value that has the prefix in another place is returned whole, and so counts as a malformed token instead of a missing one.
fn header_token<'a>(request: &'a impl RouteRequest, name: &str, prefix: &str) -> Option<Cow<'a, [u8]>> {
    fn after<'v>(value: &'v [u8], prefix: &str) -> Option<&'v [u8]> {
        let word = prefix.trim_end().as_bytes();
        match value.split_at_checked(prefix.len()) {
            Some((start, token)) if start.eq_ignore_ascii_case(prefix.as_bytes()) => Some(token.trim_ascii()),
            _ => value
                .windows(word.len() + 1)
                .any(|part| part[..word.len()].eq_ignore_ascii_case(word))
                .then_some(value),
        }
    }
    match request.header_in_any_spelling(name)? {
        Cow::Borrowed(value) => after(value, prefix).map(Cow::Borrowed),
        Cow::Owned(value) => after(&value, prefix).map(|token| token.to_vec().into()),
    }
}

impl TokenSource {
    /// The request's token.
    ///
    /// # Errors
    /// Fails if there is none. It also fails if there are different ones, because the application might read another.
    pub fn find<'a>(&self, request: &'a impl RouteRequest) -> Result<Cow<'a, [u8]>, TokenError> {
        if self.locations.is_empty() {
            return header_token(request, "authorization", "Bearer ").ok_or(TokenError::Missing);
        }
        let mut tokens = Vec::new();
        for location in &self.locations {
            match location {
                TokenLocation::Header { name, prefix } => tokens.extend(header_token(request, name, prefix)),
                TokenLocation::Cookie(name) => {
                    let header = request.header("cookie").unwrap_or_default();
                    tokens.extend(cookie_values(&header, name).map(|token| Cow::Owned(token.to_vec())));
                }
                TokenLocation::QueryParameter(name) => tokens.extend(query_values(request.query(), name)),
            }
        }
        tokens.retain(|token| !token.is_empty());
        tokens.dedup();
        let token = tokens.pop().ok_or(TokenError::Missing)?;
        if tokens.is_empty() { Ok(token) } else { Err(TokenError::Ambiguous) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::matches::DescribedRequest;

    fn find(
        locations: &[TokenLocation],
        target: &str,
        headers: &[(&str, &str)],
    ) -> Result<String, TokenError> {
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let request = DescribedRequest { headers, ..DescribedRequest::new("GET", target) };
        let source = TokenSource { locations: locations.to_vec(), is_from_authorizer: false };
        source.find(&request).map(|token| String::from_utf8_lossy(&token).into_owned())
    }

    #[test]
    fn the_default_is_the_bearer_token_in_any_case() {
        assert_eq!(find(&[], "/", &[("Authorization", "bEARER  a.b.c")]), Ok("a.b.c".to_owned()));
        assert_eq!(
            find(&[], "/?access_token=a", &[("Authorization", "Basic YTpi")]),
            Err(TokenError::Missing)
        );
    }

    #[test]
    fn all_places_of_a_request_must_have_the_same_token() {
        let places = [
            TokenLocation::Header { name: "x-jwt".to_owned(), prefix: String::new() },
            TokenLocation::Cookie("jwt".to_owned()),
            TokenLocation::QueryParameter("jwt".to_owned()),
        ];
        for (target, headers, expected) in [
            ("/", &[("X-Jwt", "a=")][..], Ok("a=")),
            ("/", &[("Cookie", "xjwt=b; jwt=a=")], Ok("a=")),
            ("/?x=1&jwt=a%3D", &[("Cookie", "jwt=a=")], Ok("a=")),
            ("/?jwt=", &[("Authorization", "Bearer a")], Err(TokenError::Missing)),
            ("/?jwt=a&jwt=b", &[], Err(TokenError::Ambiguous)),
            ("/", &[("X-Jwt", "a"), ("Cookie", "jwt=b")], Err(TokenError::Ambiguous)),
        ] {
            assert_eq!(find(&places, target, headers), expected.map(str::to_owned), "{target} {headers:?}");
        }
    }
}
