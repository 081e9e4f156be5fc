//! Parses and checks filters. Every text that reaches a message is checked here, so a route cannot forge framing or lines.

use super::rules::{RawBackend, backend_ref};
use super::{BackendRef, ObjectKey, external_auth, read};
use crate::filter::{Cors, Filters, HeaderModifier, Mirror, PathModifier, Redirect, Rewrite, split_origin};
use crate::kind::ObjectKind;
use crate::limits::MAX_MIRRORS;
use crate::validation::{SpecError, ensure, ensure_token};
use serde::Deserialize;
use serde_json::Value;

/// The headers that frame a message or belong to its connection.
const PROTECTED_HEADERS: [&str; 9] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawMirror {
    backend_ref: RawBackend,
    percent: Option<u32>,
    fraction: Option<RawFraction>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFraction {
    numerator: u32,
    denominator: Option<u32>,
}

/// Parses the filters of the rule or backend at `owner`.
pub(super) fn parse(
    written: &[Value],
    owner: &str,
    key: &ObjectKey,
) -> Result<Filters<BackendRef>, SpecError> {
    let mut filters = Filters::default();
    let incompatible =
        |reason| SpecError { is_incompatible: true, ..SpecError::new(format!("{owner}.filters"), reason) };
    for (at, filter) in written.iter().enumerate() {
        let (field, kind) = (format!("{owner}.filters[{at}]"), filter["type"].as_str().unwrap_or_default());
        let name = match (kind, key.kind) {
            ("RequestHeaderModifier", ObjectKind::HttpRoute | ObjectKind::GrpcRoute) => {
                "requestHeaderModifier"
            }
            ("ResponseHeaderModifier", ObjectKind::HttpRoute | ObjectKind::GrpcRoute) => {
                "responseHeaderModifier"
            }
            ("RequestMirror", ObjectKind::HttpRoute | ObjectKind::GrpcRoute) => "requestMirror",
            ("RequestRedirect", ObjectKind::HttpRoute) => "requestRedirect",
            ("URLRewrite", ObjectKind::HttpRoute) => "urlRewrite",
            ("CORS", ObjectKind::HttpRoute) => "cors",
            ("ExternalAuth", ObjectKind::HttpRoute) => {
                // An invalid filter must not drop its rule, whose requests could then match an unprotected one.
                filters.needs_authorizer = true;
                let parsed = external_auth::parse(filter, &field, key).and_then(|authorizer| {
                    let is_first = filters.external_auth.replace(Box::new(authorizer)).is_none();
                    ensure(is_first, &field, "ExternalAuth may appear only once")
                });
                filters.error = parsed.err().map(|error| error.to_string()).or(filters.error);
                continue;
            }
            _ => {
                filters.error = Some(format!("{field}.type: the filter {kind:?} is not supported"));
                continue;
            }
        };
        let has_only_its_field =
            filter.get(name).is_some() && filter.as_object().is_some_and(|all| all.len() == 2);
        ensure(
            has_only_its_field,
            &field,
            format!("a filter of type {kind} has the field {name}, and no other"),
        )?;
        let (value, field) = (&filter[name], format!("{field}.{name}"));
        let is_repeated = match name {
            "requestHeaderModifier" => {
                filters.request_headers.replace(header_modifier(value, &field)?).is_some()
            }
            "responseHeaderModifier" => {
                filters.response_headers.replace(header_modifier(value, &field)?).is_some()
            }
            "requestRedirect" => filters.redirect.replace(redirect(value, &field)?).is_some(),
            "urlRewrite" => filters.rewrite.replace(rewrite(value, &field)?).is_some(),
            "cors" => filters.cors.replace(cors(value, &field)?).is_some(),
            _ => {
                ensure(
                    filters.mirrors.len() < MAX_MIRRORS,
                    &field,
                    format!("at most {MAX_MIRRORS} mirrors are allowed"),
                )?;
                filters.mirrors.push(mirror(value, &field, key)?);
                false
            }
        };
        if is_repeated {
            return Err(incompatible(format!("{kind} may appear only once")));
        }
    }
    if filters.redirect.is_some() && filters.rewrite.is_some() {
        return Err(incompatible("RequestRedirect and URLRewrite exclude each other".to_owned()));
    }
    Ok(filters)
}

fn header_modifier(value: &Value, field: &str) -> Result<HeaderModifier, SpecError> {
    let modifier: HeaderModifier = read(value, field)?;
    let headers = || modifier.set.iter().chain(&modifier.add);
    for (list, entries) in [("set", &modifier.set), ("add", &modifier.add)] {
        for (at, header) in entries.iter().enumerate() {
            ensure_token(&header.name, &format!("{field}.{list}[{at}].name"))?;
        }
    }
    check_names(&modifier.remove, &format!("{field}.remove"))?;
    for name in headers().map(|header| &header.name).chain(&modifier.remove) {
        let hint = if name.eq_ignore_ascii_case("host") { "; use URLRewrite" } else { "" };
        let is_free = !PROTECTED_HEADERS.iter().any(|protected| name.eq_ignore_ascii_case(protected));
        ensure(is_free, field, format!("a filter cannot change the header {name}{hint}"))?;
    }
    for header in headers() {
        let is_text = header.value.bytes().all(|byte| byte == b'\t' || !byte.is_ascii_control());
        ensure(is_text, field, format!("the value of {} has a control character", header.name))?;
    }
    Ok(modifier)
}

fn check_names(names: &[String], field: &str) -> Result<(), SpecError> {
    names.iter().enumerate().try_for_each(|(at, name)| ensure_token(name, &format!("{field}[{at}]")))
}

pub(super) fn check_path(path: &str, field: &str) -> Result<(), SpecError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@/%".contains(&byte);
    ensure(path.starts_with('/'), field, format!("{path:?} must begin with /"))?;
    ensure(
        path.bytes().all(is_allowed),
        field,
        format!("{path:?} has a character that a path must percent-encode"),
    )
}

fn check_url(hostname: Option<&str>, path: Option<&PathModifier>, field: &str) -> Result<(), SpecError> {
    let is_host = |host: &str| {
        !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-.".contains(&b))
    };
    ensure(hostname.is_none_or(is_host), &format!("{field}.hostname"), "must be a host name without a port")?;
    match path {
        Some(
            PathModifier::ReplaceFullPath { replace_full_path: path }
            | PathModifier::ReplacePrefixMatch { replace_prefix_match: path },
        ) if !path.is_empty() => check_path(path, &format!("{field}.path")),
        _ => Ok(()),
    }
}

fn redirect(value: &Value, field: &str) -> Result<Redirect, SpecError> {
    let redirect: Redirect = read(value, field)?;
    check_url(redirect.hostname.as_deref(), redirect.path.as_ref(), field)?;
    let is_scheme = matches!(redirect.scheme.as_deref(), None | Some("http" | "https"));
    ensure(is_scheme, &format!("{field}.scheme"), "must be http or https")?;
    ensure(redirect.port != Some(0), &format!("{field}.port"), "must be at least 1")?;
    let is_redirect = matches!(redirect.status_code, None | Some(301..=303 | 307 | 308));
    ensure(is_redirect, &format!("{field}.statusCode"), "must be 301, 302, 303, 307 or 308")?;
    Ok(redirect)
}

fn rewrite(value: &Value, field: &str) -> Result<Rewrite, SpecError> {
    let rewrite: Rewrite = read(value, field)?;
    check_url(rewrite.hostname.as_deref(), rewrite.path.as_ref(), field)?;
    Ok(rewrite)
}

fn cors(value: &Value, field: &str) -> Result<Cors, SpecError> {
    let cors: Cors = read(value, field)?;
    for origin in cors.allow_origins.iter().filter(|origin| *origin != "*") {
        let reason = format!("{origin:?} is not an origin such as https://shop.example");
        ensure(split_origin(origin).is_some(), &format!("{field}.allowOrigins"), reason)?;
    }
    check_names(&cors.allow_methods, &format!("{field}.allowMethods"))?;
    check_names(&cors.allow_headers, &format!("{field}.allowHeaders"))?;
    check_names(&cors.expose_headers, &format!("{field}.exposeHeaders"))?;
    Ok(cors)
}

fn mirror(value: &Value, field: &str, key: &ObjectKey) -> Result<Mirror<BackendRef>, SpecError> {
    let raw: RawMirror = read(value, field)?;
    let extra = ["weight", "filters"].into_iter().find(|name| value["backendRef"].get(name).is_some());
    if let Some(name) = extra {
        return Err(SpecError::new(
            format!("{field}.backendRef.{name}"),
            "is not a field of a mirror's backend",
        ));
    }
    let (part, whole) = match (raw.percent, raw.fraction) {
        (Some(_), Some(_)) => return Err(SpecError::new(field, "percent and fraction exclude each other")),
        (None, Some(fraction)) => (fraction.numerator, fraction.denominator.unwrap_or(100)),
        (percent, None) => (percent.unwrap_or(100), 100),
    };
    ensure(whole > 0 && part <= whole, field, "the share must be from 0 to 100 %")?;
    let per_million = (u64::from(part) * 1_000_000 / u64::from(whole)) as u32;
    Ok(Mirror { backend: backend_ref(&raw.backend_ref, &format!("{field}.backendRef"), key)?, per_million })
}
