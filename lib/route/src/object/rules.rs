//! Parses one rule of a route. An unknown field drops the rule: ignoring a misspelt condition would widen the match.

use super::filters::{self, check_path};
use super::session_persistence::RawSessionPersistence;
use super::{BackendRef, ObjectKey, read, target};
use crate::filter::{Filters, PathModifier};
use crate::kind::ObjectKind;
use crate::limits::{MAX_BACKENDS, MAX_ROUTE_RETRIES};
use crate::matches::{PathMatch, Pattern, RequestMatch, ValueMatch};
use crate::table::{Retry, Rule, Timeouts, WeightedBackend};
use crate::validation::{SpecError, ensure, ensure_token};
use serde::Deserialize;
use serde_json::{Value, json};

/// The highest weight that the standard allows.
const MAX_WEIGHT: u32 = 1_000_000;
const METHODS: [&str; 9] = ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct RawRule {
    name: Option<String>,
    matches: Vec<Value>,
    filters: Vec<Value>,
    backend_refs: Vec<RawBackend>,
    timeouts: Timeouts,
    retry: Option<Retry>,
    session_persistence: Option<RawSessionPersistence>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawBackend {
    #[serde(default)]
    group: String,
    kind: Option<String>,
    namespace: Option<String>,
    name: String,
    port: Option<u16>,
    weight: Option<u32>,
    #[serde(default)]
    filters: Vec<Value>,
}

#[derive(Default, Clone, Copy, Deserialize)]
enum ValueType {
    #[default]
    Exact,
    RegularExpression,
}

#[derive(Default, Deserialize)]
enum PathType {
    Exact,
    #[default]
    PathPrefix,
    RegularExpression,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RawPath {
    r#type: PathType,
    value: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawNamedMatch {
    #[serde(default)]
    r#type: ValueType,
    name: String,
    value: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct RawHttpMatch {
    path: RawPath,
    method: Option<String>,
    headers: Vec<RawNamedMatch>,
    query_params: Vec<RawNamedMatch>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RawGrpcMethod {
    r#type: ValueType,
    service: Option<String>,
    method: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RawGrpcMatch {
    method: RawGrpcMethod,
    headers: Vec<RawNamedMatch>,
}

pub(super) fn parse(written: &Value, index: usize, key: &ObjectKey) -> Result<Rule<BackendRef>, SpecError> {
    let field = format!("spec.rules[{index}]");
    let raw: RawRule = read(written, &field)?;
    let unsupported: &[&str] = match key.kind {
        ObjectKind::HttpRoute => &[],
        ObjectKind::GrpcRoute => &["timeouts", "retry"],
        _ => &["timeouts", "retry", "matches", "filters", "sessionPersistence"],
    };
    if let Some(name) = unsupported.iter().find(|name| written.get(name).is_some()) {
        return Err(SpecError::new(
            format!("{field}.{name}"),
            format!("is not a field of {}", key.kind.as_str()),
        ));
    }
    let parse_match = if key.kind == ObjectKind::GrpcRoute { grpc_match } else { http_match };
    let written = if raw.matches.is_empty() { vec![json!({})] } else { raw.matches };
    let matches =
        written.iter().enumerate().map(|(at, value)| parse_match(value, &format!("{field}.matches[{at}]")));
    let limit = format!("may have at most {MAX_BACKENDS} backends");
    ensure(raw.backend_refs.len() <= MAX_BACKENDS, &format!("{field}.backendRefs"), limit)?;
    let backends = raw.backend_refs.iter().enumerate();
    let backends =
        backends.map(|(at, raw)| weighted_backend(raw, &format!("{field}.backendRefs[{at}]"), key));
    let rule = Rule {
        route: format!("{}/{}", key.namespace, key.name),
        index,
        name: raw.name,
        matches: matches.collect::<Result<_, _>>()?,
        server_names: Vec::new(),
        filters: filters::parse(&raw.filters, &field, key)?,
        backends: backends.collect::<Result<_, _>>()?,
        timeouts: raw.timeouts,
        retry: raw.retry,
        session_persistence: raw
            .session_persistence
            .map(|raw| raw.parse(&field, key))
            .transpose()?
            .map(Box::new),
        policies: Vec::new(),
    };
    check(&rule, &field)?;
    Ok(rule)
}

/// Checks the rules that span several fields.
fn check(rule: &Rule<BackendRef>, field: &str) -> Result<(), SpecError> {
    let replaces_prefix = |filters: &Filters<BackendRef>| {
        let paths = filters.redirect.iter().map(|r| &r.path).chain(filters.rewrite.iter().map(|r| &r.path));
        paths.flatten().any(|path| matches!(path, PathModifier::ReplacePrefixMatch { .. }))
    };
    let needs_prefix = rule.all_filters().any(replaces_prefix);
    let has_prefixes = rule.matches.iter().all(|m| matches!(m.path, PathMatch::Prefix(_)));
    ensure(
        !needs_prefix || has_prefixes,
        &format!("{field}.matches"),
        "ReplacePrefixMatch needs PathPrefix matches",
    )?;
    let is_plain_redirect = rule.filters.redirect.is_none() || rule.backends.is_empty();
    ensure(
        is_plain_redirect,
        &format!("{field}.backendRefs"),
        "a rule with RequestRedirect takes no backends",
    )?;
    let Timeouts { request, backend_request } = &rule.timeouts;
    let [request, attempt] = [request, backend_request].map(|timeout| timeout.as_ref()?.non_zero());
    let is_ordered = request.zip(attempt).is_none_or(|(request, attempt)| attempt <= request);
    ensure(is_ordered, &format!("{field}.timeouts.backendRequest"), "must not be longer than request")?;
    let Some(retry) = &rule.retry else { return Ok(()) };
    let are_errors = retry.codes.iter().all(|code| (400..600).contains(code));
    ensure(are_errors, &format!("{field}.retry.codes"), "must be from 400 to 599")?;
    let limit = format!("must be at most {MAX_ROUTE_RETRIES}");
    ensure(retry.attempts.unwrap_or(1) <= MAX_ROUTE_RETRIES, &format!("{field}.retry.attempts"), limit)
}

pub(super) fn backend_ref(raw: &RawBackend, field: &str, key: &ObjectKey) -> Result<BackendRef, SpecError> {
    let namespace = raw.namespace.as_deref().unwrap_or(key.namespace.as_str());
    let target = target(&raw.group, raw.kind.as_deref().unwrap_or("Service"), namespace, &raw.name);
    ensure(target.is_err() || raw.port.is_some(), &format!("{field}.port"), "is required")?;
    Ok(BackendRef { target, port: raw.port.unwrap_or_default() })
}

fn weighted_backend(
    raw: &RawBackend,
    field: &str,
    key: &ObjectKey,
) -> Result<WeightedBackend<BackendRef>, SpecError> {
    let weight = raw.weight.unwrap_or(1);
    ensure(weight <= MAX_WEIGHT, &format!("{field}.weight"), format!("must be at most {MAX_WEIGHT}"))?;
    Ok(WeightedBackend {
        backend: backend_ref(raw, field, key)?,
        weight,
        filters: filters::parse(&raw.filters, field, key)?,
    })
}

fn value_match(kind: ValueType, text: String, field: &str) -> Result<ValueMatch, SpecError> {
    match kind {
        ValueType::Exact => Ok(ValueMatch::Exact(text)),
        ValueType::RegularExpression => {
            Pattern::try_from(text).map(ValueMatch::Regex).map_err(|e| SpecError::new(field, e))
        }
    }
}

/// Parses conditions on headers or query parameters. Of several for one name, the standard counts the first.
fn named_matches(
    raw: Vec<RawNamedMatch>,
    field: &str,
    normalize: fn(&str) -> String,
) -> Result<Vec<(String, ValueMatch)>, SpecError> {
    let mut matches: Vec<(String, ValueMatch)> = Vec::new();
    for (at, raw) in raw.into_iter().enumerate() {
        ensure_token(&raw.name, &format!("{field}[{at}].name"))?;
        let (name, value) =
            (normalize(&raw.name), value_match(raw.r#type, raw.value, &format!("{field}[{at}].value"))?);
        if matches.iter().all(|(earlier, _)| *earlier != name) {
            matches.push((name, value));
        }
    }
    Ok(matches)
}

fn http_match(written: &Value, field: &str) -> Result<RequestMatch, SpecError> {
    let raw: RawHttpMatch = read(written, field)?;
    let (value, value_field) =
        (raw.path.value.unwrap_or_else(|| "/".to_owned()), format!("{field}.path.value"));
    if !matches!(raw.path.r#type, PathType::RegularExpression) {
        check_path(&value, &value_field)?;
    }
    let path = match raw.path.r#type {
        PathType::Exact => PathMatch::Value(ValueMatch::Exact(value)),
        PathType::PathPrefix => PathMatch::Prefix(value.trim_end_matches('/').to_owned()),
        PathType::RegularExpression => {
            PathMatch::Value(value_match(ValueType::RegularExpression, value, &value_field)?)
        }
    };
    let is_method = raw.method.as_deref().is_none_or(|method| METHODS.contains(&method));
    ensure(is_method, &format!("{field}.method"), format!("must be one of {}", METHODS.join(", ")))?;
    Ok(RequestMatch {
        path,
        method: raw.method,
        headers: named_matches(raw.headers, &format!("{field}.headers"), str::to_ascii_lowercase)?,
        query: named_matches(raw.query_params, &format!("{field}.queryParams"), str::to_owned)?,
    })
}

fn grpc_match(written: &Value, field: &str) -> Result<RequestMatch, SpecError> {
    let RawGrpcMatch { method, headers } = read(written, field)?;
    let part = |text: Option<String>, name| {
        let text = text.filter(|text| !text.is_empty());
        text.map(|text| value_match(method.r#type, text, &format!("{field}.method.{name}"))).transpose()
    };
    Ok(RequestMatch {
        path: PathMatch::Grpc {
            service: part(method.service, "service")?,
            method: part(method.method, "method")?,
        },
        headers: named_matches(headers, &format!("{field}.headers"), str::to_ascii_lowercase)?,
        ..RequestMatch::default()
    })
}

/// Which requests an invalid rule may have been written for.
fn widest_matches(written: &Value, field: &str) -> Option<Vec<RequestMatch>> {
    let Some(matches) = written.get("matches") else {
        // An unknown field may be a misspelling of `matches`.
        read::<RawRule>(written, field).ok()?;
        return Some(vec![http_match(&json!({}), field).ok()?]);
    };
    let widest = |one: &Value| {
        http_match(one, field).ok().or_else(|| http_match(&json!({"path": one.get("path")?}), field).ok())
    };
    matches.as_array()?.iter().map(widest).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())
}

/// Keeps the requests of an invalid rule with an `ExternalAuth` filter from matching an open rule: the rule stays, and refuses them.
/// If its paths are unknown, all rules of the route refuse their requests.
pub(super) fn fail_closed(
    rules: &mut Vec<Rule<BackendRef>>,
    (index, written): (usize, &Value),
    key: &ObjectKey,
    error: &SpecError,
) {
    let mut filters = written["filters"].as_array().into_iter().flatten();
    if key.kind != ObjectKind::HttpRoute || !filters.any(|filter| filter["type"] == "ExternalAuth") {
        return;
    }
    let Ok(catch_all) = parse(&json!({}), index, key) else { return };
    let at = rules.partition_point(|rule| rule.index < index);
    let refusing = match widest_matches(written, &error.field) {
        Some(matches) => {
            rules.insert(at, Rule { matches, ..catch_all });
            &mut rules[at..=at]
        }
        None => {
            rules.insert(at, catch_all);
            &mut rules[..]
        }
    };
    for rule in refusing {
        (rule.filters.error, rule.filters.needs_authorizer) = (Some(error.to_string()), true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_rule_with_external_auth_leaves_no_request_to_an_open_rule() {
        let key = ObjectKey {
            kind: ObjectKind::HttpRoute,
            namespace: "shop".parse().unwrap(),
            name: "site".to_owned(),
        };
        let admin = json!({"value": "/admin"});
        for (mut invalid, prefix, is_open_rule_closed) in [
            (json!({"matches": [{"path": admin}], "timeout": "1s"}), "/admin", false),
            (json!({"matches": [{"path": admin, "method": "get"}]}), "/admin", false),
            (json!({"backendRefs": [{"name": "site"}]}), "", false),
            (json!({"match": [{"path": admin}]}), "", true),
            (json!({"matches": [{"paths": admin}]}), "", true),
            (json!({"matches": [{"path": {"type": "RegularExpression", "value": "/admin("}}]}), "", true),
        ] {
            invalid["filters"] = json!([{"type": "ExternalAuth"}]);
            let mut rules = vec![parse(&json!({}), 1, &key).unwrap()];
            fail_closed(&mut rules, (0, &invalid), &key, &parse(&invalid, 0, &key).unwrap_err());
            let refuses = Vec::from_iter(rules.iter().map(|rule| rule.filters.error.is_some()));
            assert_eq!(refuses, [true, is_open_rule_closed], "{invalid}");
            assert_eq!(rules[0].matches[0].path, PathMatch::Prefix(prefix.to_owned()), "{invalid}");
        }
    }
}
