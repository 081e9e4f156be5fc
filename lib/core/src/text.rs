//! Sanitizes untrusted text for terminals, logs and conditions.
//!
//! Control characters can move the cursor, clear the screen or hide text, and bidi marks reorder it. Each is replaced by its
//! JSON escape, so a JSON text keeps its value.

pub mod encoding;
pub mod url;

use std::fmt::Write;

/// Escapes control characters except newlines. Use it for whole texts whose parts each went through [`one_line`].
#[must_use]
pub fn escape_control(text: String) -> String {
    escaped(text, |c| c != '\n' && is_terminal_control(c))
}

/// Escapes control characters including newlines, so that untrusted text cannot forge a line.
#[must_use]
pub fn one_line(text: String) -> String {
    escaped(text, is_terminal_control)
}

/// Whether two names differ by a likely typo: an edit distance of at most two, and at most half their length.
#[must_use]
pub fn is_likely_typo(one: &str, other: &str) -> bool {
    // Levenshtein distances between the prefixes of the two names.
    let mut before: Vec<usize> = (0..=other.len()).collect();
    for (row, letter) in one.bytes().enumerate() {
        let (mut corner, mut left) = (row, row + 1);
        let mut now = vec![left];
        for (above, is_match) in before.iter().skip(1).zip(other.bytes().map(|other| other == letter)) {
            let least = (corner + usize::from(!is_match)).min(above + 1).min(left + 1);
            (corner, left) = (*above, least);
            now.push(least);
        }
        before = now;
    }
    before.last().is_some_and(|changes| *changes <= 2 && changes * 2 <= one.len().min(other.len()))
}

fn is_terminal_control(c: char) -> bool {
    // Unicode characters that reorder or break text: bidi marks, embeddings and isolates, and the line and paragraph
    // separators.
    let is_bidi_or_separator =
        matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    is_bidi_or_separator || c.is_control()
}

fn escaped(text: String, needs_escape: impl Fn(char) -> bool) -> String {
    if !text.chars().any(&needs_escape) {
        return text;
    }
    let mut shown = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        match c {
            '\n' if needs_escape(c) => shown.push_str("\\n"),
            _ if needs_escape(c) => {
                // Writing to a `String` cannot fail.
                let _ = write!(shown, "\\u{:04x}", u32::from(c));
            }
            _ => shown.push(c),
        }
    }
    shown
}

/// Cuts text that is longer than `max_bytes` there, and appends an ellipsis.
#[must_use]
pub fn truncate_with_ellipsis(mut text: String, max_bytes: usize) -> String {
    if text.len() > max_bytes {
        text.truncate(text.floor_char_boundary(max_bytes));
        text.push('…');
    }
    text
}

/// Joins the first ten names, and counts the others.
pub fn name_list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    const MAX_NAMES: usize = 10;
    let names: Vec<&str> = names.into_iter().collect();
    let first = names[..names.len().min(MAX_NAMES)].join(", ");
    match names.len().saturating_sub(MAX_NAMES) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_control_characters_are_escaped() {
        let table = [
            ("für 三 🚢", "für 三 🚢", "für 三 🚢"),
            ("a\u{1b}[2J\u{7f}\u{9b}1m", "a\\u001b[2J\\u007f\\u009b1m", "a\\u001b[2J\\u007f\\u009b1m"),
            ("a\nb\r\tc", "a\nb\\u000d\\u0009c", "a\\nb\\u000d\\u0009c"),
            ("\u{202e}lmay.a\u{2066}\u{200f}", "\\u202elmay.a\\u2066\\u200f", "\\u202elmay.a\\u2066\\u200f"),
        ];
        for (text, lines, line) in table {
            assert_eq!(escape_control(text.to_owned()), lines, "{text:?}");
            assert_eq!(one_line(text.to_owned()), line, "{text:?}");
        }
    }
}
