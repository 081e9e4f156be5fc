//! Describes rules and settings in words, for `sealane routes`, `sealane policies` and the web UI.
//!
//! Invariant: as in [`crate::redact`], headers, query parameters and claims appear only by name, and URLs without credentials.

mod access;
mod policy;

pub use access::describe_access;

use crate::filter::{Filters, HeaderModifier, PathModifier};
use crate::kind::ObjectKind;
use crate::matches::{PathMatch, RequestMatch, ValueMatch};
use crate::object::{BackendRef, ObjectContent, ParentRef, RoutingObject};
use crate::table::{Retry, Rule, WeightedBackend};
use std::fmt::Display;

/// One line for the parents, and one for each valid rule or setting.
#[must_use]
pub fn describe_object(object: &RoutingObject) -> Vec<String> {
    let mut lines = Vec::from_iter(labelled("applies to", object.parents.iter().map(parent)));
    match &object.content {
        Ok(ObjectContent::Rules(rules)) => {
            lines.extend(rules.iter().map(|one| rule(one, object.meta.key.kind)))
        }
        Ok(ObjectContent::Policy(spec)) => lines.extend(policy::settings(spec)),
        Err(_) => {}
    }
    lines
}

/// Formats a share from 0 to 1, such as `33.3 %`. Only 0 is shown as `0 %`.
pub(crate) fn percent(share: f64) -> String {
    let scale = if share < 0.001 { 1e6 } else { 10.0 };
    format!("{} %", (share * 100.0 * scale).round() / scale)
}

fn join(items: impl IntoIterator<Item = impl Display>, separator: &str) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(separator)
}

/// `label a, b`; `None` without items.
fn labelled(label: &str, items: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let items = join(items, ", ");
    (!items.is_empty()).then(|| format!("{label} {items}"))
}

fn parent(parent: &ParentRef) -> String {
    match parent.port.map(|port| port.to_string()).or_else(|| parent.section_name.clone()) {
        Some(port) => format!("{} port {port}", parent.target),
        None => parent.target.to_string(),
    }
}

fn rule(rule: &Rule<BackendRef>, kind: ObjectKind) -> String {
    let name = rule.name.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
    let traffic = match kind.is_http() {
        true => join(rule.matches.iter().map(describe_match), " or "),
        false => labelled("server name", &rule.server_names).unwrap_or_else(|| "all connections".to_owned()),
    };
    let weighted = |weighted: &WeightedBackend<BackendRef>| {
        let mut text = backend(&weighted.backend);
        if rule.backends.len() > 1 || weighted.weight == 0 {
            text = format!("{} {text}", percent(rule.share_of(weighted)));
        }
        match filters(&weighted.filters).as_slice() {
            [] => text,
            own => format!("{text} ({})", own.join("; ")),
        }
    };
    let mut actions = match (rule.backends.as_slice(), &rule.filters.redirect) {
        ([], Some(_)) => Vec::new(),
        ([], None) => vec!["no backend".to_owned()],
        (backends, _) => vec![join(backends.iter().map(weighted), ", ")],
    };
    actions.extend(filters(&rule.filters));
    for (label, timeout) in
        [("timeout", &rule.timeouts.request), ("timeout per attempt", &rule.timeouts.backend_request)]
    {
        actions.extend(labelled(label, timeout.iter().filter(|timeout| timeout.non_zero().is_some())));
    }
    actions.extend(rule.retry.as_ref().map(retry));
    format!("rules[{}]{name}: {traffic} -> {}", rule.index, actions.join("; "))
}

/// The conditions of one match, such as `GET and prefix /api`.
#[must_use]
pub fn describe_match(conditions: &RequestMatch) -> String {
    let value = |value: &ValueMatch| match value {
        ValueMatch::Exact(text) => text.clone(),
        ValueMatch::Regex(pattern) => format!("regex {}", pattern.as_str()),
    };
    let mut parts = Vec::from_iter(conditions.method.clone());
    match &conditions.path {
        PathMatch::Value(path) => parts.push(format!("path {}", value(path))),
        PathMatch::Prefix(prefix) => parts.extend(labelled("prefix", [prefix])),
        PathMatch::Grpc { service, method } => {
            parts.extend(labelled("service", service.iter().map(value)));
            parts.extend(labelled("method", method.iter().map(value)));
        }
    }
    parts.extend(conditions.headers.iter().map(|(name, _)| format!("header {name}")));
    parts.extend(conditions.query.iter().map(|(name, _)| format!("query parameter {name}")));
    if parts.is_empty() { "all requests".to_owned() } else { parts.join(" and ") }
}

fn backend(backend: &BackendRef) -> String {
    backend
        .target
        .as_ref()
        .map_or_else(|_| "an invalid backend".to_owned(), |target| format!("{target}:{}", backend.port))
}

fn retry(retry: &Retry) -> String {
    let count = match retry.attempts.unwrap_or(1) {
        1 => "1 retry".to_owned(),
        count => format!("{count} retries"),
    };
    join(
        [Some(count), labelled("on", &retry.codes), labelled("after", &retry.backoff)].into_iter().flatten(),
        " ",
    )
}

fn filters(filters: &Filters<BackendRef>) -> Vec<String> {
    let mut parts = Vec::new();
    let location = |host: &Option<String>, path: &Option<PathModifier>| {
        let path = path.as_ref().map(|path| match path {
            PathModifier::ReplaceFullPath { replace_full_path: path } => {
                format!("path /{}", path.trim_start_matches('/'))
            }
            PathModifier::ReplacePrefixMatch { replace_prefix_match: path } => {
                format!("prefix /{}", path.trim_start_matches('/'))
            }
        });
        Vec::from_iter(labelled("host", host).into_iter().chain(path))
    };
    if let Some(redirect) = &filters.redirect {
        let mut changes = Vec::from_iter(redirect.scheme.clone());
        changes.extend(
            location(&redirect.hostname, &redirect.path).into_iter().chain(labelled("port", redirect.port)),
        );
        let changes = labelled(" to", changes).unwrap_or_default();
        parts.push(format!("redirect {}{changes}", redirect.status_code.unwrap_or(302)));
    }
    parts.extend(labelled(
        "rewrite to",
        filters.rewrite.iter().flat_map(|to| location(&to.hostname, &to.path)),
    ));
    for (message, modifier) in
        [("request", &filters.request_headers), ("response", &filters.response_headers)]
    {
        let Some(HeaderModifier { set, add, remove }) = modifier else { continue };
        parts.extend(labelled(&format!("set {message} header"), set.iter().map(|header| &header.name)));
        parts.extend(labelled(&format!("add {message} header"), add.iter().map(|header| &header.name)));
        parts.extend(labelled(&format!("remove {message} header"), remove));
    }
    parts.extend(filters.cors.as_ref().map(|_| "CORS".to_owned()));
    for mirror in &filters.mirrors {
        parts.push(format!(
            "mirror {} to {}",
            percent(f64::from(mirror.per_million) / 1e6),
            backend(&mirror.backend)
        ));
    }
    parts.extend(filters.error.as_ref().map(|_| "an unsupported filter".to_owned()));
    parts
}
