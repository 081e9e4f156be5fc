//! The page of custom resources, from the schemas in the chart `sealane-crds`.

use super::markdown::{code_list, sentence, table};
use crate::links::anchor;
use anyhow::{Context, Result, ensure};
use sealane_lab::interfaces::sources::SourceFile;
use serde_json::Value;
use std::collections::BTreeMap;

const CRD_DIRECTORY: &str = "charts/sealane-crds/files/";
const INTRODUCTION: &str = "The chart [sealane-crds](../../charts/sealane-crds/README.md) installs these \
    CustomResourceDefinitions (CRDs). `kubectl explain KIND.spec` prints the same descriptions.\n\
    In a field's path, `[]` stands for each item of a list. A required field must be set if its parent is set.";
/// The fields that every Kubernetes object has.
const COMMON_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];

pub(super) fn page(files: &[SourceFile]) -> Result<Vec<String>> {
    let (mut index, mut sections) = (Vec::new(), Vec::new());
    for file in files.iter().filter(|file| file.path.starts_with(CRD_DIRECTORY)) {
        let crd: Value = serde_saphyr::from_str(&file.text).context(file.path.clone())?;
        let spec = &crd["spec"];
        let kind = text(&spec["names"]["kind"]);
        let served: Vec<&Value> =
            items(&spec["versions"]).filter(|version| version["served"] == true).collect();
        let schema = &served.first().with_context(|| format!("{kind} has no served version"))?["schema"];
        ensure!(served.iter().all(|version| version["schema"] == *schema), "the versions of {kind} differ");
        let schema = &schema["openAPIV3Schema"];
        index.push([
            format!("[{kind}](#{})", anchor(&kind)),
            code_list([text(&spec["group"])]),
            code_list(served.iter().map(|version| text(&version["name"]))),
            text(&spec["scope"]),
        ]);
        sections.extend([
            format!("## {kind}"),
            sentence(&text(&schema["description"])),
            table(["field", "type", "default", "description"], &field_rows(schema, "")),
        ]);
    }
    let index = table(["kind", "API group", "versions", "scope"], &index);
    Ok([vec!["# Custom resources".to_owned(), INTRODUCTION.to_owned(), index], sections].concat())
}

/// One row for each field below an object's schema, sorted by path.
fn field_rows(object: &Value, prefix: &str) -> Vec<[String; 4]> {
    let fields: BTreeMap<&String, &Value> = object["properties"].as_object().into_iter().flatten().collect();
    let mut rows = Vec::new();
    for (name, schema) in fields {
        let path = format!("{prefix}{name}");
        if COMMON_FIELDS.contains(&path.as_str()) {
            continue;
        }
        let default = match schema.get("default") {
            Some(default) => code_list([text(default)]),
            None if items(&object["required"]).any(|required| required == name) => "required".to_owned(),
            None => String::new(),
        };
        rows.push([code_list([&path]), type_name(schema), default, description(schema)]);
        rows.extend(field_rows(schema, &format!("{path}.")));
        rows.extend(field_rows(&schema["items"], &format!("{path}[].")));
    }
    rows
}

fn type_name(schema: &Value) -> String {
    match (schema.get("items"), schema.get("additionalProperties")) {
        (Some(item), _) => format!("list of {}", type_name(item)),
        (_, Some(value)) => format!("map of {}", type_name(value)),
        _ if schema["format"] == "date-time" => "timestamp".to_owned(),
        _ if schema["x-kubernetes-int-or-string"] == true => "integer or string".to_owned(),
        _ => text(&schema["type"]),
    }
}

/// The descriptions of a field and of its items, and their allowed values.
fn description(schema: &Value) -> String {
    let levels = [schema, &schema["items"]];
    let mut sentences = Vec::from(levels.map(|level| sentence(&text(&level["description"]))));
    for level in levels {
        if level["enum"].is_array() {
            sentences.push(format!("One of {}.", code_list(items(&level["enum"]).map(text))));
        }
        if let (Some(min), Some(max)) = (level.get("minimum"), level.get("maximum")) {
            sentences.push(format!("From {min} to {max}."));
        }
    }
    let max_entries = schema.get("maxItems").or(schema.get("maxProperties"));
    sentences.extend(max_entries.map(|max| format!("At most {max} entries.")));
    sentences.retain(|sentence| !sentence.is_empty());
    sentences.join(" ")
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// A JSON value as text: a string without quotes, and null as an empty text.
fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        _ => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rows_cover_the_fields_of_list_items() {
        let rule = json!({"type": "object", "required": ["port"], "properties": {
            "port": {"type": "integer", "minimum": 1, "maximum": 9},
            "mode": {"type": "string", "enum": ["A", "B"], "default": "A"},
        }});
        let rules = json!({"type": "array", "description": "The rules", "maxItems": 4, "items": rule});
        let expected = [
            ["`rules`", "list of object", "", "The rules. At most 4 entries."],
            ["`rules[].mode`", "string", "`A`", "One of `A`, `B`."],
            ["`rules[].port`", "integer", "required", "From 1 to 9."],
        ];
        assert_eq!(field_rows(&json!({"properties": {"kind": {}, "rules": rules}}), ""), expected);
    }
}
