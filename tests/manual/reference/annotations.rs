//! The page of labels and annotations, from `annotations.yaml` and the doc comments of the keys' constants.
//!
//! Invariant: the page has exactly the `sealane.dev/` keys that the product's code and charts contain.

use super::markdown::{sentence, table};
use super::rust_source::string_constants;
use anyhow::{Context, Result, bail, ensure};
use sealane_lab::interfaces::sources::{SourceFile, labels};
use serde::Deserialize;
use std::collections::BTreeSet;

const CATALOG_PATH: &str = "tests/manual/reference/annotations.yaml";
const PREFIX: &str = "sealane.dev/";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyCatalog {
    /// Names with the same prefix that are neither labels nor annotations.
    ignored: Vec<String>,
    sections: Vec<KeySection>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeySection {
    title: String,
    introduction: String,
    keys: Vec<KeyEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyEntry {
    /// The key without [`PREFIX`].
    name: String,
    kind: String,
    objects: String,
    values: String,
    /// Replaces the doc comment of the key's constant.
    description: Option<String>,
}

pub(super) fn page(files: &[SourceFile]) -> Result<Vec<String>> {
    let catalog =
        std::fs::read_to_string(sealane_lab::repository::root().join(CATALOG_PATH)).context(CATALOG_PATH)?;
    render(&serde_saphyr::from_str(&catalog).context(CATALOG_PATH)?, files)
}

fn render(catalog: &KeyCatalog, files: &[SourceFile]) -> Result<Vec<String>> {
    let code: Vec<&SourceFile> = files.iter().filter(|file| is_code_or_chart(&file.path)).collect();
    check_complete(catalog, &code)?;
    let constants: Vec<(&str, String)> = code.iter().flat_map(|file| string_constants(&file.text)).collect();
    let mut blocks = vec!["# Labels and annotations".to_owned()];
    for section in &catalog.sections {
        let rows: Result<Vec<_>> = section.keys.iter().map(|entry| row(entry, &constants)).collect();
        let table = table(["key", "type", "objects", "values", "description"], &rows?);
        blocks.extend([format!("## {}", section.title), section.introduction.trim().to_owned(), table]);
    }
    Ok(blocks)
}

fn is_code_or_chart(path: &str) -> bool {
    (path.ends_with(".rs") && !path.ends_with("/testing.rs"))
        || (path.starts_with("charts/") && !path.ends_with(".md"))
}

fn check_complete(catalog: &KeyCatalog, code: &[&SourceFile]) -> Result<()> {
    let entries = catalog.sections.iter().flat_map(|section| &section.keys).map(|entry| &entry.name);
    let listed: BTreeSet<&str> = entries.chain(&catalog.ignored).map(String::as_str).collect();
    let used: BTreeSet<&str> = code.iter().flat_map(|file| labels(&file.text)).collect();
    let (missing, unused) = (&used - &listed, &listed - &used);
    ensure!(missing.is_empty(), "add these {PREFIX} keys to {CATALOG_PATH}: {missing:?}");
    ensure!(unused.is_empty(), "remove these unused {PREFIX} keys from {CATALOG_PATH}: {unused:?}");
    Ok(())
}

fn row(entry: &KeyEntry, constants: &[(&str, String)]) -> Result<[String; 5]> {
    let key = format!("{PREFIX}{}", entry.name);
    let comments: Vec<&String> =
        constants.iter().filter(|(value, _)| *value == key).map(|(_, doc)| doc).collect();
    let description = match (&entry.description, comments.as_slice()) {
        (Some(description), _) => description.clone(),
        // A rustdoc link names a Rust item, which readers of the manual do not know.
        (None, [comment]) if !comment.is_empty() && !comment.contains("[`") => sentence(comment),
        _ => bail!(
            "{key} needs a description in {CATALOG_PATH}, or one constant with a doc comment without links"
        ),
    };
    Ok([format!("`{key}`"), entry.kind.clone(), entry.objects.clone(), entry.values.clone(), description])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render_with(chart: &str, code: &str) -> Result<Vec<String>> {
        let catalog = "{ignored: [], sections: [{title: T, introduction: I, \
                       keys: [{name: a, kind: label, objects: Pod, values: any}]}]}";
        let file = |path: &str, text: &str| SourceFile { path: path.to_owned(), text: text.to_owned() };
        render(&serde_saphyr::from_str(catalog)?, &[file("charts/x.yaml", chart), file("x.rs", code)])
    }

    #[test]
    fn every_key_needs_an_entry_and_a_description() {
        let documented = "/// Two\n/// lines.\nconst A: &str = \"sealane.dev/a\";\n";
        let page = render_with("", documented).unwrap().concat();
        assert!(page.ends_with("| `sealane.dev/a` | label | Pod | any | Two lines. |"), "{page}");
        let error = |chart, code| render_with(chart, code).unwrap_err().to_string();
        assert!(error("sealane.dev/b: x", documented).starts_with("add these"));
        assert!(error("", "").starts_with("remove these"));
        assert!(error("sealane.dev/a: x", "").contains("needs a description"));
    }
}
