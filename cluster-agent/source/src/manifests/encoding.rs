//! Decodes a manifest file: UTF-8 or UTF-16, with byte-order marks and any line endings.

use sealane_core::text::encoding::{self, DOS_EOF};

/// The byte-order mark. After [`decode`], it remains only at the boundaries of concatenated files.
pub(super) const FILE_BOUNDARY: char = encoding::BOM;

/// Decodes to UTF-8, keeping byte-order marks only between concatenated files. Invalid bytes affect only their own document.
pub(super) fn decode(bytes: Vec<u8>) -> String {
    let text = encoding::transcode(&bytes);
    drop(bytes);
    // Convert CR-only line endings. Otherwise a comment on the first line would swallow the whole file.
    let text = if text.contains('\n') { text } else { text.replace('\r', "\n") };
    let text = if text.contains(DOS_EOF) { text.replace(DOS_EOF, &FILE_BOUNDARY.to_string()) } else { text };
    if text.contains(FILE_BOUNDARY) { keep_boundary_boms(&text) } else { text }
}

/// The encoding error of a document, if any.
pub(super) fn encoding_error(document: &str) -> Option<String> {
    encoding::validate(document).err().map(|error| error.to_string())
}

/// Removes byte-order marks that do not start another file. One within a line comes from a file without a final newline, or
/// was pasted with a word.
fn keep_boundary_boms(text: &str) -> String {
    let mut output = String::with_capacity(text.len());
    for (at, part) in text.split(FILE_BOUNDARY).enumerate() {
        let at_line_start = output.is_empty() || output.ends_with('\n');
        if at > 0 && !output.trim().is_empty() && (at_line_start || begins_file(part)) {
            output.push(FILE_BOUNDARY);
        }
        output.push_str(part);
    }
    output
}

fn begins_file(text: &str) -> bool {
    const FILE_START_PATTERNS: [&str; 6] = ["---", "#", "{", "apiVersion:", "kind:", "metadata:"];
    FILE_START_PATTERNS.iter().any(|beginning| text.starts_with(beginning))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn text_decodes_the_same_in_any_encoding() {
        let text = "kind: Pod # für 三\n";
        let marked = format!("{FILE_BOUNDARY}{text}");
        let saved = [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(text, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
            text.replace('\n', "\r").into_bytes(),
        ];
        for bytes in saved {
            assert_eq!(decode(bytes.clone()), text, "{bytes:x?}");
        }
        assert_eq!(decode(vec![]), "");
    }

    #[test]
    fn boms_remain_only_between_files() {
        let table = [
            ("^a: 1\n^b: 2\n", "a: 1\n^b: 2\n"),
            ("a: 1^---\nb: 2\n", "a: 1^---\nb: 2\n"),
            ("a: 1^kind: Pod\n", "a: 1^kind: Pod\n"),
            ("^^# nothing\n^\n", "# nothing\n^\n"),
            ("name: ^web^\nkind: Pod\n", "name: web\nkind: Pod\n"),
        ];
        for (text, expected) in table {
            let marked = |text: &str| text.replace('^', "\u{feff}");
            assert_eq!(decode(marked(text).into_bytes()), marked(expected), "{text}");
        }
    }

    #[test]
    fn dos_eof_marker_is_a_file_boundary() {
        assert_eq!(decode(b"a: 1\x1a".to_vec()), "a: 1");
        assert_eq!(
            decode(b"a: 1\r\n\x1ab: 2\r\n\x1a".to_vec()),
            format!("a: 1\r\n{FILE_BOUNDARY}b: 2\r\n{FILE_BOUNDARY}")
        );
    }

    #[test]
    fn invalid_bytes_are_reported_by_line() {
        let error_for = |bytes: &[u8]| encoding_error(&decode(bytes.to_vec())).unwrap();
        assert!(error_for(b"a: 1\nb: f\xfcr\n").starts_with("line 2 is neither"));
        assert!(error_for(b"\xff\xfea\0\n\0\0\xd8").starts_with("line 2 is neither"));
        assert!(error_for(b"\xff\xfea\0\n").starts_with("line 1 is neither"));
        assert_eq!(encoding_error(&decode("b: für\n".into())), None);
    }
}
