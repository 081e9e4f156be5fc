//! The key paths of a JSON value or of a JSON Schema, such as `.clusters[].name`.

use serde_json::Value;

/// The maximum depth of the schema walk, so that it ends on a recursive schema.
const MAX_DEPTH: usize = 24;

/// The path of every key in a JSON value, such as `.clusters[].name`.
pub(super) fn of_value(value: &Value) -> Vec<String> {
    let below = |step: String, value| {
        let paths: Vec<String> = of_value(value).iter().map(|rest| format!("{step}{rest}")).collect();
        (step, paths)
    };
    match value {
        Value::Object(fields) => fields
            .iter()
            .map(|(key, value)| below(format!(".{key}"), value))
            .flat_map(|(own, paths)| paths.into_iter().chain([own]))
            .collect(),
        Value::Array(items) => items.iter().flat_map(|item| below("[]".to_owned(), item).1).collect(),
        _ => Vec::new(),
    }
}

/// Lists the path of every property in a JSON Schema, and `PATH=VALUE` for each value of an enum. Schema references are
/// resolved in `document`.
pub(super) fn of_schema(schema: &Value, document: &Value) -> Vec<String> {
    let mut paths = Vec::new();
    walk(schema, document, "", 0, &mut paths);
    paths
}

fn walk(schema: &Value, document: &Value, path: &str, depth: usize, paths: &mut Vec<String>) {
    if depth > MAX_DEPTH || !schema.is_object() {
        return;
    }
    let list = |key: &str| schema[key].as_array().into_iter().flatten();
    paths.extend(list("enum").filter_map(Value::as_str).map(|value| format!("{path}={value}")));
    let target = schema["$ref"].as_str().and_then(|target| document.pointer(target.strip_prefix('#')?));
    for part in ["allOf", "anyOf", "oneOf"].into_iter().flat_map(list).chain(target) {
        walk(part, document, path, depth + 1, paths);
    }
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        walk(property, document, &path, depth + 1, paths);
        paths.push(path);
    }
    walk(&schema["items"], document, &format!("{path}[]"), depth + 1, paths);
    walk(&schema["additionalProperties"], document, &format!("{path}.*"), depth + 1, paths);
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_value_and_its_schema_have_the_same_paths() {
        let document = json!({
            "properties": {"pods": {"items": {"$ref": "#/$defs/pod"}}},
            "$defs": {"pod": {"oneOf": [{"type": "null"}, {"properties": {"state": {"enum": ["up"]}}}]}},
        });
        assert_eq!(of_schema(&document, &document), [".pods[].state=up", ".pods[].state", ".pods"]);
        assert_eq!(of_value(&json!({"pods": [{"state": "up"}]})), [".pods[].state", ".pods"]);
    }
}
