//! The patterns of AccessPolicy rules: identities, methods and paths. The agent validates them, and the proxy matches them.
//!
//! Servers read a path in different ways: they decode it, remove `;` parameters, take `\` for `/`, and resolve `..`, in any
//! order. A path pattern has none of these characters, so all servers read it alike. A request matches only if its own bytes
//! equal the pattern, or begin with its prefix and no reading of the rest has a `..` segment.
//!
//! Invariant: if a path matches a pattern, every such reading of it matches too.

use std::borrow::Cow;

/// The longest path pattern, in bytes.
pub const MAX_PATH_LENGTH: usize = 1_024;
/// The longest method, in bytes.
pub const MAX_METHOD_LENGTH: usize = 32;

/// An exact path, or a prefix that ends with `/*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathPattern {
    /// The pattern without its `*`.
    literal: String,
    is_prefix: bool,
}

/// Why a text is not a path pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PathPatternError {
    /// The first character is not a slash.
    #[error("must begin with /")]
    Relative,
    /// The text exceeds [`MAX_PATH_LENGTH`].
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
            None => Ok(PathPattern { literal: literal.to_owned(), is_prefix }),
        }
    }

    /// Whether the pattern is `/*`.
    #[must_use]
    pub fn matches_all(&self) -> bool {
        self.is_prefix && self.literal == "/"
    }

    /// Whether every reading of the path matches.
    #[must_use]
    pub fn matches(&self, path: &RequestPath<'_>) -> bool {
        match self.is_prefix {
            true => {
                path.bytes.starts_with(self.literal.as_bytes()) && (!path.may_traverse || self.matches_all())
            }
            false => path.bytes == self.literal.as_bytes(),
        }
    }
}

/// A request's path, prepared for matching against any number of patterns.
#[derive(Debug, Clone, Copy)]
pub struct RequestPath<'a> {
    bytes: &'a [u8],
    /// Whether some reading has a `..` segment.
    may_traverse: bool,
}

impl<'a> RequestPath<'a> {
    /// Inspects a path as the client wrote it, without the query. The cost is linear.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        let may_traverse =
            decode_fully(bytes).split(|byte| matches!(byte, b'/' | b'\\')).any(is_parent_segment);
        RequestPath { bytes, may_traverse }
    }
}

/// Whether a server may read a decoded segment as `..`. Some cut it at a delimiter, and some drop blanks and further dots.
fn is_parent_segment(segment: &[u8]) -> bool {
    let mut dots = 0;
    for byte in segment {
        match byte {
            b'.' => dots += 1,
            b';' | b'?' | b'#' => break,
            0 if dots >= 2 => break,
            0..=b' ' | b'+' => {}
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
        [.., b'%', high, low] => Some((3, (digit(high)? << 4) | digit(low)?)),
        [.., b'%', b'u' | b'U', b'0', b'0', high, low] => Some((6, (digit(high)? << 4) | digit(low)?)),
        _ => None,
    }
}

/// Whether a text is a method in upper case. Methods are case-sensitive, so `get` would match no ordinary request.
#[must_use]
pub fn is_method(text: &str) -> bool {
    text.len() <= MAX_METHOD_LENGTH
        && text.starts_with(|c: char| c.is_ascii_uppercase())
        && text.bytes().all(|byte| byte.is_ascii_uppercase() || matches!(byte, b'-' | b'_'))
}

/// Matches an identity against a pattern in which `*` stands for any characters. Each part between two `*` is searched
/// once, so the cost is linear in the lengths of both.
#[must_use]
pub fn matches_identity(pattern: &str, identity: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == identity };
    let Some(mut text) = identity.strip_prefix(first) else { return false };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    for part in middle.split('*') {
        let Some((_, after)) = text.split_once(part) else { return false };
        text = after;
    }
    text.ends_with(last)
}

/// Whether a pattern matches a foreign caller. It must spell out the trust domain, so `*` can stand only for a part of the path.
#[must_use]
pub fn matches_foreign_identity(pattern: &str, identity: &str) -> bool {
    sealane_core::model::foreign::pattern_domain(pattern).is_some() && matches_identity(pattern, identity)
}

#[cfg(test)]
mod tests;
