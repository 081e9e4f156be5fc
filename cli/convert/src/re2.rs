//! Translates regular expressions from the syntax of RE2, which Envoy uses, to that of Rust's `regex`. An invalid expression
//! stays invalid.

pub(crate) fn translate(mut rest: &str) -> String {
    let mut result = String::new();
    while !rest.is_empty() {
        if skip(&mut rest, r"\Q") {
            let (literal, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
            result += &escape(literal);
            rest = after;
        } else if skip(&mut rest, "[") {
            result += &class(&mut rest);
        } else if skip(&mut rest, "{") {
            result += if is_repetition(rest) { "{" } else { r"\{" };
        } else if skip(&mut rest, r"\") {
            result += &escape_sequence(&mut rest);
        } else {
            result += take_char(&mut rest);
        }
    }
    result
}

fn skip(rest: &mut &str, prefix: &str) -> bool {
    rest.strip_prefix(prefix).map(|after| *rest = after).is_some()
}

fn take<'t>(rest: &mut &'t str, length: usize) -> &'t str {
    let (taken, after) = rest.split_at_checked(length).unwrap_or((rest, ""));
    *rest = after;
    taken
}

fn take_char<'t>(rest: &mut &'t str) -> &'t str {
    take(rest, rest.chars().next().map_or(0, char::len_utf8))
}

/// Whether the text after a brace begins like `2}`, `2,}` or `2,3}`. Any other brace is a literal.
fn is_repetition(rest: &str) -> bool {
    let is_number = |text: &str| text.parse::<u32>().is_ok_and(|number| number.to_string() == text);
    rest.split_once('}').is_some_and(|(bounds, _)| {
        let (least, most) = bounds.split_once(',').unwrap_or((bounds, ""));
        is_number(least) && (most.is_empty() || is_number(most))
    })
}

/// Translates what follows a backslash.
fn escape_sequence(rest: &mut &str) -> String {
    let octal_digits = rest.bytes().take(3).take_while(|byte| (b'0'..=b'7').contains(byte)).count();
    if octal_digits > 1 || rest.starts_with('0') {
        let code = take(rest, octal_digits).bytes().fold(0, |code, digit| code * 8 + u32::from(digit - b'0'));
        return format!(r"\x{{{code:x}}}");
    }
    match take_char(rest) {
        "C" => "(?s:.)".to_owned(),
        // In Rust, these two are word boundaries.
        literal @ ("<" | ">") => literal.to_owned(),
        letter @ ("x" | "p" | "P") if rest.starts_with('{') => {
            format!(r"\{letter}{}", take(rest, rest.find('}').map_or(0, |at| at + 1)))
        }
        "x" => format!(r"\x{}", take(rest, 2)),
        other => format!(r"\{other}"),
    }
}

/// Translates what follows an opening bracket. RE2 has no nested classes and no set operators, and a hyphen that makes no range
/// is a literal.
fn class(rest: &mut &str) -> String {
    let member = |rest: &mut &str| {
        if skip(rest, r"\") { escape_sequence(rest) } else { regex::escape(take_char(rest)) }
    };
    let start = if skip(rest, "^") { "[^" } else { "[" };
    let mut members = String::new();
    while !rest.is_empty() {
        if !members.is_empty() && skip(rest, "]") {
            return format!("{start}{members}]");
        }
        if rest.starts_with("[:")
            && let Some(end) = rest.find(":]")
        {
            members += take(rest, end + 2);
            continue;
        }
        let is_class = matches!(rest.get(..2), Some(r"\d" | r"\D" | r"\s" | r"\S" | r"\w" | r"\W"));
        members += &member(rest);
        if !is_class && !rest.starts_with("-]") && skip(rest, "-") {
            members.push('-');
            members += &member(rest);
        }
    }
    format!("{start}{members}")
}

/// Escapes a text for a regular expression. A hyphen is special only in a class.
pub(crate) fn escape(text: &str) -> String {
    regex::escape(text).replace("\\-", "-")
}
