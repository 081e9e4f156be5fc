//! The documentation of each problem code, from docs/troubleshoot/problems.md. It is embedded, because an on-call
//! engineer may have no copy of the docs. `sealane problem` prints it too. It is in this crate, on which few others depend,
//! because an edit of the page rebuilds all of them.

use sealane_diagnostics::problem::Code;

const PROBLEMS_DOC: &str = include_str!("../../../docs/troubleshoot/problems.md");

/// One block of a code's documentation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DocBlock {
    /// A paragraph of text. Commands and names are in backticks.
    Text(String),
    /// A list item, formatted like a paragraph.
    Item(String),
    /// An example of command output, with its line breaks preserved.
    Example(String),
}

/// A code's meaning, an example, and the fix.
#[must_use]
pub fn documentation(code: Code) -> Vec<DocBlock> {
    let after = PROBLEMS_DOC.split_once(&format!("\n### {code}\n")).map_or("", |(_, after)| after);
    parse_blocks(after.split("\n#").next().unwrap_or_default())
}

fn parse_blocks(section: &str) -> Vec<DocBlock> {
    let mut parts = Vec::new();
    for (index, piece) in section.split("```").enumerate() {
        if index % 2 == 1 {
            // Skip the first line of the Markdown code block, which holds the fence's language tag.
            let example = piece.split_once('\n').map_or("", |(_, example)| example);
            parts.push(DocBlock::Example(example.trim_end().to_owned()));
            continue;
        }
        for paragraph in piece.split("\n\n").map(str::trim).filter(|paragraph| !paragraph.is_empty()) {
            match paragraph.strip_prefix("- ") {
                Some(list) => {
                    parts.extend(list.split("\n- ").map(|item| DocBlock::Item(strip_markdown(item))))
                }
                None => parts.push(DocBlock::Text(strip_markdown(paragraph))),
            }
        }
    }
    parts
}

/// Strips line breaks, emphasis and links. A link to another page is replaced by that page's path.
fn strip_markdown(text: &str) -> String {
    let text = text.lines().map(str::trim).collect::<Vec<_>>().join(" ").replace("**", "");
    let (mut plain, mut rest) = (String::with_capacity(text.len()), text.as_str());
    while let Some((before, link)) = rest.split_once('[')
        && let Some((name, link)) = link.split_once("](")
        && let Some((target, after)) = link.split_once(')')
    {
        let page = target.split('#').next().unwrap_or_default();
        plain.push_str(before);
        let path = match page.strip_prefix("../") {
            Some(other_folder) => format!("docs/{other_folder}"),
            None => format!("docs/troubleshoot/{page}"),
        };
        plain.push_str(&match (page.is_empty(), name.ends_with(".md")) {
            (true, _) => name.to_owned(),
            (false, true) => path,
            (false, false) => format!("{name} ({path})"),
        });
        rest = after;
    }
    plain + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn section_is_parsed_into_blocks_without_markup() {
        let section = "\nIt is\n[gone](../a/b.md#c).\n\n```text\nerror: x\n  y\n```\n\n- **One**: see\n  [p.md](p.md#q).\n- [`two`](#two)\n";
        let expected = [
            DocBlock::Text("It is gone (docs/a/b.md).".to_owned()),
            DocBlock::Example("error: x\n  y".to_owned()),
            DocBlock::Item("One: see docs/troubleshoot/p.md.".to_owned()),
            DocBlock::Item("`two`".to_owned()),
        ];
        assert_eq!(parse_blocks(section), expected);
    }

    #[test]
    fn every_code_has_its_section_in_docs_and_every_section_its_code() {
        let mut sections: Vec<&str> =
            PROBLEMS_DOC.lines().filter_map(|line| line.strip_prefix("### ")).collect();
        let mut codes: Vec<&str> = Code::ALL.iter().map(|code| code.as_str()).collect();
        sections.sort_unstable();
        codes.sort_unstable();
        assert_eq!(sections, codes);
    }

    #[test]
    fn every_code_is_explained_with_an_example() {
        for code in Code::ALL {
            assert_eq!(Code::from_name(code.as_str()), Some(*code));
            let parts = documentation(*code);
            assert!(matches!(parts.first(), Some(DocBlock::Text(_))), "{code} says nothing first: {parts:?}");
            let more = format!("  more       sealane problem {code}");
            let is_own = |part: &DocBlock| matches!(part, DocBlock::Example(text) if text.ends_with(&more));
            assert!(parts.iter().any(is_own), "{code} has no example that ends with {more:?}: {parts:?}");
            assert!(!matches!(parts.last(), Some(DocBlock::Example(_))), "{code} does not say what to do");
            for part in &parts {
                if let DocBlock::Text(text) | DocBlock::Item(text) = part {
                    assert!(!text.contains("](") && !text.starts_with('|'), "{code}: {text}");
                    assert!(text.matches('`').count() % 2 == 0, "{code}: {text}");
                }
            }
        }
        assert_eq!(Code::from_name("nothing"), None);
    }
}
