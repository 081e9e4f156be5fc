//! Generates the tables in the charts' READMEs from the `# --` comments in values.yaml.

use super::chart as path;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::PathBuf;

const BEGIN: &str =
    "<!-- values: made from values.yaml by `cargo run -p sealane-tests --bin charts -- update` -->";
const END: &str = "<!-- end of values -->";

/// One chart value, as a row of the README table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChartValueRow {
    /// The value's path, such as `agent.replicas`.
    pub key: String,
    /// The value's default, as JSON.
    pub default: String,
    /// The chart value's description, from its comment in values.yaml.
    pub description: String,
}

/// The path of a chart's README.
#[must_use]
pub fn readme(chart: &str) -> PathBuf {
    path(chart).join("README.md")
}

/// A chart's README, with the table regenerated from values.yaml.
///
/// # Errors
/// Fails if a file is unreadable, a value has no comment, or the README lacks the table markers.
pub fn updated(chart: &str) -> Result<String> {
    let read = |file: PathBuf| {
        std::fs::read_to_string(&file).with_context(|| format!("can not read {}", file.display()))
    };
    let text = read(readme(chart))?;
    let rows =
        rows(&read(path(chart).join("values.yaml"))?).with_context(|| format!("{chart}/values.yaml"))?;
    let (before, rest) =
        text.split_once(BEGIN).with_context(|| format!("{chart}/README.md has no {BEGIN}"))?;
    let (_, after) = rest.split_once(END).with_context(|| format!("{chart}/README.md has no {END}"))?;
    let table = rows
        .iter()
        .map(|r| format!("| `{}` | `{}` | {} |\n", r.key, r.default, r.description))
        .collect::<String>();
    Ok(format!("{before}{BEGIN}\n\n| value | default | what it is |\n|---|---|---|\n{table}\n{END}{after}"))
}

/// Parses a values.yaml into table rows, in file order.
///
/// # Errors
/// Fails if the text is not YAML or a value has no comment.
pub fn rows(text: &str) -> Result<Vec<ChartValueRow>> {
    let values = serde_saphyr::from_str::<Value>(text)?;
    let mut rows = Vec::new();
    let mut above: Vec<&str> = Vec::new();
    let mut comment: Option<String> = None;
    for line in text.lines() {
        let bare = line.trim_start();
        if let Some(first) = bare.strip_prefix("# -- ") {
            comment = Some(first.to_owned());
            continue;
        }
        if let Some(more) = bare.strip_prefix("# ") {
            if let Some(comment) = &mut comment {
                comment.push(' ');
                comment.push_str(more);
            }
            continue;
        }
        let Some((key, rest)) = bare.split_once(':').filter(|(key, _)| !key.is_empty()) else { continue };
        above.truncate((line.len() - bare.len()) / 2);
        above.push(key);
        let path = above.join(".");
        let group = rest.trim().is_empty();
        ensure!(
            group != comment.is_some(),
            "{path}: a value has a comment `# -- …` above it, and a group has none"
        );
        if let Some(description) = comment.take() {
            let default = above.iter().fold(&values, |value, key| &value[*key]).to_string();
            rows.push(ChartValueRow { key: path, default, description: description.replace('|', "\\|") });
        }
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_has_path_default_and_description() {
        let text = "a:\n  # -- The first,\n  # in two lines\n  b: {c: 1}\n# -- The second\nd: []\n";
        let row = |key: &str, default: &str, description: &str| ChartValueRow {
            key: key.to_owned(),
            default: default.to_owned(),
            description: description.to_owned(),
        };
        let expected = [row("a.b", r#"{"c":1}"#, "The first, in two lines"), row("d", "[]", "The second")];
        assert_eq!(rows(text).unwrap(), expected);
        assert!(rows("a:\n  b: 1\n").is_err(), "a value without a comment");
    }
}
