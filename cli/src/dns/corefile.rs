//! A Corefile parser that follows CoreDNS, and keeps the byte range of every part. An edit to one part can thus preserve all
//! other bytes.
//!
//! Invariant: unparsable input is rejected. Appending a server block to a Corefile that ends inside another block would
//! break DNS for the whole cluster.

use std::ops::Range;

/// Why no server block can be added to a Corefile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum CorefileError {
    /// A quotation mark is not closed, so the rest of the file is one word.
    #[error("a quotation mark is not closed")]
    UnclosedQuote,
    /// A server block has no braces, so the rest of the file belongs to that block.
    #[error("the server block in line {0} has no braces, so no other block can be added")]
    NoBraces(usize),
    /// A block has no closing brace.
    #[error("the block that begins in line {0} has no closing brace")]
    UnclosedBlock(usize),
}

/// A parsed Corefile.
#[derive(Debug, Default)]
pub(super) struct Corefile {
    /// The Corefile's server blocks and snippets. A snippet's only key is in parentheses.
    pub(super) blocks: Vec<ServerBlock>,
    /// The Corefile's top-level `import` directives.
    imports: Vec<String>,
}

/// A server block of a Corefile.
#[derive(Debug)]
pub(super) struct ServerBlock {
    /// The zones that the block serves, as written.
    keys: Vec<String>,
    directives: Vec<CorefileDirective>,
    /// The byte range from the block's first key to its closing brace.
    pub(super) span: Range<usize>,
}

/// One plugin directive in a block.
#[derive(Debug)]
struct CorefileDirective {
    /// The tokens of the directive's first line.
    tokens: Vec<String>,
    span: Range<usize>,
}

impl Corefile {
    pub(super) fn read(text: &str) -> Result<Self, CorefileError> {
        let tokens = tokenize(text)?;
        let mut file = Corefile::default();
        let mut at = 0;
        while at < tokens.len() {
            if tokens[at].text == "import" && begins_line(&tokens, at) {
                let end = line_end(&tokens, at);
                file.imports.extend(tokens[at + 1..end].iter().map(|token| token.text.clone()));
                at = end;
            } else {
                let (block, end) = block(&tokens, at)?;
                file.blocks.push(block);
                at = end;
            }
        }
        Ok(file)
    }

    /// Whether the Corefile serves a DNS zone, with a server block or with the `kubernetes` or `forward` plugin.
    pub(super) fn serves(&self, name: &str) -> bool {
        self.blocks.iter().any(|block| {
            block.port(name).is_some()
                || ["kubernetes", "forward"].iter().any(|plugin| {
                    block.directive(plugin).any(|args| args.iter().any(|w| normalize_zone(w) == name))
                })
        })
    }

    /// Whether any server block uses this plugin.
    pub(super) fn has(&self, plugin: &str) -> bool {
        self.blocks.iter().any(|block| block.directive(plugin).next().is_some())
    }

    /// Whether the file imports server blocks from a directory, as in providers' managed Corefiles.
    pub(super) fn imports_servers(&self) -> bool {
        self.imports.iter().any(|pattern| pattern.ends_with("*.server"))
    }
}

impl ServerBlock {
    /// The port at which this Corefile server block serves a zone by plain DNS, such as `:53`; empty for the default port.
    pub(super) fn port(&self, of: &str) -> Option<&str> {
        self.keys.iter().find_map(|key| {
            let key = match key.split_once("://") {
                Some(("dns", rest)) => rest,
                Some(_) => return None,
                None => key.as_str(),
            };
            let name = key.trim_end_matches(|c: char| c.is_ascii_digit());
            let (name, port) = match name.strip_suffix(':') {
                Some(name) if name.len() + 1 < key.len() => key.split_at(name.len()),
                _ => (key, ""),
            };
            (!name.is_empty() && normalize_zone(name) == of).then_some(port)
        })
    }

    /// For each directive of this plugin in the server block, the arguments on the directive's first line.
    pub(super) fn directive<'a>(&'a self, plugin: &'a str) -> impl Iterator<Item = &'a [String]> {
        self.directives.iter().filter_map(move |directive| match &directive.tokens[..] {
            [name, rest @ ..] if name == plugin => Some(rest),
            _ => None,
        })
    }

    /// Copies the Corefile server block with another key (zone and port) and without one plugin. `text` is the source that
    /// it was parsed from.
    pub(super) fn copy(&self, text: &str, key: &str, without: &str) -> String {
        let mut copy = format!("{key} {{\n");
        for directive in &self.directives {
            if directive.tokens.first().is_some_and(|name| name != without) {
                copy.push_str(&format!("    {}\n", &text[directive.span.clone()]));
            }
        }
        copy + "}"
    }
}

/// Normalizes a zone name for comparison. The root zone becomes empty.
fn normalize_zone(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

/// One token, without its quotation marks.
#[derive(Debug)]
struct CorefileToken {
    text: String,
    span: Range<usize>,
    /// The token's first and last line.
    lines: (usize, usize),
}

fn tokenize(source: &str) -> Result<Vec<CorefileToken>, CorefileError> {
    let mut found = Vec::new();
    let mut open: Option<CorefileToken> = None;
    let (mut line, mut comment, mut quoted, mut escaped) = (1, false, false, false);
    for (at, c) in source.char_indices() {
        let end = at + c.len_utf8();
        if c == '\n' {
            line += 1;
        }
        match &mut open {
            Some(token) if quoted => {
                (token.span.end, token.lines.1) = (end, line);
                if c == '\\' && !escaped {
                    escaped = true;
                    continue;
                }
                if c == '"' && !escaped {
                    quoted = false;
                    found.extend(open.take());
                    continue;
                }
                if escaped && c != '"' {
                    token.text.push('\\');
                }
                token.text.push(c);
                escaped = false;
            }
            // CoreDNS skips carriage returns, also within a word, and a leading byte-order mark.
            _ if c == '\r' || (at == 0 && c == '\u{feff}') => {}
            _ if c.is_whitespace() => {
                // In a Corefile, a `#` comment that starts inside a token ends with that token, not with the line.
                comment &= c != '\n' && open.is_none();
                found.extend(open.take());
            }
            _ if comment || c == '#' => comment = true,
            Some(token) => {
                token.text.push(c);
                token.span.end = end;
            }
            None => {
                quoted = c == '"';
                let text = if quoted { String::new() } else { c.to_string() };
                open = Some(CorefileToken { text, span: at..end, lines: (line, line) });
            }
        }
    }
    if quoted {
        return Err(CorefileError::UnclosedQuote);
    }
    found.extend(open);
    Ok(found)
}

fn begins_line(tokens: &[CorefileToken], at: usize) -> bool {
    at == 0 || tokens[at - 1].lines.1 < tokens[at].lines.0
}

/// The index of the first token of the next line.
fn line_end(tokens: &[CorefileToken], at: usize) -> usize {
    (at + 1..tokens.len()).find(|next| begins_line(tokens, *next)).unwrap_or(tokens.len())
}

/// Parses the Corefile server block that starts at this token. Also returns the index of the first token after the block.
fn block(tokens: &[CorefileToken], first: usize) -> Result<(ServerBlock, usize), CorefileError> {
    let mut keys: Vec<String> = Vec::new();
    let (mut at, mut more) = (first, true);
    while tokens.get(at).is_some_and(|token| token.text != "{") {
        // A server block's keys (its zones) continue on the next line only after a comma.
        if !more && begins_line(tokens, at) {
            return Err(CorefileError::NoBraces(tokens[first].lines.0));
        }
        let key = &tokens[at].text;
        more = key.ends_with(',');
        keys.push(key.strip_suffix(',').unwrap_or(key).to_owned());
        at += 1;
    }
    if at == tokens.len() {
        return Err(CorefileError::NoBraces(tokens[first].lines.0));
    }
    at += 1;
    let mut directives = Vec::new();
    while tokens.get(at).is_some_and(|token| token.text != "}") {
        let end = directive_end(tokens, at);
        let line = tokens[at..end.min(line_end(tokens, at))].iter().map(|token| token.text.clone());
        let line = line.take_while(|token| token != "{").collect();
        directives
            .push(CorefileDirective { tokens: line, span: tokens[at].span.start..tokens[end - 1].span.end });
        at = end;
    }
    let close = tokens.get(at).ok_or(CorefileError::UnclosedBlock(tokens[first].lines.0))?;
    Ok((ServerBlock { keys, directives, span: tokens[first].span.start..close.span.end }, at + 1))
}

/// The index of the first token after a Corefile directive. A directive ends with its line, or with the brace that closes
/// its body.
fn directive_end(tokens: &[CorefileToken], first: usize) -> usize {
    let mut depth = 0_usize;
    for (at, token) in tokens.iter().enumerate().skip(first) {
        match token.text.as_str() {
            "{" => depth += 1,
            _ if depth == 0 && at > first && begins_line(tokens, at) => return at,
            "}" if depth == 0 => return at,
            "}" => depth -= 1,
            _ => {}
        }
    }
    tokens.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a Corefile into each server block's keys (its zones), and the first line of each of its directives.
    fn read(text: &str) -> Vec<(String, Vec<String>)> {
        let file = Corefile::read(text).unwrap();
        let lines = |block: &ServerBlock| block.directives.iter().map(|d| d.tokens.join(" ")).collect();
        file.blocks.iter().map(|block| (block.keys.join(" "), lines(block))).collect()
    }

    fn block(keys: &str, lines: &[&str]) -> (String, Vec<String>) {
        (keys.to_owned(), lines.iter().map(|line| (*line).to_owned()).collect())
    }

    #[test]
    fn blocks_are_read_as_coredns_reads_them() {
        let text = "\u{feff}# a { comment\r\n(snippet) {\r\n\terrors # {\r\n}\r\n\r\na.test:53, \r\n  b.test {\r\n\
                    \timport snippet\r\n\tkubernetes cluster.local {\r\n\t\tpods insecure\r\n\t}\r\n\
                    \tlog \"a } \\\" b\"\r\n}\r\nimport custom/*.server\r\n. { cache 30 }";
        let expected = [
            block("(snippet)", &["errors"]),
            block("a.test:53 b.test", &["import snippet", "kubernetes cluster.local", "log a } \" b"]),
            block(".", &["cache 30"]),
        ];
        assert_eq!(read(text), expected);
        let file = Corefile::read(text).unwrap();
        assert!(file.imports_servers() && file.has("log") && !file.has("pods"));
        assert_eq!(&text[file.blocks[2].span.clone()], ". { cache 30 }");
    }

    #[test]
    fn a_comment_within_a_word_ends_with_the_word() {
        assert_eq!(read("a#b { errors#x y\nlog\n}"), [block("a", &["errors y", "log"])]);
    }

    #[test]
    fn a_text_that_no_block_can_follow_is_refused() {
        let table = [
            ("a {\n log \"x\n}\n", CorefileError::UnclosedQuote),
            ("\n.:53\nerrors\n", CorefileError::NoBraces(2)),
            ("a {\n}\nb", CorefileError::NoBraces(3)),
            ("a {\n}\nb {\n log {\n}\n", CorefileError::UnclosedBlock(3)),
        ];
        for (text, malformed) in table {
            assert_eq!(Corefile::read(text).unwrap_err(), malformed, "{text:?}");
        }
    }

    #[test]
    fn a_zone_is_served_however_it_is_written() {
        let serves = |text: &str| Corefile::read(text).unwrap().serves("x.test");
        for text in [
            "x.test {\n}",
            "a.test X.Test.:1053 {\n}",
            "dns://x.test:53 {\n}",
            ". {\n kubernetes cluster.local x.test {\n  multicluster x.test\n }\n}",
            ". {\n forward . 10.0.0.1\n forward x.test 10.0.0.2\n}",
        ] {
            assert!(serves(text), "{text}");
        }
        for text in ["", "# x.test {}", "y.x.test {\n}", "tls://x.test {\n}", ". {\n log x.test\n}"] {
            assert!(!serves(text), "{text}");
        }
    }

    #[test]
    fn a_block_has_the_port_of_its_key() {
        let file = Corefile::read(". a.test:1053 {\n}").unwrap();
        let port = |zone: &str| file.blocks[0].port(zone);
        assert_eq!((port(""), port("a.test"), port("b.test")), (Some(""), Some(":1053"), None));
    }
}
