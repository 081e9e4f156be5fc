//! Parses one rule of an AccessPolicy.
//!
//! A rule with methods or paths has all its fields inside `http`. A CRD that does not know `http` prunes it and leaves an
//! empty rule, which every agent rejects. If the callers stood beside `http`, pruning would admit them for all requests.

use crate::index::{FieldError, describe_parse_error};
use sealane_core::name::{ClusterName, Namespace};
use sealane_route::access::{AccessRule, PathPattern, is_method};
use serde::Deserialize;
use serde_json::Value;

/// Limit on a policy's rules and on the items of each list, because every proxy stores them and scans them per connection.
/// The CRD has the same limit.
pub(super) const MAX_LIST_ITEMS: usize = 64;

/// The error for a `null` field. A template that loops over an empty list writes `null`, which must not mean "any".
pub(super) const NO_VALUE_ERROR: &str = "has no value; set one, or remove the field";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawAccessRule {
    identities: Option<Vec<String>>,
    clusters: Option<Vec<String>>,
    namespaces: Option<Vec<String>>,
    ports: Option<Vec<u16>>,
    methods: Option<Vec<String>>,
    paths: Option<Vec<String>>,
}

/// Parses the rule at the field `path`.
pub(super) fn parse_rule(path: &str, value: Value) -> Result<AccessRule, FieldError> {
    if let Some(http) = value.get("http") {
        let mut names = value.as_object().into_iter().flatten().map(|(name, _)| name);
        return match names.find(|name| *name != "http") {
            Some(name) => Err(FieldError::new(format!("{path}.{name}"), "is beside http; move it into http")),
            None => parse_http_rule(&format!("{path}.http"), http.clone()),
        };
    }
    if let Some(name) = ["methods", "paths"].into_iter().find(|name| value.get(name).is_some()) {
        let reason = "is a field of http; write the whole rule as `http: {ports, methods, paths, ...}`";
        return Err(FieldError::new(format!("{path}.{name}"), reason));
    }
    let rule = parse_fields(path, value)?;
    if rule == AccessRule::default() {
        let reason = "is empty; a rule for every caller is `identities: [\"*\"]`. If it had `http`, an older CRD \
                      has dropped that: upgrade the CRDs, and apply the policy again";
        return Err(FieldError::new(path, reason));
    }
    Ok(rule)
}

fn parse_http_rule(path: &str, value: Value) -> Result<AccessRule, FieldError> {
    let rule = parse_fields(path, value)?;
    if !rule.is_http() {
        return Err(FieldError::new(path, "needs methods or paths"));
    }
    if rule.ports.is_empty() {
        let reason = "is missing; name the pod's ports that speak HTTP";
        return Err(FieldError::new(format!("{path}.ports"), reason));
    }
    Ok(rule)
}

fn parse_fields(path: &str, value: Value) -> Result<AccessRule, FieldError> {
    let field = |name: &str| format!("{path}.{name}");
    // Reject non-objects: serde would read a list as the struct's fields in order.
    let Some(fields) = value.as_object() else {
        return Err(FieldError::new(path, "must be an object with fields"));
    };
    if let Some((name, _)) = fields.iter().find(|(_, value)| value.is_null()) {
        return Err(FieldError::new(field(name), NO_VALUE_ERROR));
    }
    let RawAccessRule { identities, clusters, namespaces, ports, methods, paths } =
        serde_json::from_value(value).map_err(|error| FieldError::new(path, describe_parse_error(&error)))?;
    let cluster = |name: &String| ClusterName::parse(name).err().map(|error| error.to_string());
    let namespace = |name: &String| Namespace::parse(name).err().map(|error| error.to_string());
    let port = |port: &u16| (*port == 0).then(|| "0 is not a port (1 to 65535)".to_owned());
    let method =
        |text: &String| (!is_method(text)).then(|| "must be a method in upper case, such as GET".to_owned());
    let pattern = |(at, text): (usize, String)| {
        PathPattern::parse(&text).map_err(|error| FieldError::new(format!("{path}.paths[{at}]"), error))
    };
    Ok(AccessRule {
        identities: items(identities, &field("identities"), |text| identity_pattern_error(text))?,
        clusters: items(clusters, &field("clusters"), cluster)?,
        namespaces: items(namespaces, &field("namespaces"), namespace)?,
        ports: items(ports, &field("ports"), port)?,
        methods: items(methods, &field("methods"), method)?,
        paths: items(paths, &field("paths"), |_| None)?
            .into_iter()
            .enumerate()
            .map(pattern)
            .collect::<Result<_, _>>()?,
        ..AccessRule::default()
    })
}

/// Validates a list in an AccessPolicy rule. An empty list is an error: it looks as if it matched nothing, but would match
/// everything.
fn items<T>(
    raw: Option<Vec<T>>,
    field: &str,
    flaw: impl Fn(&T) -> Option<String>,
) -> Result<Vec<T>, FieldError> {
    let Some(items) = raw else { return Ok(Vec::new()) };
    if items.is_empty() || items.len() > MAX_LIST_ITEMS {
        let reason = format!("has {} items; it must have 1 to {MAX_LIST_ITEMS}, or be omitted", items.len());
        return Err(FieldError::new(field, reason));
    }
    match items.iter().enumerate().find_map(|(at, item)| Some((at, flaw(item)?))) {
        Some((at, reason)) => Err(FieldError::new(format!("{field}[{at}]"), reason)),
        None => Ok(items),
    }
}

/// Why `text` is not a SPIFFE ID or a pattern; `None` if it is valid.
fn identity_pattern_error(text: &str) -> Option<String> {
    let rest = text.strip_prefix("spiffe://").or_else(|| text.starts_with('*').then_some(text));
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '/' | '*');
    let is_one = rest.is_some_and(|rest| !rest.is_empty() && rest.chars().all(fits)) && text.len() <= 2048;
    let truncated: String = text.chars().take(80).collect();
    (!is_one).then(|| {
        format!(
            "{truncated:?} is not a SPIFFE ID such as spiffe://east.example/ns/shop/sa/web, in which * matches \
             any sequence of characters"
        )
    })
}
