//! `sealane problem`: what a code of `sealane status` means, and how to solve it. The text is built in, so it works without
//! a server.

use anyhow::Result;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use sealane_client::output::{self, Format};
use sealane_core::diagnostics::problem::{Code, Part};
use serde::Serialize;

/// The example of `sealane problem --help`.
pub const HELP: &str = "\
Example:
  sealane problem gateway-unreachable";

/// The value parser for problem codes.
pub fn code() -> impl TypedValueParser<Value = Code> {
    let names = Code::ALL.iter().map(|code| code.as_str());
    PossibleValuesParser::new(names).try_map(|name| Code::named(&name).ok_or("unknown problem code"))
}

/// The explanation of a code, as JSON output.
#[derive(Debug, Serialize)]
struct Explained {
    code: &'static str,
    parts: Vec<Said>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum Said {
    Text(String),
    Item(String),
    Example(String),
}

impl Explained {
    fn of(code: Code) -> Self {
        let said = |part| match part {
            Part::Text(text) => Said::Text(text),
            Part::Item(text) => Said::Item(text),
            Part::Example(lines) => Said::Example(lines),
        };
        Explained { code: code.as_str(), parts: code.explained().into_iter().map(said).collect() }
    }
}

/// Prints the explanation of a code.
///
/// # Errors
/// Fails if standard output cannot be written.
pub fn run(code: Code, format: Format) -> Result<()> {
    output::print(format, &Explained::of(code), text)
}

/// Leaves line wrapping to the terminal, so that commands can be copied.
fn text(Explained { code, parts }: &Explained) -> String {
    let parts = parts.iter().map(|part| match part {
        Said::Text(text) => format!("\n{text}\n"),
        Said::Item(text) => format!("\n- {text}\n"),
        Said::Example(lines) => lines.lines().fold("\n".to_owned(), |all, line| format!("{all}    {line}\n")),
    });
    format!("{code}\n{}", parts.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_is_told_with_its_example_and_what_to_do() {
        let explained = Explained::of(Code::AgentSilent);
        let text = text(&explained);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[..2], ["agent-silent", ""]);
        assert!(lines.contains(&"      more       sealane problem agent-silent"), "{text}");
        assert!(lines.iter().any(|line| line.starts_with("Start the agent. ")), "{text}");
        let json = serde_json::to_value(&explained).unwrap();
        assert_eq!(json["code"], "agent-silent");
        let example = json["parts"].as_array().unwrap().iter().find_map(|part| part["example"].as_str());
        assert!(example.unwrap().contains("sealane problem agent-silent"), "{json}");
    }
}
