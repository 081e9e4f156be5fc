//! The ways in which servers read a request's path.
//!
//! They decode it, remove `;` parameters, ignore case, take `\` for `/`, and resolve `..`, in any order.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::str::Utf8Chunk;

/// A request's path, prepared for matching against any number of patterns.
#[derive(Debug, Clone)]
pub struct RequestPath<'a> {
    /// The path with its bytes outside ASCII escaped, and all escapes in upper case.
    pub(super) bytes: Cow<'a, [u8]>,
    pub(super) decoded: Cow<'a, [u8]>,
    pub(super) names: NameMask,
    /// Whether some reading has a `..` segment.
    pub(super) may_traverse: bool,
    tolerant_reading: OnceCell<Vec<u8>>,
}

impl<'a> RequestPath<'a> {
    /// Inspects a path as the client wrote it, without the query. The cost is linear.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        let decoded = decode_fully(bytes);
        let may_traverse = segments(&decoded).any(is_parent_segment);
        RequestPath {
            bytes: canonical_escapes(bytes),
            names: NameMask::of(&decoded),
            decoded,
            may_traverse,
            tolerant_reading: OnceCell::new(),
        }
    }

    /// Whether some server finds a `..` segment in the path.
    #[must_use]
    pub fn may_traverse(&self) -> bool {
        self.may_traverse
    }

    /// Whether a URL parser may read the first segments as a scheme or a host, as in `//host/admin`.
    pub(super) fn may_have_authority(&self) -> bool {
        let mut visible = self.decoded.iter().filter(|byte| **byte > b' ');
        visible.next() != Some(&b'/') || matches!(visible.next(), Some(b'/' | b'\\'))
    }

    /// Whether servers disagree about where the path's segments begin.
    pub(super) fn has_ambiguous_separator(&self) -> bool {
        self.bytes.contains(&b'\\') || segments(&self.bytes).count() != segments(&self.decoded).count()
    }

    /// The path as the most tolerant server reads it: decoded, in lower case, and without parameters or empty segments.
    #[must_use]
    pub fn tolerant_reading(&self) -> &[u8] {
        self.tolerant_reading.get_or_init(|| {
            let named = segments(&self.decoded).filter(|segment| has_name(segment));
            named.flat_map(|segment| b"/".iter().copied().chain(name_bytes(segment))).collect()
        })
    }
}

/// A Bloom filter of a path's segment names. A path can match a pattern only if it has all the pattern's names, so one comparison
/// rules out most of a long list of rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct NameMask(u128);

impl NameMask {
    pub(super) fn of(decoded: &[u8]) -> Self {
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

/// Escapes the bytes outside ASCII, and writes all escapes in upper case (RFC 3986, 6.2.2.1).
#[must_use]
pub fn canonical_escapes(path: &[u8]) -> Cow<'_, [u8]> {
    if path.is_ascii() && !path.contains(&b'%') {
        return Cow::Borrowed(path);
    }
    let mut canonical = Vec::with_capacity(path.len());
    for (at, byte) in path.iter().enumerate() {
        if path[at.saturating_sub(2)..at].contains(&b'%') && byte.is_ascii_hexdigit() {
            canonical.push(byte.to_ascii_uppercase());
        } else if byte.is_ascii() {
            canonical.push(*byte);
        } else {
            canonical.extend(format!("%{byte:02X}").bytes());
        }
    }
    Cow::Owned(canonical)
}

pub(super) fn has_name(segment: &[u8]) -> bool {
    name_bytes(segment).next().is_some()
}

pub(super) fn segments(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| matches!(byte, b'/' | b'\\'))
}

/// Whether some servers end a segment, or the whole path, at this byte.
pub(super) fn is_delimiter(byte: &u8) -> bool {
    matches!(byte, b';' | b'?' | b'#' | 0)
}

/// Whether some servers trim or drop this byte. 0x85 and 0xA0 are white space in Latin-1.
pub(super) fn is_blank(byte: &u8) -> bool {
    matches!(byte, 0..=b' ' | b'+' | 0x85 | 0xa0)
}

/// A decoded segment without what some servers ignore: parameters, blanks, trailing dots and case.
pub(super) fn name_bytes(segment: &[u8]) -> impl Iterator<Item = u8> {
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
pub(super) fn decode_fully(path: &[u8]) -> Cow<'_, [u8]> {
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
    if decoded.is_ascii() {
        return Cow::Owned(decoded);
    }
    let lowercase = |chunk: Utf8Chunk<'_>| {
        let letters: String = chunk.valid().chars().flat_map(char::to_lowercase).collect();
        [letters.as_bytes(), chunk.invalid()].concat()
    };
    decoded.utf8_chunks().flat_map(lowercase).collect()
}

/// The length and the value of the escape that ends `bytes`.
pub(super) fn trailing_escape(bytes: &[u8]) -> Option<(usize, u8)> {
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
