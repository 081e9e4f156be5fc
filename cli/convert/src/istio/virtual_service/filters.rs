//! The filters for a rule's redirect, CORS policy and mirrors.

use super::delegate::MergedRule;
use super::destination;
use crate::field::Field;
use crate::output::Output;
use crate::routes::RouteParent;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// In Envoy, the port is a part of the authority: it stays with the request's, and is replaced with it. In Gateway API, it
/// changes with the scheme.
pub(super) fn redirect(field: &Field<'_>, parent: &RouteParent) -> Option<Value> {
    let (authority, scheme) = (field.get("authority").text(), field.get("scheme").text());
    let with_port = authority
        .and_then(|it| it.rsplit_once(':'))
        .and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let default_port = if parent.gateway().is_some_and(|gateway| gateway.is_https) { 443 } else { 80 };
    let scheme_port = scheme.map_or(default_port, |scheme| if scheme == "https" { 443 } else { 80 });
    field.get("derivePort").accept_if(&["FROM_PROTOCOL_DEFAULT"]);
    let derived = parent.port.filter(|_| field.get("derivePort").accept_if(&["FROM_REQUEST_PORT"]));
    let stated = field.get("port").integer::<u16>().filter(|port| *port > 0).or(derived);
    let request_port = parent.port.filter(|port| *port != default_port);
    if authority.is_none()
        && stated == Some(scheme_port)
        && request_port.is_some_and(|port| port != scheme_port)
    {
        field
            .get("port")
            .warn("replaces the request's port, which Istio keeps if this is the scheme's default");
    }
    let implied = match authority {
        Some(_) => Some(with_port.map_or(scheme_port, |(_, port)| port)),
        None => scheme.and(request_port),
    };
    let redirect = json!({
        "path": field.get("uri").text().map(|path| json!({"type": "ReplaceFullPath", "replaceFullPath": path})),
        "hostname": with_port.map(|(host, _)| host).or(authority).map(str::to_ascii_lowercase),
        "scheme": scheme,
        "port": stated.or(implied),
        "statusCode": field.get("redirectCode").integer::<u16>().filter(|code| *code > 0).unwrap_or(301),
    });
    field.is_set().then(|| json!({"type": "RequestRedirect", "requestRedirect": redirect}))
}

pub(super) fn cors(field: &Field<'_>) -> Option<Value> {
    if !field.is_set() {
        return None;
    }
    field.warn("replaces the application's CORS headers, and answers the preflights of other origins too");
    let listed = field.get("allowOrigins").items();
    let mut origins = if listed.is_empty() { field.get("allowOrigin").texts() } else { Vec::new() };
    for origin in listed {
        origins.extend(origin.get("exact").text().or(origin.get("regex").accept_if(&[".*"]).then_some("*")));
    }
    for origin in origins.extract_if(.., |origin| origin.contains('*') && *origin != "*") {
        field.warn(format!("the origin {origin} is left out: Istio compares it literally"));
    }
    let cors = json!({
        "allowOrigins": set_or_wildcard(origins),
        "allowMethods": set_or_wildcard(field.get("allowMethods").texts()),
        "allowHeaders": set_or_wildcard(field.get("allowHeaders").texts()),
        "exposeHeaders": set_or_wildcard(field.get("exposeHeaders").texts()),
        "maxAge": field.get("maxAge").millis().map(|millis| (millis / 1000).max(1)),
        "allowCredentials": field.get("allowCredentials").flag(),
    });
    Some(json!({"type": "CORS", "cors": cors}))
}

/// The CRD allows no repeated item, and no other item beside `*`.
fn set_or_wildcard(items: Vec<&str>) -> BTreeSet<&str> {
    if items.contains(&"*") { ["*"].into() } else { items.into_iter().collect() }
}

pub(super) fn mirrors<'a>(
    output: &mut Output<'a>,
    rule: &MergedRule<'a>,
    parent: &RouteParent,
) -> Vec<Value> {
    // Protobuf omits a value of 0.
    let share = |field: Field<'_>| field.is_set().then(|| field.get("value").number().unwrap_or(0.0));
    let percent = share(rule.get("mirrorPercentage")).or_else(|| rule.get("mirrorPercent").number());
    let listed = rule
        .get("mirrors")
        .items()
        .into_iter()
        .map(|it| (it.get("destination"), share(it.get("percentage"))));
    let all =
        Some((rule.get("mirror"), percent)).filter(|(field, _)| field.is_set()).into_iter().chain(listed);
    let filter = |(field, percent): (Field<'a>, Option<f64>)| {
        let mut mirror = json!({"backendRef": destination(output, &field, parent)});
        match percent.filter(|percent| *percent != 100.0) {
            Some(percent) if percent.fract() == 0.0 => mirror["percent"] = json!(percent as u64),
            Some(percent) => {
                mirror["fraction"] =
                    json!({"numerator": (percent * 1e4).round() as u64, "denominator": 1_000_000})
            }
            None => {}
        }
        json!({"type": "RequestMirror", "requestMirror": mirror})
    };
    all.map(filter).collect()
}
