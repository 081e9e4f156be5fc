//! Path normalization. Access rules, routes and the backend all get the same path.
//!
//! Invariants: normalizing twice changes nothing, and no server finds a `..` segment in a normalized path.

use sealane_route::access::{RequestPath, canonical_escapes};
use sealane_route::matches::{PathMatch, ValueMatch};
use std::borrow::Cow;

/// Why a path is refused. The messages go into response headers, where the proxy replaces `%`, `\` and `"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// The target is `*`, or has another form without a path.
    #[error("the path does not begin with /")]
    Relative,
    /// Decoding the other escapes could complete this one.
    #[error("the path has a percent sign without two hexadecimal digits")]
    InvalidEscape,
    /// Some servers end the path there.
    #[error("the path has a # or an encoded NUL byte")]
    Terminator,
    /// As in `/a/..%2Fb` or `/a/..;/b`.
    #[error("the path has a segment that only some servers read as ..")]
    AmbiguousTraversal,
}

/// Decodes unreserved characters, encodes `\`, resolves dot segments (RFC 3986, 6.2.2), and optionally merges slashes.
/// Other escapes stay, also `%2F`. The path has no query. The result is borrowed if nothing changes.
///
/// # Errors
/// Fails if servers would still disagree about the directory that the path is in.
pub fn normalize(path: &[u8], merge_slashes: bool) -> Result<Cow<'_, [u8]>, PathError> {
    match path.first() {
        None => return Ok(Cow::Owned(b"/".to_vec())),
        Some(b'/') => {}
        Some(_) => return Err(PathError::Relative),
    }
    let is_special = |pair: &[u8]| {
        matches!(pair, [b'/', b'/' | b'.' | b'+'] | [_, b'%' | b'\\' | b'#' | ..=b' ' | 0x80..])
    };
    if !path.windows(2).any(is_special) {
        return Ok(Cow::Borrowed(path));
    }
    let normalized = resolve_segments(&normalize_escapes(path)?, merge_slashes);
    if RequestPath::new(&normalized).may_traverse() {
        return Err(PathError::AmbiguousTraversal);
    }
    Ok(if normalized == path { Cow::Borrowed(path) } else { Cow::Owned(normalized) })
}

/// Spells the path of a route's match as the router spells those of requests, so that equivalent ones are equal.
pub fn normalize_match(matched: &mut PathMatch) {
    if let PathMatch::Prefix(path) | PathMatch::Value(ValueMatch::Exact(path)) = matched
        && let Ok(decoded) = normalize_escapes(path.as_bytes())
    {
        *path = String::from_utf8_lossy(&canonical_escapes(&decoded)).into_owned();
    }
}

fn escaped_byte(digits: &[u8]) -> Option<u8> {
    let digit = |at: usize| char::from(*digits.get(at)?).to_digit(16);
    u8::try_from(digit(0)? * 16 + digit(1)?).ok()
}

fn normalize_escapes(mut rest: &[u8]) -> Result<Vec<u8>, PathError> {
    let mut normalized = Vec::with_capacity(rest.len());
    while let [first, after @ ..] = rest {
        rest = after;
        match first {
            b'#' => return Err(PathError::Terminator),
            b'\\' => normalized.extend_from_slice(b"%5C"),
            b'%' => match escaped_byte(after).ok_or(PathError::InvalidEscape)? {
                0 => return Err(PathError::Terminator),
                byte if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => {
                    normalized.push(byte);
                    rest = &after[2..];
                }
                _ => normalized.push(b'%'),
            },
            other => normalized.push(*other),
        }
    }
    Ok(normalized)
}

fn resolve_segments(path: &[u8], merge_slashes: bool) -> Vec<u8> {
    let (mut resolved, mut is_directory) = (Vec::with_capacity(path.len()), false);
    for segment in path.split(|byte| *byte == b'/').skip(1) {
        is_directory = matches!(segment, b"." | b"..") || merge_slashes && segment.is_empty();
        if segment == b".." {
            resolved.truncate(resolved.iter().rposition(|byte| *byte == b'/').unwrap_or(0));
        } else if !is_directory {
            resolved.push(b'/');
            resolved.extend_from_slice(segment);
        }
    }
    if is_directory {
        resolved.push(b'/');
    }
    resolved
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_route::access::PathPattern;

    #[test]
    fn paths_are_normalized_or_refused() {
        for (path, expected) in [
            ("/a/b.c", Ok("/a/b.c")),
            ("/.well-known/x", Ok("/.well-known/x")),
            ("//a///b//", Ok("/a/b/")),
            ("/a/./b/../%2e%2E/../c/.", Ok("/c/")),
            ("/%61dmin%2fx%20%25", Ok("/admin%2fx%20%25")),
            ("/a\\b", Ok("/a%5Cb")),
            ("*", Err(PathError::Relative)),
            ("/%%32%65", Err(PathError::InvalidEscape)),
            ("/a#/b", Err(PathError::Terminator)),
            ("/a%00", Err(PathError::Terminator)),
            ("/a/..%2fb", Err(PathError::AmbiguousTraversal)),
            ("/a/..;/b", Err(PathError::AmbiguousTraversal)),
            ("/a/%252e%252e/b", Err(PathError::AmbiguousTraversal)),
        ] {
            assert_eq!(
                normalize(path.as_bytes(), true),
                expected.map(|path| path.as_bytes().into()),
                "{path}"
            );
        }
    }

    #[test]
    fn error_messages_need_no_escaping_in_a_header() {
        for path in ["*", "/%zz", "/%00", "/a/..%2Fb"] {
            let message = normalize(path.as_bytes(), true).unwrap_err().to_string();
            assert!(!message.contains(['%', '\\', '"']), "{message}");
        }
    }

    #[test]
    fn unmerged_slashes_stay_and_deny_rules_still_match() {
        let denied = PathPattern::parse("/a/b/*").unwrap();
        for (path, expected) in [
            ("/a/b/http://c/", "/a/b/http://c/"),
            ("//a///%62//", "//a///b//"),
            ("/a//../b/.", "/a/b/"),
            ("/.//host/a/b", "//host/a/b"),
        ] {
            let normalized = normalize(path.as_bytes(), false).unwrap();
            assert_eq!(&*normalized, expected.as_bytes(), "{path}");
            assert!(denied.may_match(&RequestPath::new(&normalized)), "{path}");
        }
    }

    #[test]
    fn a_normalized_path_is_stable_and_cannot_traverse() {
        let parts = ["/", ".", "a", "%2e", "%2F", "\\", ";", "+"];
        for number in 0..parts.len().pow(5) {
            let path: String =
                ["/"].into_iter().chain((0..5).map(|at| parts[(number >> (3 * at)) & 7])).collect();
            for merge_slashes in [true, false] {
                let Ok(normalized) = normalize(path.as_bytes(), merge_slashes) else { continue };
                assert!(matches!(normalize(&normalized, merge_slashes), Ok(Cow::Borrowed(_))), "{path}");
                assert!(!RequestPath::new(&normalized).may_traverse(), "{path}");
            }
        }
    }
}
