//! Checks the values of a rule's `authorizer`.

use sealane_core::name::{Namespace, ServiceKey, ServiceName};
use sealane_core::time::{Millis, parse_duration};
use sealane_route::access::{Authorizer, AuthorizerProtocol, PathPattern, is_authorizer_header};
use sealane_route::spec::{AuthorizerKind, AuthorizerSpec, FieldPath, ValueError};
use sealane_route::validation::SpecError;
use std::time::Duration;

/// Parses an authorizer of a policy in `policy_namespace`.
pub(super) fn parse_authorizer(
    path: &FieldPath,
    spec: &AuthorizerSpec,
    policy_namespace: &Namespace,
    policy_created: Millis,
) -> Result<Authorizer, SpecError> {
    let AuthorizerSpec {
        service,
        namespace,
        kind,
        port,
        protocol,
        timeout,
        path_prefix,
        request_headers,
        response_headers,
    } = spec;
    let name = path.parse("service", service.as_deref(), |name| {
        let hint =
            if name.contains(['.', '/']) { "; write only the name here, and set `namespace`" } else { "" };
        ServiceName::parse(name).map_err(|error| format!("{error}{hint}"))
    })?;
    let name = name.ok_or_else(|| path.missing("service", "name a Service or a ServiceImport"))?;
    let namespace = path.parse("namespace", namespace.as_deref(), Namespace::parse)?;
    let protocol = protocol.ok_or_else(|| path.missing("protocol", "write GRPC or HTTP"))?;
    if protocol == AuthorizerProtocol::Grpc && path_prefix.is_some() {
        return Err(path.field("pathPrefix").error("is only for the protocol HTTP; remove it"));
    }
    Ok(Authorizer {
        service: ServiceKey { namespace: namespace.unwrap_or_else(|| policy_namespace.clone()), name },
        is_import: *kind == Some(AuthorizerKind::ServiceImport),
        port: port.ok_or_else(|| path.missing("port", "name a port of the service"))?.0,
        protocol,
        timeout: path
            .parse("timeout", timeout.as_deref(), parse_timeout)?
            .unwrap_or(Authorizer::DEFAULT_TIMEOUT),
        path_prefix: path.parse("pathPrefix", path_prefix.as_deref(), parse_path_prefix)?.unwrap_or_default(),
        request_headers: headers(path, "requestHeaders", request_headers)?,
        response_headers: headers(path, "responseHeaders", response_headers)?,
        policy_created,
    })
}

fn parse_timeout(text: &str) -> Result<Duration, ValueError> {
    let timeout =
        parse_duration(text).ok().filter(|time| !time.is_zero() && *time <= Authorizer::MAX_TIMEOUT);
    timeout.ok_or(ValueError::Expected("a duration from 1ms to 10s in whole numbers, such as 500ms"))
}

fn parse_path_prefix(text: &str) -> Result<String, ValueError> {
    let is_path = PathPattern::parse(text).is_ok() && !text.ends_with('*');
    is_path.then(|| text.to_owned()).ok_or(ValueError::Expected(
        "a path such as /check, with at most 1024 letters, digits and /-._~!$&'()+,=:@",
    ))
}

/// Reads header names in any case. Each is kept once, so that no header is copied twice.
fn headers(path: &FieldPath, field: &str, written: &[String]) -> Result<Vec<String>, SpecError> {
    let mut names = path.parse_each(field, written, |name| {
        Some(name.to_ascii_lowercase()).filter(|name| is_authorizer_header(name)).ok_or(ValueError::Expected(
            "a header name with at most 256 letters, digits and -_. that is not Host, a framing or connection header, \
             or the header with the caller's identity",
        ))
    })?;
    let mut seen = std::collections::BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    Ok(names)
}
