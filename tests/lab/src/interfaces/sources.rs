//! Collects interfaces from a source tree: chart values, CRD fields, Terraform variables and outputs, labels, gRPC methods,
//! and others that a federation on loopback does not expose.

use super::{Interfaces, keys};
use crate::repository::terraform_tables;
use anyhow::{Context, Result};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;

/// The directories that contain no product code.
const SKIPPED_FOLDERS: [&str; 3] = ["target", "tests", "examples"];
/// The source directories of the CLI commands that need a Kubernetes cluster to print their JSON output.
const KUBERNETES_COMMANDS: [&str; 3] = ["cli/src/install", "cli/src/dns", "cli/src/commands/proxies"];

/// A text file of the source tree, with its path.
pub struct SourceFile {
    /// The path from the root of the tree.
    pub path: String,
    /// The content.
    pub text: String,
}

pub(super) fn collect(root: &Path) -> Result<Interfaces> {
    let files = product_files(root)?;
    let mut found = Interfaces::new();
    let (mut documented, mut used) = (BTreeSet::new(), BTreeSet::new());
    for SourceFile { path, text } in &files {
        match path.split('/').collect::<Vec<_>>()[..] {
            ["charts", chart, "values.schema.json"] => {
                let schema: Value = serde_json::from_str(text).context(path.clone())?;
                found.extend(
                    keys::of_schema(&schema, &schema).iter().map(|key| format!("chart {chart} {key}")),
                );
            }
            ["charts", "sealane-crds", "files", _] => {
                found.extend(of_crd(&serde_saphyr::from_str(text).context(path.clone())?));
            }
            ["terraform", ref module @ .., "variables.tf" | "outputs.tf"] => {
                let names = terraform_tables::interface(text);
                found.extend(names.iter().map(|name| format!("terraform {} {name}", module.join("/"))));
            }
            [.., name] if name.ends_with(".proto") => found.extend(grpc_methods(text)),
            [.., name] if name.ends_with(".md") => documented.extend(labels(text)),
            ["lib", program, .., name] | [program, .., name] if name.ends_with(".rs") => {
                used.extend(labels(text));
                found.extend(
                    registered_metrics(text).map(|name| format!("registered-metric {program} {name}")),
                );
                found.extend(pages(text).map(|page| format!("route page /ui{page}")));
                if KUBERNETES_COMMANDS.iter().any(|folder| path.starts_with(folder)) {
                    found
                        .extend(serialized_fields(text).iter().map(|name| format!("json kubernetes {name}")));
                }
            }
            _ => used.extend(labels(text)),
        }
    }
    found.extend(documented.intersection(&used).map(|name| format!("label sealane.dev/{name}")));
    Ok(found)
}

/// The text files of the product, sorted by path, without tests.
pub fn product_files(root: &Path) -> Result<Vec<SourceFile>> {
    let mut files = Vec::new();
    read_tree(root, Path::new(""), &mut files)?;
    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(files)
}

/// Rust source text without its module of unit tests.
pub fn without_tests(text: &str) -> &str {
    text.split_once("#[cfg(test)]\nmod tests {").map_or(text, |(code, _)| code)
}

fn read_tree(root: &Path, below: &Path, files: &mut Vec<SourceFile>) -> Result<()> {
    let folder = root.join(below);
    for entry in std::fs::read_dir(&folder).with_context(|| format!("cannot read {}", folder.display()))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let path = below.join(&name);
        if name.starts_with('.') || SKIPPED_FOLDERS.iter().any(|skipped| name.starts_with(skipped)) {
            continue;
        }
        if root.join(&path).is_dir() {
            read_tree(root, &path, files)?;
        } else if let Ok(mut text) = String::from_utf8(std::fs::read(root.join(&path))?) {
            text.truncate(without_tests(&text).len());
            files.push(SourceFile { path: path.display().to_string(), text });
        }
    }
    Ok(())
}

fn of_crd(crd: &Value) -> Vec<String> {
    let name = crd["metadata"]["name"].as_str().unwrap_or_default();
    let served = crd["spec"]["versions"].as_array().into_iter().flatten().filter(|v| v["served"] == true);
    served
        .flat_map(|version| {
            let version_name = version["name"].as_str().unwrap_or_default();
            let keys = keys::of_schema(&version["schema"]["openAPIV3Schema"], crd);
            keys.into_iter().map(move |key| format!("crd {name} {version_name} {key}"))
        })
        .collect()
}

fn grpc_methods(proto: &str) -> Vec<String> {
    let (mut package, mut service, mut found) = ("", "", Vec::new());
    for line in proto.lines() {
        match line.trim().split([' ', '(', ';']).collect::<Vec<_>>()[..] {
            ["package", name, ..] => package = name,
            ["service", name, ..] => service = name,
            ["rpc", name, ..] => found.push(format!("route grpc /{package}.{service}/{name}")),
            _ => {}
        }
    }
    found
}

/// The names of labels and annotations, without `sealane.dev/`. Excludes token audiences, which end in a trust domain.
pub fn labels(text: &str) -> impl Iterator<Item = &str> {
    let is_end = |c: char| !matches!(c, 'a'..='z' | '0'..='9' | '-' | '.');
    let names = text.split("sealane.dev/").skip(1).filter_map(move |rest| rest.split(is_end).next());
    names.map(|name| name.trim_end_matches('.')).filter(|name| !name.is_empty() && !name.contains('.'))
}

/// Finds each call of `function` in the source text, and returns the string literal that is its first argument.
fn first_arguments<'a>(text: &'a str, function: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(function).skip(1).filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next())
}

/// The metric names registered in the code, without prefix and unit. A scrape omits metrics that have no series, so it is
/// not enough.
fn registered_metrics(text: &str) -> impl Iterator<Item = &str> {
    first_arguments(text, ".register(").chain(first_arguments(text, ".register_with_unit("))
}

fn pages(text: &str) -> impl Iterator<Item = &str> {
    first_arguments(text, ".route(").filter_map(|path| path.strip_prefix("/ui"))
}

/// Extracts from Rust source text the JSON keys of the structs that derive `Serialize`.
fn serialized_fields(text: &str) -> Vec<&str> {
    let mut fields = Vec::new();
    for item in text.split("Serialize)]").skip(1) {
        let mut attribute = "";
        for line in item.lines().take_while(|line| *line != "}").map(str::trim) {
            if line.starts_with("#[serde(") {
                attribute = line;
            } else if let Some((name, _)) = line.split_once(": ").filter(|_| !line.starts_with("//")) {
                let name = first_arguments(attribute, "rename =").next().or(name.rsplit(' ').next());
                fields.extend(name.filter(|_| !["#[serde(skip)]", "#[serde(flatten)]"].contains(&attribute)));
                attribute = "";
            }
        }
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serialized_field_counts_by_its_key() {
        let text = "#[derive(Serialize)]\nstruct A {\n    /// Note: text.\n    pub a: u8,\n    #[serde(skip)]\n    b: u8,\n    \
                    #[serde(rename = \"d\")]\n    c: u8,\n}\nstruct B {\n    e: u8,\n}\n";
        assert_eq!(serialized_fields(text), ["a", "d"]);
    }
}
