//! Rewrites parser errors for manifest authors, in YAML terms instead of Rust type names.

use std::fmt::Display;

/// Rewrites a serde error about a wrong type or a missing field.
pub fn describe_parse_error(error: &impl Display) -> String {
    let text = error.to_string();
    let unexpected = text.strip_prefix("invalid type: ").or_else(|| text.strip_prefix("invalid value: "));
    if let Some((found, expected)) = unexpected.and_then(|rest| rest.rsplit_once(", expected ")) {
        return type_mismatch(found, expected);
    }
    match text.strip_prefix("missing field ") {
        Some(name) => format!("lacks the field {name}"),
        None => text,
    }
}

/// The message for a value of the wrong type.
pub fn type_mismatch(found: &str, expected: &str) -> String {
    format!("must be {}, and is {}", describe_expected(expected), describe_found(found))
}

/// Translates a parser's name for the expected type into plain words, such as "a whole number" for `u16`.
pub fn describe_expected(expected: &str) -> String {
    let bare = expected.strip_prefix("struct ").unwrap_or(expected);
    let bare = ["a ", "an "].iter().find_map(|article| bare.strip_prefix(article)).unwrap_or(bare);
    match bare {
        "i8" | "i16" | "i32" | "i64" | "u8" | "u16" | "u32" | "u64" | "usize" | "isize" | "integer" => {
            "a whole number".to_owned()
        }
        "f32" | "f64" | "float" | "floating point" => "a number".to_owned(),
        "bool" | "boolean" => "true or false".to_owned(),
        "str" | "string" | "string scalar" | "borrowed string" => "text".to_owned(),
        "seq" | "sequence" | "sequence start" | "array" => "a list".to_owned(),
        "map" | "mapping" | "mapping start" => "an object with fields".to_owned(),
        "IntOrString" => "a whole number or text".to_owned(),
        "Time" | "MicroTime" => "a time such as 2026-12-20T18:00:00Z".to_owned(),
        // Keep the name of a Kubernetes type in the message, since the Kubernetes API reference uses the same name.
        name if name.starts_with(|c: char| c.is_ascii_uppercase()) && !name.contains(' ') => {
            format!("an object with fields ({name})")
        }
        _ => expected.to_owned(),
    }
}

/// Translates serde's description of the value that it found into plain words, such as "an object" for "map".
fn describe_found(found: &str) -> String {
    let value = |kind: &str| found.strip_prefix(kind).map(|value| value.trim_matches([' ', '`']).to_owned());
    if let Some(text) = value("string ") {
        return format!("the text {text}");
    }
    if let Some(number) = value("integer ").or_else(|| value("floating point ")) {
        return format!("the number {number}");
    }
    match found {
        "map" => "an object".to_owned(),
        "string" => "text".to_owned(),
        "integer" | "floating point" => "a number".to_owned(),
        "sequence" => "a list".to_owned(),
        "null" | "unit value" | "Option value" => "empty".to_owned(),
        _ => value("boolean ").unwrap_or_else(|| found.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::ServicePort;
    use serde_json::json;

    #[test]
    fn type_mismatch_is_described_without_rust_names() {
        let table = [
            (json!({"port": "lots"}), "must be a whole number, and is the text \"lots\""),
            (json!({"port": 80, "name": 7}), "must be text, and is the number 7"),
            (json!({"port": [80]}), "must be a whole number, and is a list"),
            (json!("80"), "must be an object with fields (ServicePort), and is the text \"80\""),
        ];
        for (port, expected) in table {
            assert_eq!(
                describe_parse_error(&serde_json::from_value::<ServicePort>(port).unwrap_err()),
                expected
            );
        }
    }
}
