//! Formats text as Markdown.

use std::fmt::Display;

/// A table. Cells are Markdown, and may contain `|` and line breaks. A column whose cells are all empty is left out.
pub(super) fn table<const N: usize>(header: [&str; N], rows: &[[String; N]]) -> String {
    let columns: Vec<usize> =
        (0..N).filter(|column| rows.iter().any(|row| !row[*column].is_empty())).collect();
    let line = |cells: [&str; N]| {
        let cell = |column: &usize| cells[*column].trim().replace('|', "\\|").replace('\n', "<br>");
        format!("| {} |", columns.iter().map(cell).collect::<Vec<_>>().join(" | "))
    };
    let mut lines = vec![line(header), format!("|{}", "---|".repeat(columns.len()))];
    lines.extend(rows.iter().map(|row| line(row.each_ref().map(String::as_str))));
    lines.join("\n")
}

/// Code spans, separated by commas.
pub(super) fn code_list(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| format!("`{item}`")).collect::<Vec<_>>().join(", ")
}

/// Converts help text to Markdown. Keeps its code spans, puts flags into code spans, and escapes `*` and `<`.
pub(super) fn prose(text: &str) -> String {
    let convert = |(index, part): (usize, &str)| {
        if index % 2 == 1 {
            part.to_owned()
        } else {
            quote_flags(&part.replace('*', "\\*").replace('<', "\\<"))
        }
    };
    text.split('`').enumerate().map(convert).collect::<Vec<_>>().join("`")
}

/// Like [`prose`], with a final period. Returns an empty text unchanged.
pub(super) fn sentence(text: &str) -> String {
    let text = prose(text.trim());
    if text.is_empty() || text.ends_with(['.', ':']) { text } else { text + "." }
}

fn quote_flags(text: &str) -> String {
    let quote = |word: &str| {
        let (before, rest) = word.split_at(usize::from(word.starts_with('(')));
        let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '-').unwrap_or(rest.len());
        match rest.split_at(end) {
            (flag, after) if flag.starts_with("--") && flag.len() > 2 => format!("{before}`{flag}`{after}"),
            _ => word.to_owned(),
        }
    };
    text.split(' ').map(quote).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_text_is_escaped_outside_code_spans() {
        let text = "Like `a --b *` (--dry-run), for kube-* and <NAME>";
        assert_eq!(sentence(text), "Like `a --b *` (`--dry-run`), for kube-\\* and \\<NAME>.");
    }

    #[test]
    fn table_escapes_cells_and_omits_empty_columns() {
        let row = ["x|y", "", "1\n2"].map(str::to_owned);
        assert_eq!(table(["a", "b", "c"], &[row]), "| a | c |\n|---|---|\n| x\\|y | 1<br>2 |");
    }
}
