//! Text helpers for problem messages.

use sealane_core::text::one_line;
use std::fmt::Display;

/// Maximum number of names listed in a message.
const MAX_LISTED_NAMES: usize = 5;
/// Maximum number of characters quoted from an agent or proxy.
const MAX_QUOTED_CHARS: usize = 300;
/// A placeholder for a backtick in quoted untrusted text, replaced once the `Problem` is built. [`one_line`] escapes this
/// character, so no input can contain it.
pub(super) const QUOTED_BACKTICK: &str = "\u{1}";

/// Formats names as `a`, `a and b` or `a, b and c`. Names after the fifth are counted.
pub(super) fn list<T: Display>(names: impl IntoIterator<Item = T>) -> String {
    let mut names = names.into_iter();
    let mut listed: Vec<String> =
        names.by_ref().take(MAX_LISTED_NAMES).map(|name| name.to_string()).collect();
    let more = names.count();
    if more > 0 {
        listed.push(format!("{more} more"));
    }
    match listed.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
        _ => listed.concat(),
    }
}

/// Formats a count with its noun: `1 call`, `2 calls`.
pub(super) fn pluralize(count: u64, one: &str) -> String {
    if count == 1 { format!("1 {one}") } else { format!("{count} {one}s") }
}

/// Truncates and escapes untrusted text from an agent or proxy for use in a message.
pub(super) fn quote_untrusted(text: &str) -> String {
    let text = text.trim().trim_end_matches('.');
    let mut truncated: String = text.chars().take(MAX_QUOTED_CHARS).collect();
    if truncated.len() < text.len() {
        truncated.push('…');
    }
    one_line(truncated).replace('`', QUOTED_BACKTICK)
}

/// Joins the non-empty parts with semicolons.
pub(super) fn join_nonempty<const N: usize>(parts: [String; N]) -> String {
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_listed_with_commas_and_overflow_count() {
        let of = |names: &str| list(names.chars());
        assert_eq!([of(""), of("a"), of("ab"), of("abc")], ["", "a", "a and b", "a, b and c"]);
        assert_eq!(of("abcdefg"), "a, b, c, d, e and 2 more");
        assert_eq!([pluralize(1, "call"), pluralize(2, "call")], ["1 call", "2 calls"]);
    }

    #[test]
    fn untrusted_text_is_truncated_and_escaped() {
        assert_eq!(quote_untrusted(" refused\u{1b}[2J\nthere. "), "refused\\u001b[2J\\nthere");
        assert_eq!(quote_untrusted(&"é".repeat(301)), format!("{}…", "é".repeat(300)));
    }

    #[test]
    fn quoted_backticks_are_kept_in_plain_text_and_escaped_in_markup() {
        use crate::problem::{AffectedObject, Code, Problem, ProblemSeverity};
        let problem = |name: &str, next_step: String| Problem {
            code: Code::ManifestInvalid,
            severity: ProblemSeverity::Warning,
            subject: AffectedObject::Administrator(name.to_owned()),
            since: None,
            affected_services: Default::default(),
            affects: name.to_owned(),
            message: name.to_owned(),
            next_step,
        };
        let quoted = quote_untrusted("a `b`\u{1}");
        let mut found = problem(&quoted, format!("fix {quoted}, then run `sealane status`"));
        found.resolve_quoted_backticks();
        let next_step = r"fix a \u0060b\u0060\u0001, then run `sealane status`";
        assert_eq!(found, problem(r"a `b`\u0001", next_step.to_owned()));
    }
}
