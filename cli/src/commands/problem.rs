//! `sealane problem`: what a code of `sealane status` means, and how to solve it. The text is built in, so it works without
//! a server.

use anyhow::Result;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use sealane_client::output::{self, OutputFormat};
use sealane_diagnostics::problem::Code;
use sealane_federation_ui::problem_docs::{DocBlock, documentation};
use serde::Serialize;

/// The example of `sealane problem --help`.
pub const HELP: &str = "\
Example:
  sealane problem gateway-unreachable";

/// The value parser for problem codes.
pub fn code() -> impl TypedValueParser<Value = Code> {
    let names = Code::ALL.iter().map(|code| code.as_str());
    PossibleValuesParser::new(names).try_map(|name| Code::from_name(&name).ok_or("unknown problem code"))
}

/// The explanation of a code, as JSON output.
#[derive(Debug, Serialize)]
struct ProblemExplanation {
    code: &'static str,
    parts: Vec<ExplanationPart>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum ExplanationPart {
    Text(String),
    Item(String),
    Example(String),
}

impl ProblemExplanation {
    fn of(code: Code) -> Self {
        let convert = |part| match part {
            DocBlock::Text(text) => ExplanationPart::Text(text),
            DocBlock::Item(text) => ExplanationPart::Item(text),
            DocBlock::Example(lines) => ExplanationPart::Example(lines),
        };
        ProblemExplanation {
            code: code.as_str(),
            parts: documentation(code).into_iter().map(convert).collect(),
        }
    }
}

/// Prints the explanation of a code.
///
/// # Errors
/// Fails if standard output cannot be written.
pub fn run(code: Code, format: OutputFormat) -> Result<()> {
    output::print(format, &ProblemExplanation::of(code), text)
}

/// Formats the explanation without wrapping lines, so that commands can be copied from the terminal.
fn text(ProblemExplanation { code, parts }: &ProblemExplanation) -> String {
    let parts = parts.iter().map(|part| match part {
        ExplanationPart::Text(text) => format!("\n{text}\n"),
        ExplanationPart::Item(text) => format!("\n- {text}\n"),
        ExplanationPart::Example(lines) => {
            lines.lines().fold("\n".to_owned(), |all, line| format!("{all}    {line}\n"))
        }
    });
    format!("{code}\n{}", parts.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explanation_has_example_and_remedy() {
        let explained = ProblemExplanation::of(Code::AgentSilent);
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
