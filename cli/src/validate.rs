//! `sealane validate`: checks files offline. This module prints the result; the agent's parsers decide.

use crate::controller::admission_error;
use crate::manifest_input;
use anyhow::{Result, ensure};
use clap::Args;
use sealane_agent::validate::{ManifestText, UncheckedReason, ValidatedObject, validate_files};
use sealane_agent_model::index::{FieldError, FieldErrors};
use sealane_client::output::{self, OutputFormat};
use sealane_core::text::one_line;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The examples of `sealane validate --help`.
pub const HELP: &str = "\
Examples:
  sealane validate -f route.yaml
  sealane validate -f manifests/ -o json         all YAML and JSON files, with subfolders
  helm template shop ./shop | sealane validate -f -

All files are checked together, as the objects of one cluster. The exit code is 1 if an object is invalid, a file is unreadable, or the input has no objects. Warnings, such as a \
shadowed route or an injected fault, do not change it.";

/// The most Services, Pods and the like that the text names. The JSON output has all.
const MAX_NAMED_BUILT_INS: usize = 5;

/// Arguments of `sealane validate`.
#[derive(Debug, Args)]
pub struct ValidateArgs {
    /// A YAML or JSON file, a folder, or `-` for standard input. Repeatable.
    #[arg(short, long, visible_alias = "filename", value_name = "FILE", required = true, num_args = 1..)]
    pub file: Vec<PathBuf>,
}

/// The result for all files.
#[derive(Debug, Default, Serialize)]
struct ValidationReport {
    /// The number of objects that were checked, valid or not.
    checked: usize,
    /// The number of objects that belong to Kubernetes or to other controllers.
    skipped: usize,
    errors: Vec<ValidationError>,
    /// Valid settings that have no effect, or that fail requests.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<ValidationError>,
    /// The objects that the agent may read, and that were not checked completely.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unchecked: Vec<UncheckedObject>,
}

#[derive(Debug, Serialize)]
struct UncheckedObject {
    file: String,
    object: Option<String>,
    #[serde(serialize_with = "serialize_reason")]
    reason: UncheckedReason,
}

fn serialize_reason<S: serde::Serializer>(
    reason: &UncheckedReason,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_str(reason)
}

#[derive(Debug, Serialize)]
struct ValidationError {
    file: String,
    line: Option<usize>,
    object: Option<String>,
    field: Option<String>,
    reason: String,
}

impl fmt::Display for ValidationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.file)?;
        self.line.iter().try_for_each(|line| write!(f, ":{line}"))?;
        self.object.iter().chain(&self.field).chain([&self.reason]).try_for_each(|part| write!(f, ": {part}"))
    }
}

impl ValidationReport {
    fn add(&mut self, path: &Path, result: Result<Vec<ValidatedObject>, String>) {
        let file = manifest_input::display_name(path);
        let objects = result.unwrap_or_else(|reason| {
            self.errors.push(ValidationError {
                file: file.clone(),
                line: None,
                object: None,
                field: None,
                reason,
            });
            Vec::new()
        });
        for ValidatedObject { object, errors, warnings, unchecked } in objects {
            self.unchecked.extend(unchecked.map(|reason| UncheckedObject {
                file: file.clone(),
                object: object.clone(),
                reason,
            }));
            *(if errors.is_some() { &mut self.checked } else { &mut self.skipped }) += 1;
            for (found, list) in
                [(errors.unwrap_or_default(), &mut self.errors), (warnings, &mut self.warnings)]
            {
                for (line, FieldError { field, reason, .. }) in found {
                    let (file, object, field) =
                        (file.clone(), object.clone(), Some(field).filter(|f| !f.is_empty()));
                    list.push(ValidationError { file, line: Some(line), object, field, reason });
                }
            }
        }
    }

    fn text(&self) -> String {
        let count =
            |number: usize, noun: &str| format!("{number} {noun}{}", if number == 1 { "" } else { "s" });
        let mut summary = format!(
            "{} checked, {} skipped, {}",
            count(self.checked, "object"),
            self.skipped,
            count(self.errors.len(), "error")
        );
        let lines = self.errors.iter().map(|error| one_line(error.to_string()));
        if !self.warnings.is_empty() {
            summary += &format!(", {}", count(self.warnings.len(), "warning"));
        }
        let warnings = self.warnings.iter().map(|warning| one_line(format!("warning: {warning}")));
        lines.chain(warnings).chain(self.unchecked_lines()).chain([summary]).collect::<Vec<_>>().join("\n")
    }

    /// One line for each reason.
    fn unchecked_lines(&self) -> impl Iterator<Item = String> {
        let mut by_reason = BTreeMap::<_, Vec<String>>::new();
        for UncheckedObject { file, object, reason } in &self.unchecked {
            by_reason
                .entry(reason)
                .or_default()
                .push(object.clone().unwrap_or_else(|| format!("an object in {file}")));
        }
        by_reason.into_iter().map(|(reason, mut names)| {
            if *reason == UncheckedReason::BuiltInKind && names.len() > MAX_NAMED_BUILT_INS {
                let more = names.drain(MAX_NAMED_BUILT_INS..).count();
                names.push(format!("and {more} more"));
            }
            one_line(format!("not checked: {} ({reason})", names.join(", ")))
        })
    }
}

/// Checks the files, and prints every error.
///
/// # Errors
/// Fails if the input has no objects, which usually means that the program that wrote it failed.
pub fn run(args: &ValidateArgs, format: OutputFormat) -> Result<ExitCode> {
    let mut report = ValidationReport::default();
    let (paths, mut files) = (manifest_input::files(&args.file)?, Vec::new());
    for path in &paths {
        match manifest_input::read(path) {
            Ok(bytes) => files.push((path.as_path(), ManifestText::decode(bytes))),
            Err(reason) => report.add(path, Err(reason)),
        }
    }
    for ((path, _), objects) in files.iter().zip(validate_files(&files, check_admission)) {
        report.add(path, objects);
    }
    ensure!(report.checked + report.skipped + report.errors.len() > 0, "the input has no objects");
    output::print(format, &report, ValidationReport::text)?;
    Ok(if report.errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn check_admission(object: &Value) -> Option<FieldErrors> {
    let is_admission = object["apiVersion"] == "sealane.dev/v1alpha1" && object["kind"] == "Admission";
    is_admission.then(|| admission_error(object).into_iter().collect())
}
