//! The page of chart values. It links to the tables in the charts' READMEs, which [`chart_readme`] generates.

use super::markdown::code_list;
use anyhow::{Context, Result};
use sealane_lab::repository::{self, CHARTS, chart_readme};
use serde_json::Value;

const INTRODUCTION: &str = "Each chart's README has a table of all its values, with defaults and descriptions.\n\
    Pass a file with your values to `helm`, `sealane federation install` or `sealane cluster add` with `--values`.";

pub(super) fn page() -> Result<Vec<String>> {
    let mut blocks = vec!["# Chart values".to_owned(), INTRODUCTION.to_owned()];
    for chart in CHARTS {
        let read = |file: &str| {
            std::fs::read_to_string(repository::chart(chart).join(file))
                .with_context(|| format!("{chart}/{file}"))
        };
        let metadata: Value = serde_saphyr::from_str(&read("Chart.yaml")?)?;
        let description =
            metadata["description"].as_str().with_context(|| format!("{chart}: no description"))?;
        let rows = chart_readme::rows(&read("values.yaml")?)?;
        let mut groups: Vec<&str> = rows.iter().filter_map(|row| row.key.split('.').next()).collect();
        groups.dedup();
        let link = |file: &String| format!("[{file}.yaml](../../charts/{chart}/{file}.yaml)");
        let examples: Vec<String> = repository::variants(chart)?.iter().map(link).collect();
        let mut list = vec![
            format!("- [All values of {chart}](../../charts/{chart}/README.md#values)"),
            format!("- Top-level keys: {}", code_list(groups)),
        ];
        if !examples.is_empty() {
            list.push(format!("- Examples: {}", examples.join(", ")));
        }
        blocks.extend([format!("## {chart}"), description.to_owned(), list.join("\n")]);
    }
    Ok(blocks)
}
