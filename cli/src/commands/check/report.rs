//! The grouped results of checks, as text or JSON.

use anyhow::Result;
use sealane_client::output::{self, OutputFormat};
use sealane_core::text::one_line;
use serde::Serialize;
use std::process::ExitCode;

/// The outcome of a check, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CheckOutcome {
    /// The check passed.
    Passed,
    /// The checked item works, and there is something to know about it.
    Note,
    /// The checked item works but needs attention, or cannot be checked from this machine.
    Warning,
    /// The check failed.
    Failed,
}

impl CheckOutcome {
    pub(super) fn mark(self) -> char {
        match self {
            CheckOutcome::Passed => '✓',
            CheckOutcome::Note => 'i',
            CheckOutcome::Warning => '!',
            CheckOutcome::Failed => '✗',
        }
    }
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct CheckResult {
    pub(super) result: CheckOutcome,
    /// The check's finding, as a sentence.
    pub(super) found: String,
    /// The advice on how to fix the finding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) hint: Option<String>,
}

impl CheckResult {
    pub(super) fn passed(found: impl Into<String>) -> Self {
        CheckResult { result: CheckOutcome::Passed, found: found.into(), hint: None }
    }

    pub(super) fn note(found: impl Into<String>, hint: impl Into<String>) -> Self {
        CheckResult::of(CheckOutcome::Note, found, hint)
    }

    pub(super) fn warning(found: impl Into<String>, hint: impl Into<String>) -> Self {
        CheckResult::of(CheckOutcome::Warning, found, hint)
    }

    pub(super) fn failed(found: impl Into<String>, hint: impl Into<String>) -> Self {
        CheckResult::of(CheckOutcome::Failed, found, hint)
    }

    pub(super) fn of(result: CheckOutcome, found: impl Into<String>, hint: impl Into<String>) -> Self {
        let hint = Some(hint.into()).filter(|hint| !hint.is_empty());
        CheckResult { result, found: found.into(), hint }
    }
}

/// A named group of related checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct CheckGroup {
    pub(super) name: &'static str,
    pub(super) checks: Vec<CheckResult>,
}

/// The results of all checks.
#[derive(Debug, Serialize)]
pub(super) struct CheckReport {
    /// Whether no check failed.
    ok: bool,
    groups: Vec<CheckGroup>,
}

impl CheckReport {
    pub(super) fn new(groups: Vec<CheckGroup>) -> Self {
        let ok =
            groups.iter().flat_map(|group| &group.checks).all(|check| check.result < CheckOutcome::Failed);
        CheckReport { ok, groups }
    }

    /// Prints the report. The exit code says whether any check failed.
    pub(super) fn print(&self, format: OutputFormat) -> Result<ExitCode> {
        output::print(format, self, CheckReport::text)?;
        Ok(if self.ok { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for CheckGroup { name, checks } in &self.groups {
            text.push_str(&format!("{name}\n"));
            for CheckResult { result, found, hint } in checks {
                text.push_str(&format!("  {} {}\n", result.mark(), one_line(found.clone())));
                if let Some(hint) = hint {
                    text.push_str(&format!("      {}\n", one_line(hint.clone())));
                }
            }
            text.push('\n');
        }
        text.push_str(&self.summary());
        text
    }

    fn summary(&self) -> String {
        let all = || self.groups.iter().flat_map(|group| &group.checks);
        let count = |result| all().filter(|check| check.result == result).count();
        match (count(CheckOutcome::Failed), count(CheckOutcome::Warning)) {
            (0, 0) => "all checks passed".to_owned(),
            (0, warnings) => format!("nothing failed; warnings: {warnings}"),
            (failed, warnings) => format!("failed: {failed}; warnings: {warnings}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_has_marks_and_hints_and_json_has_ok() {
        let checks = vec![
            CheckResult::passed("it runs"),
            CheckResult::warning("it is old", ""),
            CheckResult::failed("a\nb", "do c"),
        ];
        let report = CheckReport::new(vec![CheckGroup { name: "servers", checks }]);
        let expected = "servers\n  ✓ it runs\n  ! it is old\n  ✗ a\\nb\n      do c\n\nfailed: 1; warnings: 1";
        assert_eq!(report.text(), expected);
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["ok"], false);
        assert_eq!(
            json["groups"][0]["checks"][0],
            serde_json::json!({"result": "passed", "found": "it runs"})
        );
        let well = CheckReport::new(vec![CheckGroup {
            name: "servers",
            checks: vec![CheckResult::warning("it is old", "")],
        }]);
        assert!(well.ok && well.text().ends_with("nothing failed; warnings: 1"));
    }
}
