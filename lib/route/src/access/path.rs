//! The path patterns of access rules.
//!
//! Servers read a path in different ways: they decode it, remove `;` parameters, take `\` for `/`, and resolve `..`, in any
//! order. A path pattern has none of these characters, so all servers read it alike. A rule that allows must
//! match every reading of a request's path, and a rule that denies must match any.
//!
//! Invariants: if [`PathPattern::surely_matches`] is true, every reading matches. If [`PathPattern::may_match`] is false, none does.

use crate::matches::{PathMatch, ValueMatch};
use std::borrow::Cow;
use std::fmt;

/// The longest path pattern, in bytes.
const MAX_PATH_LENGTH: usize = 1_024;

/// An exact path, or a prefix that ends with `/*`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PathPattern {
    /// The pattern without its `*`.
    literal: String,
    is_prefix: bool,
    pub(super) names: NameMask,
}

/// A Bloom filter of a path's segment names. A path can match a pattern only if it has all the pattern's names, so one comparison
/// rules out most of a long list of rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct NameMask(u128);

impl NameMask {
    fn of(decoded: &[u8]) -> Self {
        let bits = |segment: &[u8]| {
            let hash = name_bytes(segment).fold(0_u64, |hash, byte| {
                (hash.rotate_left(5) ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
            });
            // Six bits for each name: a path of four segments then passes for about one in 40,000 other names.
            (1..=6).fold(0, |bits, nth| bits | (u128::from(hash != 0) << ((hash >> (64 - 7 * nth)) & 127)))
        };
        NameMask(segments(decoded).fold(0, |mask, segment| mask | bits(segment)))
    }

    pub(super) fn contains(self, other: NameMask) -> bool {
        self.intersection(other) == other
    }

    pub(super) fn intersection(self, other: NameMask) -> NameMask {
        NameMask(self.0 & other.0)
    }
}

/// Why a text is not a path pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PathPatternError {
    /// The first character is not a slash.
    #[error("must begin with /")]
    Relative,
    /// The text exceeds the length limit.
    #[error("may have at most {MAX_PATH_LENGTH} characters")]
    TooLong,
    /// A `*` is not the whole last segment.
    #[error("may have * only as its last segment, as in /public/*")]
    Wildcard,
    /// Servers disagree about the character, or it is no part of a path.
    #[error("may not contain {0:?}; use letters, digits and /-._~!$&'()+,=:@")]
    Character(char),
    /// Servers remove or resolve the segment.
    #[error("may not have an empty segment, or one that consists of dots")]
    Segment,
}

impl PathPattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// Fails if servers could read the pattern in different ways.
    pub fn parse(text: &str) -> Result<Self, PathPatternError> {
        let is_prefix = text.ends_with("/*");
        let literal = &text[..text.len() - usize::from(is_prefix)];
        let segments = literal.strip_prefix('/').ok_or(PathPatternError::Relative)?;
        let is_plain = |c: &char| c.is_ascii_alphanumeric() || "/-._~!$&'()+,=:@".contains(*c);
        match literal.chars().find(|c| !is_plain(c)) {
            Some('*') => Err(PathPatternError::Wildcard),
            Some(other) => Err(PathPatternError::Character(other)),
            None if text.len() > MAX_PATH_LENGTH => Err(PathPatternError::TooLong),
            None if segments.split_terminator('/').any(|segment| segment.bytes().all(|b| b == b'.')) => {
                Err(PathPatternError::Segment)
            }
            None => Ok(PathPattern {
                literal: literal.to_owned(),
                is_prefix,
                names: NameMask::of(literal.as_bytes()),
            }),
        }
    }

    /// The pattern `/*`.
    #[must_use]
    pub fn all() -> Self {
        PathPattern { literal: "/".to_owned(), is_prefix: true, names: NameMask::default() }
    }

    /// Whether the pattern is `/*`.
    #[must_use]
    pub fn matches_all(&self) -> bool {
        self.is_prefix && self.literal == "/"
    }

    /// Whether this pattern matches every path that `other` matches.
    pub(super) fn covers(&self, other: &PathPattern) -> bool {
        self == other || self.is_prefix && other.literal.starts_with(&self.literal)
    }

    /// Whether some path may match both this pattern and a route's match. Regular expressions and gRPC methods always may.
    #[must_use]
    pub fn may_intersect(&self, route: &PathMatch) -> bool {
        match route {
            PathMatch::Value(ValueMatch::Exact(path)) => self.may_match(&RequestPath::new(path.as_bytes())),
            PathMatch::Prefix(prefix) => {
                let rest = self.literal.strip_prefix(prefix.as_str());
                rest.is_some_and(|rest| rest.starts_with('/'))
                    || self.may_match(&RequestPath::new(prefix.as_bytes()))
            }
            PathMatch::Value(ValueMatch::Regex(_)) | PathMatch::Grpc { .. } => true,
        }
    }

    /// Whether every reading of the path matches: its bytes equal the pattern, or they begin with its prefix and no reading has
    /// a `..` segment.
    #[must_use]
    pub fn surely_matches(&self, path: &RequestPath<'_>) -> bool {
        match self.is_prefix {
            true => {
                path.bytes.starts_with(self.literal.as_bytes()) && (!path.may_traverse || self.matches_all())
            }
            false => path.bytes == self.literal.as_bytes(),
        }
    }

    /// Whether some reading of the path may match, also in another case. `/admin/*` covers `/admin` too.
    #[must_use]
    pub fn may_match(&self, path: &RequestPath<'_>) -> bool {
        if !path.names.contains(self.names) {
            return false;
        }
        let has_name = |segment: &[u8]| name_bytes(segment).next().is_some();
        let mut wanted = segments(self.literal.as_bytes()).filter(|own| has_name(own)).peekable();
        // A `..` may remove any segment, and a delimiter any later one.
        let mut may_be_removed = path.may_traverse || path.may_have_authority();
        for segment in segments(&path.decoded) {
            let is_same = |own: &&[u8]| name_bytes(own).eq(name_bytes(segment));
            if has_name(segment) && wanted.next_if(is_same).is_none() && !may_be_removed {
                return self.is_prefix && wanted.peek().is_none();
            }
            may_be_removed |= segment.iter().any(is_delimiter);
        }
        wanted.peek().is_none()
    }
}

impl fmt::Display for PathPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.literal, if self.is_prefix { "*" } else { "" })
    }
}

/// A request's path, prepared for matching against any number of patterns.
#[derive(Debug, Clone)]
pub struct RequestPath<'a> {
    bytes: &'a [u8],
    decoded: Cow<'a, [u8]>,
    pub(super) names: NameMask,
    /// Whether some reading has a `..` segment.
    may_traverse: bool,
}

impl<'a> RequestPath<'a> {
    /// Inspects a path as the client wrote it, without the query. The cost is linear.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        let decoded = decode_fully(bytes);
        let may_traverse = segments(&decoded).any(is_parent_segment);
        RequestPath { bytes, names: NameMask::of(&decoded), decoded, may_traverse }
    }

    /// Whether some server finds a `..` segment in the path.
    #[must_use]
    pub fn may_traverse(&self) -> bool {
        self.may_traverse
    }

    /// Whether a URL parser may read the first segments as a scheme or a host, as in `//host/admin`.
    fn may_have_authority(&self) -> bool {
        let mut visible = self.decoded.iter().filter(|byte| **byte > b' ');
        visible.next() != Some(&b'/') || matches!(visible.next(), Some(b'/' | b'\\'))
    }
}

fn segments(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| matches!(byte, b'/' | b'\\'))
}

/// Whether some servers end a segment, or the whole path, at this byte.
fn is_delimiter(byte: &u8) -> bool {
    matches!(byte, b';' | b'?' | b'#' | 0)
}

/// Whether some servers trim or drop this byte. 0x85 and 0xA0 are white space in Latin-1.
fn is_blank(byte: &u8) -> bool {
    matches!(byte, 0..=b' ' | b'+' | 0x85 | 0xa0)
}

/// A decoded segment without what some servers ignore: parameters, blanks, trailing dots and case.
fn name_bytes(segment: &[u8]) -> impl Iterator<Item = u8> {
    let name = &segment[segment.iter().take_while(|byte| is_blank(byte)).count()..];
    let name = name.split(is_delimiter).next().unwrap_or_default();
    let ignored = name.iter().rev().take_while(|byte| is_blank(byte) || **byte == b'.').count();
    name[..name.len() - ignored].iter().filter(|byte| !is_blank(byte)).map(u8::to_ascii_lowercase)
}

/// Whether a server may read a decoded segment as `..`. Some cut it at a delimiter, and some drop blanks and further dots.
fn is_parent_segment(segment: &[u8]) -> bool {
    let mut dots = 0;
    for byte in segment {
        match byte {
            b'.' => dots += 1,
            b';' | b'?' | b'#' => break,
            0 if dots >= 2 => break,
            _ if is_blank(byte) => {}
            _ => return false,
        }
    }
    dots >= 2
}

/// Decodes until nothing is left to decode: `%XX`, `%u00XX` and overlong UTF-8. Decoding never removes a dot or a separator,
/// so the result has every `..` segment that a server finds after fewer rounds.
fn decode_fully(path: &[u8]) -> Cow<'_, [u8]> {
    if path.is_ascii() && !path.contains(&b'%') {
        return Cow::Borrowed(path);
    }
    let mut decoded = Vec::with_capacity(path.len());
    for byte in path {
        decoded.push(*byte);
        while let Some((length, byte)) = trailing_escape(&decoded) {
            decoded.truncate(decoded.len() - length);
            decoded.push(byte);
        }
    }
    Cow::Owned(decoded)
}

/// The length and the value of the escape that ends `bytes`.
fn trailing_escape(bytes: &[u8]) -> Option<(usize, u8)> {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    match *bytes {
        [.., lead @ (0xc0 | 0xc1), last @ 0x80..0xc0] => Some((2, ((lead & 1) << 6) | (last & 0x3f))),
        [.., 0xc2, 0x85 | 0xa0] => Some((2, b' ')),
        [.., 0xef, 0xbb, 0xbf] => Some((3, b' ')),
        // Unicode's case mappings turn four other letters into ASCII: two forms of I, the long S and the Kelvin sign.
        [.., 0xc4, 0xb0 | 0xb1] => Some((2, b'i')),
        [.., 0xc5, 0xbf] => Some((2, b's')),
        [.., 0xe2, 0x84, 0xaa] => Some((3, b'k')),
        [.., b'%', high, low] => Some((3, (digit(high)? << 4) | digit(low)?)),
        [.., b'%', b'u' | b'U', b'0', b'0', high, low] => Some((6, (digit(high)? << 4) | digit(low)?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
