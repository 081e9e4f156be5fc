//! The path patterns of access rules.
//!
//! A pattern has no character that servers read in different ways. A rule that allows must match every
//! [reading](super::request_path) of a request's path, and a rule that denies must match any.
//!
//! Invariants: if [`PathPattern::surely_matches`] is true, every reading matches. If [`PathPattern::may_match`] is false, none does.

use super::request_path::{
    NameMask, RequestPath, canonical_escapes, decode_fully, has_name, is_blank, is_delimiter, name_bytes,
    segments,
};
use crate::matches::{PathMatch, ValueMatch};
use std::fmt;

/// The longest path pattern, in bytes.
const MAX_PATH_LENGTH: usize = 1_024;
/// The most parts that [`PathPattern::may_match`] compares, so that its state fits one integer. It assumes that the rest matches.
const MAX_COMPARED_PARTS: usize = 126;
const ONE_SEGMENT: &str = "{*}";
const ANY_SEGMENTS: &str = "{**}";

/// An exact path, a prefix such as `/a/*` or `/a*`, a suffix such as `*.js`, or a template with `{*}` and `{**}`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PathPattern {
    /// The pattern, with its bytes outside ASCII escaped.
    text: String,
    /// Its decoded segments, without those that a server may ignore.
    parts: Vec<Part>,
    pub(super) names: NameMask,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Name(Vec<u8>),
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    OneSegment,
    AnySegments,
}

/// Why a text is not a path pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PathPatternError {
    /// The first character is neither a slash nor a `*`.
    #[error("must begin with /, or with * for a suffix")]
    Relative,
    /// The text exceeds the length limit.
    #[error("may have at most {MAX_PATH_LENGTH} characters")]
    TooLong,
    /// A wildcard is misplaced.
    #[error(
        "may have one * at its start or its end, as in /public/*; for one segment, write {{*}}, and for several, {{**}}"
    )]
    Wildcard,
    /// Servers disagree about the character, or it is no part of a path.
    #[error("may not contain {0:?}; use letters, digits and /-._~!$&'()+,=:@")]
    Character(char),
    /// Servers remove or resolve the segment.
    #[error("may not have an empty segment, or one that consists of dots")]
    Segment,
}

/// The bytes of a decoded text that no server ignores, apart from their case.
fn visible_bytes(text: &[u8]) -> Vec<u8> {
    text.iter().filter(|byte| !is_blank(byte)).map(u8::to_ascii_lowercase).collect()
}

impl Part {
    /// The parts that one segment of a pattern stands for.
    fn of(segment: &str) -> Vec<Part> {
        let visible = |text: &str| visible_bytes(&decode_fully(text.as_bytes()));
        match (segment, segment.strip_prefix('*'), segment.strip_suffix('*')) {
            (ONE_SEGMENT, ..) => vec![Part::OneSegment],
            (ANY_SEGMENTS | "*", ..) => vec![Part::AnySegments],
            (_, Some(suffix), _) => vec![Part::AnySegments, Part::Suffix(visible(suffix))],
            (_, _, Some(prefix)) => vec![Part::Prefix(visible(prefix)), Part::AnySegments],
            _ => Part::names(segment),
        }
    }

    fn names(path: &str) -> Vec<Part> {
        let decoded = decode_fully(path.as_bytes());
        let named = segments(&decoded).filter(|segment| has_name(segment));
        named.map(|segment| Part::Name(name_bytes(segment).collect())).collect()
    }

    /// Whether some reading of a decoded segment matches.
    fn may_match(&self, segment: &[u8]) -> bool {
        let readings = || [name_bytes(segment).collect(), visible_bytes(segment)].into_iter();
        match self {
            Part::Name(name) => name.iter().copied().eq(name_bytes(segment)),
            Part::Prefix(prefix) => readings().any(|reading| reading.starts_with(prefix)),
            Part::Suffix(suffix) => readings().any(|reading| reading.ends_with(suffix)),
            Part::OneSegment | Part::AnySegments => true,
        }
    }
}

/// Checks a pattern whose bytes outside ASCII are escaped.
fn check(text: &str) -> Result<(), PathPatternError> {
    if !text.starts_with(['/', '*']) {
        return Err(PathPatternError::Relative);
    }
    let is_operator = |segment: &str| segment == ONE_SEGMENT || segment == ANY_SEGMENTS;
    let is_template = text.split('/').any(is_operator);
    let literal = match is_template {
        true => text,
        false => text.strip_prefix('*').or_else(|| text.strip_suffix('*')).unwrap_or(text),
    };
    if text.matches(ANY_SEGMENTS).count() > 1 {
        return Err(PathPatternError::Wildcard);
    }
    for segment in literal.split('/').filter(|segment| !is_operator(segment)) {
        for (at, character) in segment.char_indices() {
            let is_outside_ascii = || {
                let digits = segment.get(at + 1..at + 3).unwrap_or_default();
                u8::from_str_radix(digits, 16).is_ok_and(|byte| !byte.is_ascii())
            };
            match character {
                '*' => return Err(PathPatternError::Wildcard),
                '%' if is_outside_ascii() => {}
                plain if plain.is_ascii_alphanumeric() || "-._~!$&'()+,=:@".contains(plain) => {}
                other => return Err(PathPatternError::Character(other)),
            }
        }
    }
    if text.len() > MAX_PATH_LENGTH {
        return Err(PathPatternError::TooLong);
    }
    let is_dots = |segment: &str| segment.bytes().all(|byte| byte == b'.');
    if text.split_terminator('/').skip(1).any(is_dots) { Err(PathPatternError::Segment) } else { Ok(()) }
}

impl PathPattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// Fails if servers could read the pattern in different ways.
    pub fn parse(text: &str) -> Result<Self, PathPatternError> {
        let text = if text == "*" { "/*" } else { text };
        let text = String::from_utf8_lossy(&canonical_escapes(text.as_bytes())).into_owned();
        check(&text)?;
        let parts = text.split('/').flat_map(Part::of).collect();
        Ok(PathPattern::new(text, parts))
    }

    fn new(text: String, mut parts: Vec<Part>) -> Self {
        if parts.len() > MAX_COMPARED_PARTS {
            parts.splice(MAX_COMPARED_PARTS.., [Part::AnySegments]);
        }
        let names =
            parts.iter().filter_map(|part| if let Part::Name(name) = part { Some(&name[..]) } else { None });
        PathPattern { names: NameMask::of(&Vec::from_iter(names).join(&b'/')), text, parts }
    }

    /// The pattern whose [`Self::may_match`] finds every spelling of the paths that a route's match names. `None` for a regular
    /// expression, and for a gRPC match without a service.
    #[must_use]
    pub fn of_route(route: &PathMatch) -> Option<Self> {
        let (path, is_prefix) = match route {
            PathMatch::Value(ValueMatch::Exact(path)) => (path.clone(), false),
            PathMatch::Prefix(prefix) => (prefix.clone(), true),
            PathMatch::Grpc { service: Some(ValueMatch::Exact(service)), method } => match method {
                Some(ValueMatch::Exact(method)) => (format!("/{service}/{method}"), false),
                _ => (format!("/{service}"), true),
            },
            PathMatch::Value(ValueMatch::Regex(_)) | PathMatch::Grpc { .. } => return None,
        };
        let parts = Part::names(&path).into_iter().chain(is_prefix.then_some(Part::AnySegments)).collect();
        Some(PathPattern::new(if is_prefix { path + "/*" } else { path }, parts))
    }

    /// The pattern `/*`.
    #[must_use]
    pub fn all() -> Self {
        PathPattern::new("/*".to_owned(), vec![Part::AnySegments])
    }

    /// Whether the pattern is `/*`.
    #[must_use]
    pub fn matches_all(&self) -> bool {
        self.text == "/*"
    }

    /// The text before the first wildcard.
    fn head(&self) -> &str {
        self.text.split(['*', '{']).next().unwrap_or_default()
    }

    /// Whether the pattern fixes more than the start of a path, without being exact.
    fn has_inner_wildcard(&self) -> bool {
        self.text.starts_with('*') || self.text.contains('{')
    }

    /// Whether this pattern matches every path that `other` matches.
    #[must_use]
    pub fn covers(&self, other: &PathPattern) -> bool {
        self == other
            || self.matches_all()
            || self.text.ends_with('*') && other.head().starts_with(self.head())
            || other.head() == other.text && self.surely_matches(&RequestPath::new(other.text.as_bytes()))
    }

    /// Whether some path may match both patterns.
    #[must_use]
    pub fn may_overlap(&self, other: &PathPattern) -> bool {
        let may_continue = |one: &PathPattern, other: &PathPattern| {
            one.has_inner_wildcard()
                && other.head() != other.text
                && (one.head().starts_with(other.head()) || other.head().starts_with(one.head()))
        };
        self.covers(other) || other.covers(self) || may_continue(self, other) || may_continue(other, self)
    }

    /// Whether some path may match both this pattern and a route's match. Regular expressions and gRPC methods always may.
    #[must_use]
    pub fn may_intersect(&self, route: &PathMatch) -> bool {
        match route {
            PathMatch::Value(ValueMatch::Exact(path)) => self.may_match(&RequestPath::new(path.as_bytes())),
            PathMatch::Prefix(prefix) => {
                self.head().strip_prefix(prefix.as_str()).is_some_and(|rest| rest.starts_with('/'))
                    || self.has_inner_wildcard() && prefix.starts_with(self.head())
                    || self.may_match(&RequestPath::new(prefix.as_bytes()))
            }
            PathMatch::Value(ValueMatch::Regex(_)) | PathMatch::Grpc { .. } => true,
        }
    }

    /// Whether every reading of the path matches. Under a wildcard, no reading may have a `..` segment.
    #[must_use]
    pub fn surely_matches(&self, path: &RequestPath<'_>) -> bool {
        match self.text.strip_suffix('*') {
            Some(prefix) => {
                path.bytes.starts_with(prefix.as_bytes()) && (!path.may_traverse || self.matches_all())
            }
            None if self.has_inner_wildcard() => self.surely_matches_segments(path),
            None => *path.bytes == *self.text.as_bytes(),
        }
    }

    /// A server that ends the path early, or sees other segments in it, would miss what follows the wildcard.
    fn surely_matches_segments(&self, path: &RequestPath<'_>) -> bool {
        if path.may_traverse || path.has_ambiguous_separator() || path.decoded.iter().any(is_delimiter) {
            return false;
        }
        if let Some(suffix) = self.text.strip_prefix('*') {
            return path.bytes.ends_with(suffix.as_bytes());
        }
        let (wanted, sent) = (Vec::from_iter(self.text.split('/')), Vec::from_iter(segments(&path.bytes)));
        let all_match = |wanted: &[&str], sent: &[&[u8]]| {
            wanted.iter().zip(sent).all(|(wanted, sent)| match *wanted {
                ONE_SEGMENT => has_name(&decode_fully(sent)),
                name => name.as_bytes() == *sent,
            })
        };
        match wanted.iter().position(|segment| *segment == ANY_SEGMENTS) {
            None => wanted.len() == sent.len() && all_match(&wanted, &sent),
            Some(at) => sent.len().checked_sub(wanted.len()).is_some_and(|extra| {
                all_match(&wanted[..at], &sent) && all_match(&wanted[at + 1..], &sent[at + 1 + extra..])
            }),
        }
    }

    /// Whether some reading of the path may match, also in another case. `/admin/*` covers `/admin` too.
    #[must_use]
    pub fn may_match(&self, path: &RequestPath<'_>) -> bool {
        if !path.names.contains(self.names) {
            return false;
        }
        // Bit N says that the segments so far can have matched the first N parts.
        let bits_of = |wanted: &Part| {
            let parts = self.parts.iter().enumerate();
            parts.fold(0_u128, |bits, (at, part)| bits | (u128::from(part == wanted) << at))
        };
        let (any, one) = (bits_of(&Part::AnySegments), bits_of(&Part::OneSegment));
        // A server that keeps an encoded slash sees one segment where others see several.
        let continued = if one != 0 && path.has_ambiguous_separator() { any | (one << 1) } else { any };
        let skip_any = |reached: u128| reached | ((reached & any) << 1);
        // A `..` may remove any segment, and a delimiter any later one.
        let (mut reached, mut may_be_removed) = (skip_any(1), path.may_traverse || path.may_have_authority());
        for segment in segments(&path.decoded) {
            let parts = self.parts.iter().enumerate().filter(|(at, _)| reached >> at & 1 == 1);
            let matching = parts.filter(|(_, part)| !segment.is_empty() && part.may_match(segment));
            let kept = if may_be_removed || !has_name(segment) { reached } else { reached & continued };
            reached = skip_any(matching.fold(kept, |reached, (at, _)| reached | (2 << at)));
            may_be_removed |= segment.iter().any(is_delimiter);
        }
        reached >> self.parts.len() & 1 == 1
    }
}

impl fmt::Display for PathPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests;
