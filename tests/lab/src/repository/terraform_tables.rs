//! Generates the tables in the modules' READMEs from the descriptions in variables.tf and outputs.tf.

use super::terraform_modules as modules;
use anyhow::{Context, Result, ensure};
use std::path::PathBuf;

const BEGIN: &str =
    "<!-- tables: made from the .tf files by `cargo run -p sealane-tests --bin modules -- update` -->";
const END: &str = "<!-- end of tables -->";

/// A Terraform variable or output, with its arguments as source text.
#[derive(Debug, Clone, PartialEq, Eq)]
struct HclDeclaration {
    name: String,
    arguments: Vec<(String, String)>,
}

/// The path of a module's README.
#[must_use]
pub fn readme(module: &str) -> PathBuf {
    modules().join(module).join("README.md")
}

/// A module's README with its tables regenerated.
///
/// # Errors
/// Fails if a file is unreadable, a variable has no description, or the README lacks the table markers.
pub fn updated(module: &str) -> Result<String> {
    let text =
        std::fs::read_to_string(readme(module)).with_context(|| format!("{module} has no README.md"))?;
    let (before, rest) =
        text.split_once(BEGIN).with_context(|| format!("{module}/README.md has no {BEGIN}"))?;
    let (_, after) = rest.split_once(END).with_context(|| format!("{module}/README.md has no {END}"))?;
    let inputs = inputs(&read(module, "variables.tf")).with_context(|| format!("{module}/variables.tf"))?;
    let outputs = outputs(&read(module, "outputs.tf")).with_context(|| format!("{module}/outputs.tf"))?;
    Ok(format!("{before}{BEGIN}\n\n{inputs}{outputs}{END}{after}"))
}

/// The names of a module's outputs, in order.
#[must_use]
pub fn output_names(module: &str) -> Vec<String> {
    declared(&read(module, "outputs.tf"), "output").into_iter().map(|output| output.name).collect()
}

/// The variables and outputs in a file, and the attributes of the variables' object types: `variable image.tag`.
#[must_use]
pub fn interface(text: &str) -> Vec<String> {
    let mut names: Vec<String> =
        declared(text, "output").iter().map(|o| format!("output {}", o.name)).collect();
    for variable in declared(text, "variable") {
        let tokens: Vec<&str> = variable.argument("type").unwrap_or_default().split(' ').collect();
        let attributes = tokens.windows(2).filter(|pair| pair[1] == "=").map(|pair| pair[0]);
        names.extend(attributes.map(|attribute| format!("variable {}.{attribute}", variable.name)));
        names.push(format!("variable {}", variable.name));
    }
    names
}

/// Reads a module's file. Returns an empty string if it is missing.
fn read(module: &str, file: &str) -> String {
    std::fs::read_to_string(modules().join(module).join(file)).unwrap_or_default()
}

fn inputs(text: &str) -> Result<String> {
    let head = "| input | type | default | what it is |\n|---|---|---|---|\n".to_owned();
    declared(text, "variable")
        .iter()
        .try_fold(head, |table, variable| {
            let kind = variable.argument("type").context("a variable has no type")?;
            let default =
                variable.argument("default").map_or("required".to_owned(), |value| format!("`{value}`"));
            let description = variable.description()?;
            anyhow::Ok(format!("{table}| `{}` | `{kind}` | {default} | {description} |\n", variable.name))
        })
        .map(|table| format!("{table}\n"))
}

fn outputs(text: &str) -> Result<String> {
    let outputs = declared(text, "output");
    if outputs.is_empty() {
        return Ok(String::new());
    }
    let head = "| output | what it is |\n|---|---|\n".to_owned();
    let table = outputs.iter().try_fold(head, |table, output| {
        anyhow::Ok(format!("{table}| `{}` | {} |\n", output.name, output.description()?))
    })?;
    Ok(format!("{table}\n"))
}

impl HclDeclaration {
    fn argument(&self, name: &str) -> Option<&str> {
        self.arguments.iter().find(|(argument, _)| argument == name).map(|(_, value)| value.as_str())
    }

    fn description(&self) -> Result<String> {
        let quoted = self.argument("description").unwrap_or_default();
        let text = quoted.trim_matches('"').replace("\\\"", "\"").replace('|', "\\|");
        ensure!(text.ends_with('.'), "{} has no description in whole sentences", self.name);
        Ok(text)
    }
}

/// Parses the blocks of one kind from a file formatted by `terraform fmt`: arguments are indented by two spaces,
/// continuation lines by more.
fn declared(text: &str, kind: &str) -> Vec<HclDeclaration> {
    let mut found: Vec<HclDeclaration> = Vec::new();
    let mut inside = false;
    for line in text.lines().filter(|line| !line.is_empty()) {
        if let Some(rest) = line.strip_prefix(kind).and_then(|rest| rest.strip_prefix(" \"")) {
            let name = rest.split('"').next().unwrap_or_default().to_owned();
            found.push(HclDeclaration { name, arguments: Vec::new() });
            inside = true;
        } else if line == "}" {
            inside = false;
        }
        let Some(declared) = found.last_mut().filter(|_| inside) else { continue };
        let argument =
            line.strip_prefix("  ").filter(|rest| rest.starts_with(|c: char| c.is_ascii_lowercase()));
        if let Some(argument) = argument {
            let (name, value) = argument.split_once('=').unwrap_or((argument, ""));
            declared.arguments.push((name.trim().to_owned(), value.trim().to_owned()));
        } else if let Some((_, value)) = declared.arguments.last_mut() {
            append_line(value, line.trim());
        }
    }
    found
}

/// Appends a continuation line to a value, with a comma in place of the line break where needed.
fn append_line(value: &mut String, line: &str) {
    let begins = value.ends_with(['{', '(', '[']);
    let ends = line.starts_with(['}', ')', ']']);
    *value += if begins || ends || value.ends_with(',') { " " } else { ", " };
    // Collapse the alignment spaces that `terraform fmt` adds.
    *value += &line.split_whitespace().collect::<Vec<_>>().join(" ");
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"variable "image" {
  description = "Where the \"image\" is."
  type = object({
    registry = optional(string)
    tag      = string
  })
  default = null

  validation {
    condition = true
  }
}

variable "name" {
  description = "A name."
  type        = string
}
"#;

    #[test]
    fn a_row_has_the_type_on_one_line_and_the_default() {
        let expected = "| input | type | default | what it is |\n|---|---|---|---|\n\
            | `image` | `object({ registry = optional(string), tag = string })` | `null` | Where the \"image\" is. |\n\
            | `name` | `string` | required | A name. |\n\n";
        assert_eq!(inputs(FILE).unwrap(), expected);
        assert!(outputs("output \"x\" {\n  value = 1\n}\n").is_err(), "an output without a description");
        assert_eq!(outputs("").unwrap(), "");
    }
}
