//! The conditions of a rule, and their precedence.

use crate::limits::{MAX_REGEX_BYTES, MAX_REGEX_LENGTH};
use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::cmp::Reverse;
use std::fmt;
use std::sync::{Arc, OnceLock};

/// A request, as far as routes depend on it.
pub trait RouteRequest {
    /// The method.
    fn method(&self) -> &[u8];
    /// The path with the query, as the client wrote them.
    fn target(&self) -> &[u8];
    /// The value of a header, whose name is in lower case. Several lines are joined. `host` includes HTTP/2's `:authority`.
    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>>;

    /// Like [`Self::header`], but with the lines that a CGI server reads as the same header, such as `X_User` for `x-user`.
    fn header_in_any_spelling(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        self.header(name)
    }

    /// The path without the query.
    fn path(&self) -> &[u8] {
        self.target().split(|byte| *byte == b'?').next().unwrap_or_default()
    }

    /// The query, with its `?`.
    fn query(&self) -> &[u8] {
        &self.target()[self.path().len()..]
    }
}

/// A request that a person describes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribedRequest {
    /// The method.
    pub method: String,
    /// The path with the query.
    pub target: String,
    /// The headers' names and values.
    pub headers: Vec<(String, String)>,
}

impl DescribedRequest {
    /// A request without headers.
    #[must_use]
    pub fn new(method: &str, target: &str) -> Self {
        DescribedRequest { method: method.to_owned(), target: target.to_owned(), headers: Vec::new() }
    }
}

impl RouteRequest for DescribedRequest {
    fn method(&self) -> &[u8] {
        self.method.as_bytes()
    }

    fn target(&self) -> &[u8] {
        self.target.as_bytes()
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        let lines = self.headers.iter().filter(|(other, _)| other.eq_ignore_ascii_case(name));
        join_header_lines(name, lines.map(|(_, value)| value.as_bytes()))
    }
}

/// Joins the values of all lines of one header.
pub fn join_header_lines<'a>(name: &str, values: impl Iterator<Item = &'a [u8]>) -> Option<Cow<'a, [u8]>> {
    let separator: &[u8] = if name == "cookie" { b"; " } else { b"," };
    values.map(Cow::Borrowed).reduce(|mut joined, value| {
        joined.to_mut().extend(separator.iter().chain(&*value));
        joined
    })
}

/// A regular expression that must match a whole value. It runs in linear time.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern {
    text: String,
    regex: Regex,
    caseless: Arc<OnceLock<Option<Regex>>>,
}

impl Pattern {
    /// The expression as it was written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether the whole value matches.
    #[must_use]
    pub fn is_match(&self, value: &[u8]) -> bool {
        self.regex.is_match(value)
    }

    /// Whether the whole value may match if case is ignored.
    #[must_use]
    pub fn may_match_in_any_case(&self, value: &[u8]) -> bool {
        let build = || RegexBuilder::new(self.anchored()).unicode(false).case_insensitive(true).build().ok();
        self.caseless.get_or_init(build).as_ref().is_none_or(|regex| regex.is_match(value))
    }

    /// The expression with its anchors.
    pub(crate) fn anchored(&self) -> &str {
        self.regex.as_str()
    }
}

impl TryFrom<String> for Pattern {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text.len() > MAX_REGEX_LENGTH {
            return Err(format!("a regular expression may have at most {MAX_REGEX_LENGTH} bytes"));
        }
        let build = |text: &str| RegexBuilder::new(text).unicode(false).size_limit(MAX_REGEX_BYTES).build();
        // Check the bare expression too: `a)|(b` is valid only between the anchors, and would escape them.
        match build(&text).and_then(|_| build(&format!("^(?:{text})$"))) {
            Ok(regex) => Ok(Pattern { text, regex, caseless: Arc::default() }),
            Err(regex::Error::CompiledTooBig(_)) => {
                Err(format!("the regular expression needs more than {} KiB", MAX_REGEX_BYTES / 1024))
            }
            Err(error) => {
                let error = error.to_string();
                let cause = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
                // The text is left out, because it may be the value of a header.
                Err(format!("is not a regular expression: {cause}"))
            }
        }
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> String {
        pattern.text
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Pattern {}

/// A condition on one value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueMatch {
    /// The value equals this text.
    Exact(String),
    /// The whole value matches this expression.
    Regex(Pattern),
}

impl ValueMatch {
    fn matches(&self, value: &[u8]) -> bool {
        match self {
            ValueMatch::Exact(text) => text.as_bytes() == value,
            ValueMatch::Regex(pattern) => pattern.is_match(value),
        }
    }

    fn text(&self) -> &str {
        match self {
            ValueMatch::Exact(text) | ValueMatch::Regex(Pattern { text, .. }) => text,
        }
    }
}

impl fmt::Display for ValueMatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if matches!(self, ValueMatch::Regex(_)) { "the expression " } else { "" };
        write!(f, "{kind}{:?}", self.text())
    }
}

/// A condition on the path. Paths are compared as the client wrote them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathMatch {
    /// The whole path.
    Value(ValueMatch),
    /// Whole leading segments. The text has no trailing slash, so `/` is the empty text.
    Prefix(String),
    /// A gRPC method. An absent part matches everything.
    Grpc {
        /// The service, such as `shop.Cart`.
        service: Option<ValueMatch>,
        /// The method, such as `Add`.
        method: Option<ValueMatch>,
    },
}

impl Default for PathMatch {
    fn default() -> Self {
        PathMatch::Prefix(String::new())
    }
}

impl PathMatch {
    /// Whether a path matches as it is written.
    #[must_use]
    pub fn matches(&self, path: &[u8]) -> bool {
        match self {
            PathMatch::Value(value) => value.matches(path),
            PathMatch::Prefix(prefix) => path
                .strip_prefix(prefix.as_bytes())
                .is_some_and(|rest| prefix.is_empty() || rest.first().is_none_or(|byte| *byte == b'/')),
            PathMatch::Grpc { service, method } => {
                let mut segments = path.splitn(3, |byte| *byte == b'/').skip(1);
                [service, method].into_iter().all(|part| {
                    let segment = segments.next();
                    part.as_ref().is_none_or(|part| segment.is_some_and(|segment| part.matches(segment)))
                })
            }
        }
    }
}

impl fmt::Display for PathMatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = |part: &Option<ValueMatch>| part.as_ref().map_or("any".to_owned(), ToString::to_string);
        match self {
            PathMatch::Value(value) => value.fmt(f),
            PathMatch::Prefix(prefix) => write!(f, "the prefix {:?}", format!("{prefix}/")),
            PathMatch::Grpc { service, method } => {
                write!(f, "service {}, method {}", part(service), part(method))
            }
        }
    }
}

/// One alternative of a rule. All its conditions must hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestMatch {
    /// The condition on the path.
    pub path: PathMatch,
    /// The method, if it matters.
    pub method: Option<String>,
    /// The conditions on headers, by their names in lower case.
    pub headers: Vec<(String, ValueMatch)>,
    /// The conditions on the first value of query parameters, after percent-decoding.
    pub query: Vec<(String, ValueMatch)>,
}

/// The first condition that a request does not meet. It omits the values of headers and query parameters, which may be secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch<'a> {
    /// The path differs.
    #[error("the path does not match {0}")]
    Path(&'a PathMatch),
    /// The method differs.
    #[error("the method is not {0}")]
    Method(&'a str),
    /// A header is missing or differs.
    #[error("the header {0} is missing or does not match")]
    Header(&'a str),
    /// A query parameter is missing or differs.
    #[error("the query parameter {0} is missing or does not match")]
    Query(&'a str),
}

impl RequestMatch {
    /// Checks a request.
    ///
    /// # Errors
    /// Returns the first condition that the request does not meet.
    pub fn check(&self, request: &impl RouteRequest) -> Result<(), Mismatch<'_>> {
        if !self.path.matches(request.path()) {
            return Err(Mismatch::Path(&self.path));
        }
        if let Some(method) = self.method.as_ref().filter(|method| method.as_bytes() != request.method()) {
            return Err(Mismatch::Method(method));
        }
        self.check_named(request)
    }

    /// Checks only the conditions on headers and query parameters.
    ///
    /// # Errors
    /// Returns the first that the request does not meet.
    #[inline]
    pub fn check_named(&self, request: &impl RouteRequest) -> Result<(), Mismatch<'_>> {
        for (name, expected) in &self.headers {
            if !request.header(name).is_some_and(|value| expected.matches(&value)) {
                return Err(Mismatch::Header(name));
            }
        }
        for (name, expected) in &self.query {
            if !query_value(request.query(), name).is_some_and(|value| expected.matches(&value)) {
                return Err(Mismatch::Query(name));
            }
        }
        Ok(())
    }

    /// The sort key: the lowest wins. An expression ranks between an exact path and a prefix, or else `/` would hide it.
    pub(crate) fn precedence(&self) -> impl Ord + use<> {
        let length = |part: &Option<ValueMatch>| part.as_ref().map_or(0, |part| part.text().len());
        let path = match &self.path {
            PathMatch::Value(ValueMatch::Exact(_)) => (2, 0),
            PathMatch::Value(ValueMatch::Regex(_)) => (1, 0),
            PathMatch::Prefix(prefix) => (0, prefix.len()),
            PathMatch::Grpc { service, method } => (length(service), length(method)),
        };
        Reverse((path, self.method.is_some(), self.headers.len(), self.query.len()))
    }

    /// The number of regular expressions.
    pub fn regex_count(&self) -> usize {
        let path = match &self.path {
            PathMatch::Value(value) => [Some(value), None],
            PathMatch::Prefix(_) => [None, None],
            PathMatch::Grpc { service, method } => [service.as_ref(), method.as_ref()],
        };
        let named = self.headers.iter().chain(&self.query).map(|(_, value)| value);
        path.into_iter().flatten().chain(named).filter(|value| matches!(value, ValueMatch::Regex(_))).count()
    }
}

/// The values of a cookie in a `Cookie` header.
pub fn cookie_values<'a>(header: &'a [u8], name: &str) -> impl Iterator<Item = &'a [u8]> {
    let pairs = header.split(|byte| *byte == b';');
    pairs.filter_map(|pair| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

fn query_pairs(query: &[u8]) -> impl Iterator<Item = &[u8]> {
    query.get(1..).into_iter().flat_map(|pairs| pairs.split(|byte| *byte == b'&'))
}

/// The encoded value of a pair that has this name.
fn pair_value<'a>(pair: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let mut parts = pair.splitn(2, |byte| *byte == b'=');
    (*decode(parts.next()?) == *name.as_bytes()).then(|| parts.next().unwrap_or_default())
}

/// The decoded values of a query parameter.
pub(crate) fn query_values<'a>(query: &'a [u8], name: &str) -> impl Iterator<Item = Cow<'a, [u8]>> {
    query_pairs(query).filter_map(|pair| pair_value(pair, name)).map(decode)
}

/// The first value of a query parameter.
pub(crate) fn query_value<'a>(query: &'a [u8], name: &str) -> Option<Cow<'a, [u8]>> {
    query_values(query, name).next()
}

/// A target without these query parameters.
#[must_use]
pub fn without_query_parameters(target: &[u8], names: &[String]) -> Vec<u8> {
    let (path, query) = target.split_at(target.iter().position(|byte| *byte == b'?').unwrap_or(target.len()));
    let kept = query_pairs(query).filter(|pair| names.iter().all(|name| pair_value(pair, name).is_none()));
    let kept = Vec::from_iter(kept).join(&b'&');
    [path, if kept.is_empty() { b"" } else { b"?" }, &kept].concat()
}

fn decode(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'%') {
        return text.into();
    }
    let (mut decoded, mut at) = (Vec::new(), 0);
    let digit = |at: usize| char::from(*text.get(at)?).to_digit(16);
    while let Some(byte) = text.get(at) {
        let escaped = digit(at + 1).zip(digit(at + 2)).filter(|_| *byte == b'%');
        decoded.push(escaped.map_or(*byte, |(high, low)| (high * 16 + low) as u8));
        at += if escaped.is_some() { 3 } else { 1 };
    }
    decoded.into()
}
