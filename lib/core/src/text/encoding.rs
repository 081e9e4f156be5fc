//! Decodes user-provided text: files, standard input, environment variables and Secrets.
//!
//! Editors and shells on Windows add byte-order marks, write UTF-16, and end lines with CRLF. Every reader of such input calls
//! [`decode`] before it parses. No function here leaves a partial copy in memory, so callers can zeroize a secret.

/// The byte-order mark. Concatenated files have one at the start of each part.
pub const BOM: char = '\u{feff}';

/// Ctrl-Z, the end-of-file character of DOS. `copy a+b c` leaves one behind.
pub const DOS_EOF: char = '\u{1a}';

/// The character that replaces invalid bytes in decoded text. It is a Unicode noncharacter, so no real text has it.
const INVALID_BYTES_MARKER: char = '\u{fdd0}';

/// The input has an unsupported encoding or is corrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is neither UTF-8 nor UTF-16 text: save the file as UTF-8")]
pub struct EncodingError {
    /// The first line with invalid bytes, counted from 1.
    pub line: usize,
}

/// Decodes UTF-8 or UTF-16, drops byte-order marks and Ctrl-Z, and turns CRLF and CR into LF.
///
/// Invalid bytes are replaced, so that a comment in another encoding does not spoil a PEM file. [`validate`] finds them.
#[must_use]
pub fn decode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(chars(bytes).map(char::len_utf8).sum());
    let mut input = chars(bytes).filter(|c| ![BOM, DOS_EOF].contains(c)).peekable();
    while let Some(c) = input.next() {
        match c {
            '\r' if input.peek() == Some(&'\n') => {}
            '\r' => text.push('\n'),
            _ => text.push(c),
        }
    }
    text
}

/// Like [`decode`], but fails on invalid bytes.
///
/// # Errors
/// Fails if the input has invalid bytes.
pub fn decode_strict(bytes: &[u8]) -> Result<String, EncodingError> {
    let text = decode(bytes);
    validate(&text).map(|()| text)
}

/// Decodes a single value, such as an environment variable that was filled from a file, and trims it.
#[must_use]
pub fn decode_value(bytes: &[u8]) -> String {
    let mut value = decode(bytes);
    value.truncate(value.trim_end().len());
    value.drain(..value.len() - value.trim_start().len());
    value
}

/// Converts to UTF-8, but keeps byte-order marks and line endings, for readers that split concatenated files at them.
#[must_use]
pub fn transcode(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if utf16_unit(bytes).is_none() => text.to_owned(),
        _ => chars(bytes).collect(),
    }
}

/// Whether any program can read the input as it is: UTF-8 with LF or CRLF, without byte-order marks and Ctrl-Z.
#[must_use]
pub fn is_plain_utf8(bytes: &[u8]) -> bool {
    let is_plain =
        |text: &str| !text.contains([BOM, DOS_EOF]) && text.split("\r\n").all(|line| !line.contains('\r'));
    utf16_unit(bytes).is_none() && std::str::from_utf8(bytes).is_ok_and(is_plain)
}

/// Checks decoded text for bytes that were invalid.
///
/// # Errors
/// Fails with the first line that had invalid bytes.
pub fn validate(text: &str) -> Result<(), EncodingError> {
    match text.split_once(INVALID_BYTES_MARKER) {
        Some((before, _)) => Err(EncodingError { line: before.matches('\n').count() + 1 }),
        None => Ok(()),
    }
}

/// Detects UTF-16 by its byte-order mark, or by a zero byte among the first two: all Sealane input formats start with an
/// ASCII character.
fn utf16_unit(bytes: &[u8]) -> Option<fn([u8; 2]) -> u16> {
    match bytes {
        [0xff, 0xfe, ..] | [_, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

fn chars(bytes: &[u8]) -> Box<dyn Iterator<Item = char> + '_> {
    let invalid = |rest: &[u8]| (!rest.is_empty()).then_some(INVALID_BYTES_MARKER);
    let Some(unit) = utf16_unit(bytes) else {
        let chunks = bytes.utf8_chunks();
        return Box::new(chunks.flat_map(move |chunk| chunk.valid().chars().chain(invalid(chunk.invalid()))));
    };
    let (pairs, odd_byte) = bytes.as_chunks::<2>();
    let decoded = char::decode_utf16(pairs.iter().copied().map(unit));
    Box::new(decoded.map(|c| c.unwrap_or(INVALID_BYTES_MARKER)).chain(invalid(odd_byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_and_line_end_decodes_to_the_same_text() {
        let text = "key: für 三 🚢\nnext: 1\n";
        for line_end in ["\n", "\r\n", "\r"] {
            for (start, end) in [("", ""), ("\u{feff}", ""), ("\u{feff}", "\u{1a}")] {
                let saved = format!("{start}{}{end}", text.replace('\n', line_end));
                let utf16 =
                    |unit: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(unit).collect::<Vec<_>>();
                for bytes in [saved.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                    assert_eq!(decode_strict(&bytes).as_deref(), Ok(text), "{bytes:x?}");
                    assert_eq!(transcode(&bytes), saved);
                    let is_plain = bytes == saved.as_bytes() && start.is_empty() && line_end != "\r";
                    assert_eq!(is_plain_utf8(&bytes), is_plain, "{bytes:x?}");
                }
            }
        }
        assert_eq!(decode(b""), "");
    }

    #[test]
    fn concatenated_files_lose_all_their_marks() {
        assert_eq!(decode("\u{feff}a\r\n\u{1a}\u{feff}b\r\n".as_bytes()), "a\nb\n");
    }

    #[test]
    fn a_value_is_trimmed() {
        assert_eq!(decode_value("\u{feff} a b\r\n".as_bytes()), "a b");
        assert_eq!(decode_value(b" \r\n"), "");
    }

    #[test]
    fn invalid_bytes_are_reported_with_their_line() {
        assert_eq!(decode_strict(b"a\r\nf\xfcr\r\n"), Err(EncodingError { line: 2 }));
        assert_eq!(decode_strict(b"\xff\xfea\0\n"), Err(EncodingError { line: 1 }));
        assert!(!is_plain_utf8(b"f\xfcr"));
    }
}
