//! Decodes a manifest file: UTF-8 or UTF-16, with byte-order marks and any line endings.

use sealane_core::text::encoding::{self, DOS_EOF};

/// The byte-order mark. After [`decode`], it remains only at the boundaries of concatenated files.
pub(super) const MARK: char = encoding::BOM;

/// Decodes to UTF-8, keeping byte-order marks only between concatenated files. Invalid bytes affect only their own document.
pub(super) fn decode(bytes: Vec<u8>) -> String {
    let text = encoding::transcode(&bytes);
    drop(bytes);
    // Convert CR-only line endings. Otherwise a comment on the first line would swallow the whole file.
    let text = if text.contains('\n') { text } else { text.replace('\r', "\n") };
    let text = if text.contains(DOS_EOF) { text.replace(DOS_EOF, &MARK.to_string()) } else { text };
    if text.contains(MARK) { between_files(&text) } else { text }
}

/// The encoding error of a document, if any.
pub(super) fn flaw(document: &str) -> Option<String> {
    encoding::validate(document).err().map(|error| error.to_string())
}

/// Removes byte-order marks that do not start another file. One within a line comes from a file without a final newline, or
/// was pasted with a word.
fn between_files(text: &str) -> String {
    let mut kept = String::with_capacity(text.len());
    for (at, part) in text.split(MARK).enumerate() {
        let at_line_start = kept.is_empty() || kept.ends_with('\n');
        if at > 0 && !kept.trim().is_empty() && (at_line_start || begins_file(part)) {
            kept.push(MARK);
        }
        kept.push_str(part);
    }
    kept
}

fn begins_file(text: &str) -> bool {
    const BEGINNINGS: [&str; 6] = ["---", "#", "{", "apiVersion:", "kind:", "metadata:"];
    BEGINNINGS.iter().any(|beginning| text.starts_with(beginning))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        let text = "kind: Pod # für 三\n";
        let marked = format!("{MARK}{text}");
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
    fn marks_are_left_only_between_files() {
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
    fn the_end_of_a_dos_text_is_the_end_of_a_file() {
        assert_eq!(decode(b"a: 1\x1a".to_vec()), "a: 1");
        assert_eq!(decode(b"a: 1\r\n\x1ab: 2\r\n\x1a".to_vec()), format!("a: 1\r\n{MARK}b: 2\r\n{MARK}"));
    }

    #[test]
    fn what_is_no_text_is_told_by_its_line() {
        let said = |bytes: &[u8]| flaw(&decode(bytes.to_vec())).unwrap();
        assert!(said(b"a: 1\nb: f\xfcr\n").starts_with("line 2 is neither"));
        assert!(said(b"\xff\xfea\0\n\0\0\xd8").starts_with("line 2 is neither"));
        assert!(said(b"\xff\xfea\0\n").starts_with("line 1 is neither"));
        assert_eq!(flaw(&decode("b: für\n".into())), None);
    }
}
