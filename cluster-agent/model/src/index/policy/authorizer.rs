//! Parses the `authorizer` of a rule.

use super::fields::{Fields, ValueError, port};
use crate::index::FieldError;
use sealane_core::name::{Namespace, ServiceKey, ServiceName};
use sealane_core::time::{Millis, parse_duration};
use sealane_route::access::{Authorizer, AuthorizerProtocol, PathPattern, is_authorizer_header};
use std::time::Duration;

/// Parses an authorizer of a policy in `namespace`.
pub(super) fn parse_authorizer(
    fields: &Fields<'_>,
    namespace: &Namespace,
    policy_created: Millis,
) -> Result<Authorizer, FieldError> {
    fields.allow_only(&[
        &["service", "namespace", "kind", "port", "protocol", "timeout"],
        &["pathPrefix", "requestHeaders", "responseHeaders"],
    ])?;
    let name = fields.scalar("service", |name: &str| {
        let hint =
            if name.contains(['.', '/']) { "; write only the name here, and set `namespace`" } else { "" };
        ServiceName::parse(name).map_err(|error| format!("{error}{hint}"))
    })?;
    let name = name.ok_or_else(|| fields.missing("service", "name a Service or a ServiceImport"))?;
    let namespace =
        fields.scalar("namespace", |name: &str| Namespace::parse(name))?.unwrap_or_else(|| namespace.clone());
    let protocol = fields
        .scalar("protocol", protocol)?
        .ok_or_else(|| fields.missing("protocol", "write GRPC or HTTP"))?;
    if protocol == AuthorizerProtocol::Grpc {
        fields.forbid(&["pathPrefix"], "is only for the protocol HTTP; remove it")?;
    }
    Ok(Authorizer {
        service: ServiceKey { namespace, name },
        is_import: fields.scalar("kind", is_import)?.unwrap_or(false),
        port: fields
            .scalar("port", port)?
            .ok_or_else(|| fields.missing("port", "name a port of the service"))?,
        protocol,
        timeout: fields.scalar("timeout", timeout)?.unwrap_or(Authorizer::DEFAULT_TIMEOUT),
        path_prefix: fields.scalar("pathPrefix", path_prefix)?.unwrap_or_default(),
        request_headers: headers(fields, "requestHeaders")?,
        response_headers: headers(fields, "responseHeaders")?,
        policy_created,
    })
}

fn is_import(kind: &str) -> Result<bool, ValueError> {
    match kind {
        "Service" => Ok(false),
        "ServiceImport" => Ok(true),
        _ => Err(ValueError::Expected("Service or ServiceImport")),
    }
}

fn protocol(text: &str) -> Result<AuthorizerProtocol, ValueError> {
    match text {
        "GRPC" => Ok(AuthorizerProtocol::Grpc),
        "HTTP" => Ok(AuthorizerProtocol::Http),
        _ => Err(ValueError::Expected("GRPC or HTTP")),
    }
}

fn timeout(text: &str) -> Result<Duration, ValueError> {
    let timeout =
        parse_duration(text).ok().filter(|time| !time.is_zero() && *time <= Authorizer::MAX_TIMEOUT);
    timeout.ok_or(ValueError::Expected("a duration from 1ms to 10s in whole numbers, such as 500ms"))
}

fn path_prefix(text: String) -> Result<String, ValueError> {
    let is_path = PathPattern::parse(&text).is_ok() && !text.ends_with('*');
    is_path.then_some(text).ok_or(ValueError::Expected(
        "a path such as /check, with at most 1024 letters, digits and /-._~!$&'()+,=:@",
    ))
}

/// Reads header names in any case. Each is kept once, so that no header is copied twice.
fn headers(fields: &Fields<'_>, list: &str) -> Result<Vec<String>, FieldError> {
    let mut names = fields.list(list, |name: &str| {
        Some(name.to_ascii_lowercase()).filter(|name| is_authorizer_header(name)).ok_or(ValueError::Expected(
            "a header name with at most 256 letters, digits and -_. that is not Host, a framing or connection header, \
             or the header with the caller's identity",
        ))
    })?;
    let mut seen = std::collections::BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    Ok(names)
}
