//! Writes an access rule as an item of `spec.rules`.

use sealane_route::access::{AccessRule, Authorizer, AuthorizerProtocol, TokenRule};
use serde_json::{Value, json};

pub(crate) fn rule_json(rule: &AccessRule) -> Value {
    let mut fields = fields_json(rule);
    if !rule.names_callers() && (!rule.is_deny() || rule.ports.is_empty()) {
        fields["identities"] = json!(["*"]);
    }
    let mut body = if rule.is_http() { json!({"http": fields}) } else { fields };
    match rule.exceptions() {
        [] => {}
        [exception] => body["except"] = fields_json(exception),
        exceptions => body["exceptAny"] = exceptions.iter().map(fields_json).collect(),
    }
    if rule.is_deny() { json!({"deny": body}) } else { body }
}

fn fields_json(rule: &AccessRule) -> Value {
    json!({
        "identities": rule.identities,
        "clusters": rule.clusters,
        "namespaces": rule.namespaces,
        "ports": rule.ports,
        "methods": rule.methods,
        "paths": rule.paths.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "token": rule.token.as_deref().map(token_json),
        "authorizer": rule.authorizer.as_deref().map(authorizer_json),
    })
}

/// In this crate, a key set is identified by its source: an HTTPS URL, the keys themselves, or an empty text for OIDC discovery.
fn token_json(token: &TokenRule) -> Value {
    let mut fields = json!({"issuer": token.issuer, "audiences": token.audiences, "claims": token.claims});
    match token.key_set.as_str() {
        "" => {}
        uri if uri.starts_with("https://") => fields["jwksUri"] = json!(uri),
        keys => fields["jwks"] = json!(keys),
    }
    fields
}

fn authorizer_json(authorizer: &Authorizer) -> Value {
    let millis = authorizer.timeout.as_millis();
    json!({
        "service": authorizer.service.name.as_str(),
        "namespace": authorizer.service.namespace.as_str(),
        "kind": authorizer.is_import.then_some("ServiceImport"),
        "port": authorizer.port,
        "protocol": if authorizer.protocol == AuthorizerProtocol::Grpc { "GRPC" } else { "HTTP" },
        "timeout": match millis % 1000 { 0 => format!("{}s", millis / 1000), _ => format!("{millis}ms") },
        "pathPrefix": Some(&authorizer.path_prefix).filter(|prefix| !prefix.is_empty()),
        "requestHeaders": authorizer.request_headers,
        "responseHeaders": authorizer.response_headers,
    })
}
