//! Checks the values of a rule's `authorizer`.

use sealane_core::name::{Namespace, ServiceKey, ServiceName};
use sealane_core::net::ports::WORKER_PORTS;
use sealane_core::time::{Millis, parse_duration};
use sealane_route::access::{
    Authorizer, AuthorizerKind, AuthorizerProtocol, PathPattern, is_authorizer_header,
};
use sealane_route::spec::{AuthorizerSpec, FieldPath, ValueError};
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
        path: check_path,
        admit_statuses,
        request_headers,
        response_headers,
        client_headers,
    } = spec;
    let kind = kind.unwrap_or(AuthorizerKind::Service);
    if kind == AuthorizerKind::Pod {
        let of_service = [("service", service.is_some()), ("namespace", namespace.is_some())];
        path.forbid(&of_service, "is beside kind: Pod, which needs only a port; remove it")?;
        if port.is_some_and(|port| WORKER_PORTS.contains(&port.0)) {
            return Err(path.field("port").error("is a port of the proxy itself"));
        }
    }
    let service = service.as_deref().or((kind == AuthorizerKind::Pod).then_some(Authorizer::LOCALHOST));
    let name = path.parse("service", service, |name| {
        let hint =
            if name.contains(['.', '/']) { "; write only the name here, and set `namespace`" } else { "" };
        ServiceName::parse(name).map_err(|error| format!("{error}{hint}"))
    })?;
    let name = name.ok_or_else(|| path.missing("service", "name a Service or a ServiceImport"))?;
    let namespace = path.parse("namespace", namespace.as_deref(), Namespace::parse)?;
    let protocol = protocol.ok_or_else(|| path.missing("protocol", "write GRPC or HTTP"))?;
    let of_http = [
        ("pathPrefix", path_prefix.is_some()),
        ("path", check_path.is_some()),
        ("admitStatuses", !admit_statuses.is_empty()),
    ];
    if protocol == AuthorizerProtocol::Grpc {
        path.forbid(&of_http, "is only for the protocol HTTP; remove it")?;
    } else if path_prefix.is_some() {
        path.forbid(&of_http[1..2], "is beside pathPrefix; remove one of them")?;
    }
    if !admit_statuses.iter().all(|status| (200..300).contains(status)) {
        return Err(path.field("admitStatuses").error("must be from 200 to 299"));
    }
    let may_set_any = protocol == AuthorizerProtocol::Grpc;
    Ok(Authorizer {
        service: ServiceKey { namespace: namespace.unwrap_or_else(|| policy_namespace.clone()), name },
        kind,
        port: port.ok_or_else(|| path.missing("port", "name a port of the service"))?.0,
        protocol,
        timeout: path
            .parse("timeout", timeout.as_deref(), parse_timeout)?
            .unwrap_or(Authorizer::DEFAULT_TIMEOUT),
        path_prefix: path.parse("pathPrefix", path_prefix.as_deref(), parse_path)?.unwrap_or_default(),
        path: path.parse("path", check_path.as_deref(), parse_path)?.unwrap_or_default(),
        admit_statuses: admit_statuses.to_vec(),
        request_headers: headers(path, "requestHeaders", request_headers, false)?,
        response_headers: headers(path, "responseHeaders", response_headers, may_set_any)?,
        client_headers: headers(path, "clientHeaders", client_headers, false)?,
        policy_created,
    })
}

fn parse_timeout(text: &str) -> Result<Duration, ValueError> {
    let timeout =
        parse_duration(text).ok().filter(|time| !time.is_zero() && *time <= Authorizer::MAX_TIMEOUT);
    timeout.ok_or(ValueError::Expected("a duration from 1ms to 10s in whole numbers, such as 500ms"))
}

fn parse_path(text: &str) -> Result<String, ValueError> {
    let is_path = PathPattern::parse(text).is_ok() && text.is_ascii() && !text.contains('*');
    is_path.then(|| text.to_owned()).ok_or(ValueError::Expected(
        "a path such as /check, with at most 1024 letters, digits and /-._~!$&'()+,=:@",
    ))
}

/// Reads the name of a header that a policy may copy or set, in any case.
pub(super) fn header_name(name: &str) -> Result<String, ValueError> {
    Some(name.to_ascii_lowercase()).filter(|name| is_authorizer_header(name)).ok_or(ValueError::Expected(
        "a header name with at most 256 letters, digits and -_. that is not Host, a framing or connection header, \
         or the header with the caller's identity",
    ))
}

/// Each name is kept once, so that no header is copied twice.
fn headers(
    path: &FieldPath,
    field: &str,
    written: &[String],
    allows_any: bool,
) -> Result<Vec<String>, SpecError> {
    let mut names = path.parse_each(field, written, |name| match name {
        Authorizer::ANY_HEADER if allows_any => Ok(name.to_owned()),
        _ => header_name(name),
    })?;
    let mut seen = std::collections::BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    Ok(names)
}
