//! Extracts shell commands from a documentation page and splits them into words. Supports only what the docs use: quotes,
//! comments, redirections, here-documents and command sequences.

/// One prompt's input and output in a `console` block.
#[derive(Debug)]
pub struct ConsoleEntry {
    /// The full text of the console entry.
    pub text: String,
    /// The command output that the docs page shows.
    pub prints: Vec<String>,
}

impl ConsoleEntry {
    /// Whether the output has the lines that the page shows, in any order. It may have more lines only if the page shows a line
    /// `…`. Numbers may differ, and `…` in a word stands for any part of that word.
    #[must_use]
    pub fn matches_output(&self, output: &str) -> bool {
        let mut remaining: Vec<&str> = output.lines().filter(|line| !line.trim().is_empty()).collect();
        for shown in self.prints.iter().filter(|line| !["", "…"].contains(&line.trim())) {
            let Some(at) = remaining.iter().position(|line| line_matches(shown, line)) else { return false };
            remaining.remove(at);
        }
        remaining.is_empty() || self.prints.iter().any(|line| line.trim() == "…")
    }
}

fn line_matches(shown: &str, printed: &str) -> bool {
    let mut words = printed.split_whitespace();
    shown.split_whitespace().all(|shown| words.next().is_some_and(|word| word_matches(shown, word)))
        && words.next().is_none()
}

fn word_matches(shown: &str, printed: &str) -> bool {
    let is_number = |word: &str| word.chars().find(char::is_ascii_alphanumeric).is_some_and(char::is_numeric);
    match shown.split_once('…') {
        Some((prefix, suffix)) => printed.starts_with(prefix) && printed.ends_with(suffix),
        None => shown == printed || (is_number(shown) && is_number(printed)),
    }
}

/// The entries of a page's `console` blocks.
#[must_use]
pub fn entries(page: &str) -> Vec<ConsoleEntry> {
    let mut found: Vec<ConsoleEntry> = Vec::new();
    let mut indent = None;
    for line in page.lines() {
        let Some(blanks) = indent else {
            if line.trim() == "```console" {
                indent = Some(line.len() - line.trim_start().len());
            }
            continue;
        };
        if line.trim() == "```" {
            indent = None;
            continue;
        }
        let line = line.get(blanks..).unwrap_or_default();
        if let Some(last) = found.last_mut().filter(|last| is_incomplete(&last.text)) {
            last.text.extend(["\n", line]);
        } else if let Some(text) = line.strip_prefix("$ ") {
            found.push(ConsoleEntry { text: text.to_owned(), prints: Vec::new() });
        } else if let Some(last) = found.last_mut() {
            last.prints.push(line.to_owned());
        }
    }
    found
}

/// Whether the shell input of a docs `console` block continues on the next line.
fn is_incomplete(text: &str) -> bool {
    let mut lines = text.lines();
    let first = lines.next().unwrap_or_default();
    match first.split_once("<<") {
        Some((_, end)) => !lines.any(|line| line == end.trim_matches('\'')),
        None => commands(text).is_none(),
    }
}

/// Splits shell input from a docs `console` block into commands and words. Returns `None` if a quote or line continuation is
/// still open.
#[must_use]
pub fn commands(text: &str) -> Option<Vec<Vec<String>>> {
    // The lines after the start of a here-document are data, not commands.
    let text = if text.contains("<<") { text.lines().next()? } else { text };
    let mut lexer = ShellLexer { commands: vec![Vec::new()], ..ShellLexer::default() };
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '\'' => loop {
                match chars.next()? {
                    '\'' => break lexer.push(""),
                    quoted => lexer.push(quoted.encode_utf8(&mut [0; 4])),
                }
            },
            '"' => loop {
                match chars.next()? {
                    '"' => break lexer.push(""),
                    '\\' => lexer.push(chars.next()?.encode_utf8(&mut [0; 4])),
                    quoted => lexer.push(quoted.encode_utf8(&mut [0; 4])),
                }
            },
            '\\' => match chars.next()? {
                '\n' => {}
                escaped => lexer.push(escaped.encode_utf8(&mut [0; 4])),
            },
            '#' if lexer.word.is_none() => while chars.next().is_some_and(|c| c != '\n') {},
            ' ' | '\t' => lexer.end_word(),
            '\n' | '|' | ';' | '&' => lexer.end_command(),
            '<' | '>' => {
                lexer.end_word();
                lexer.is_file = true;
            }
            other => lexer.push(other.encode_utf8(&mut [0; 4])),
        }
    }
    lexer.end_word();
    lexer.commands.retain(|words| !words.is_empty());
    Some(lexer.commands)
}

#[derive(Default)]
struct ShellLexer {
    commands: Vec<Vec<String>>,
    word: Option<String>,
    /// Whether the next word is the target of a redirection.
    is_file: bool,
}

impl ShellLexer {
    fn push(&mut self, text: &str) {
        self.word.get_or_insert_default().push_str(text);
    }

    fn end_word(&mut self) {
        let Some(word) = self.word.take() else { return };
        if !std::mem::take(&mut self.is_file)
            && let Some(words) = self.commands.last_mut()
        {
            words.push(word);
        }
    }

    fn end_command(&mut self) {
        self.end_word();
        self.commands.push(Vec::new());
    }
}

#[test]
fn output_may_differ_only_in_numbers_and_omitted_text() {
    for (shown, output, expected) in [
        ("80 cart-… (3ms)", "  77  cart-x2x4k (1.2s)\n\n", true),
        ("80 cart-…", "80 web-x2x4k", false),
        ("403 Forbidden", "200 OK", false),
        ("ready", "ready soon", false),
        ("ready", "warning\nready", false),
        ("…\nready", "warning\nready", true),
        ("…\nready", "warning", false),
    ] {
        let entry = ConsoleEntry { text: String::new(), prints: shown.lines().map(str::to_owned).collect() };
        assert_eq!(entry.matches_output(output), expected, "{shown:?} and {output:?}");
    }
}

#[test]
fn a_page_is_read_as_a_shell_would_read_it() {
    let page = "\
text
  ```console
  $ cat > a.yaml <<'YAML'
  it's: text
  YAML
  $ tool 'one word' --more \\
      \"two \\\"words\\\"\" < in | next  # and so on
  a line that it prints
  ```
";
    let found = entries(page);
    let texts: Vec<&str> = found.iter().map(|entry| entry.text.as_str()).collect();
    assert_eq!(texts[0], "cat > a.yaml <<'YAML'\nit's: text\nYAML");
    assert_eq!(found[1].prints, ["a line that it prints"]);
    let expected = [vec!["tool", "one word", "--more", "two \"words\""], vec!["next"]];
    assert_eq!(commands(texts[1]).unwrap(), expected);
    assert_eq!(commands("tool 'open"), None);
}
