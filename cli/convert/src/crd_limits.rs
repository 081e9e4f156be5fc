//! What Gateway API's CRDs refuse in a route, although an agent accepts it from a manifest file.

use crate::matches::METHODS;
use serde_json::Value;
use std::net::IpAddr;

/// The name of the first field below `value` that an API server would refuse.
pub(crate) fn refused_field<'v>(name: &'v str, value: &'v Value) -> Option<&'v str> {
    match value {
        Value::Array(items) if items.len() > max_items(name) => Some(name),
        Value::Array(items) => items.iter().find_map(|item| refused_field(name, item)),
        // Unlike a filter's host name, a listener's may have a wildcard.
        _ if name == "listeners" => (!is_valid("hostnames", &value["hostname"])).then_some("hostname"),
        _ if !is_valid(name, value) => Some(name),
        Value::Object(fields) => fields.iter().find_map(|(name, value)| refused_field(name, value)),
        _ => None,
    }
}

fn max_items(name: &str) -> usize {
    match name {
        "hostnames" | "codes" => 1024,
        "listeners" | "perPort" | "matches" | "allowOrigins" | "allowHeaders" | "exposeHeaders" => 64,
        "parentRefs" => 32,
        _ => 16,
    }
}

fn is_valid(name: &str, value: &Value) -> bool {
    let Some(text) = value.as_str().or(value["value"].as_str()) else {
        return name != "codes" || matches!(value.as_u64(), Some(400..=599));
    };
    match name {
        "name" | "allowHeaders" | "exposeHeaders" => text.len() <= 256,
        "replaceFullPath" | "replacePrefixMatch" => text.len() <= 1024,
        "queryParams" => (1..=1024).contains(&text.len()),
        "path" => text.len() <= 1024 && (value["type"] == "RegularExpression" || is_normalized_path(text)),
        "headers" | "set" | "add" => is_header_value(text),
        "hostname" => is_hostname(text),
        "hostnames" => {
            is_hostname(text.strip_prefix("*.").unwrap_or(text)) && text.parse::<IpAddr>().is_err()
        }
        "allowMethods" => text == "*" || METHODS.contains(&text),
        "allowOrigins" => text == "*" || is_origin(text),
        _ => true,
    }
}

fn is_normalized_path(path: &str) -> bool {
    let is_escape = |rest: &str| {
        rest.get(..2).is_some_and(|hex| {
            hex.bytes().all(|it| it.is_ascii_hexdigit()) && !hex.eq_ignore_ascii_case("2f")
        })
    };
    !path.contains("//")
        && !path.split('/').any(|segment| matches!(segment, "." | ".."))
        && path.split('%').skip(1).all(is_escape)
}

fn is_header_value(text: &str) -> bool {
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_graphic());
    text.len() <= 4096 && text.split([' ', '\t']).all(is_word)
}

fn is_hostname(text: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    text.len() <= 253 && text.split('.').all(is_label)
}

fn is_origin(text: &str) -> bool {
    let Some(("http" | "https", authority)) = text.split_once("://") else { return false };
    let host = authority.split(':').next().unwrap_or_default().to_ascii_lowercase();
    text.len() <= 253 && (host == "*" || is_hostname(host.strip_prefix("*.").unwrap_or(&host)))
}
