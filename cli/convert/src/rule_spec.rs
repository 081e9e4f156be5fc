//! Makes the item of `spec.rules` for an access rule.

use sealane_route::access::{AccessRule, Authorizer, TokenRule};
use sealane_route::spec::{AccessRuleSpec, AuthorizerKind, AuthorizerSpec, Port, TokenSpec};

pub(crate) fn rule_spec(rule: &AccessRule) -> AccessRuleSpec {
    let mut spec = conditions(rule);
    if !rule.names_callers() && (!rule.is_deny() || rule.ports.is_empty()) {
        spec.identities = vec!["*".to_owned()].into();
    }
    if rule.is_http() {
        spec = AccessRuleSpec { http: Some(Box::new(spec)), ..AccessRuleSpec::default() };
    }
    match rule.exceptions() {
        [exception] => spec.except = Some(Box::new(conditions(exception))),
        exceptions => spec.except_any = exceptions.iter().map(conditions).collect(),
    }
    if rule.is_deny() {
        AccessRuleSpec { deny: Some(Box::new(spec)), ..AccessRuleSpec::default() }
    } else {
        spec
    }
}

fn conditions(rule: &AccessRule) -> AccessRuleSpec {
    AccessRuleSpec {
        identities: rule.identities.clone().into(),
        clusters: rule.clusters.clone().into(),
        namespaces: rule.namespaces.clone().into(),
        ports: rule.ports.iter().copied().map(Port).collect(),
        methods: rule.methods.clone().into(),
        paths: rule.paths.iter().map(ToString::to_string).collect(),
        token: rule.token.as_deref().map(token_spec),
        authorizer: rule.authorizer.as_deref().map(authorizer_spec),
        ..AccessRuleSpec::default()
    }
}

/// In this crate, a key set is identified by its source: an HTTPS URL, the keys themselves, or an empty text for OIDC discovery.
fn token_spec(token: &TokenRule) -> TokenSpec {
    let claims = token.claims.iter().map(|(name, values)| (name.clone(), values.clone().into()));
    let mut spec = TokenSpec {
        issuer: Some(token.issuer.clone()),
        audiences: token.audiences.clone().into(),
        claims: (!token.claims.is_empty()).then(|| claims.collect()),
        ..TokenSpec::default()
    };
    match token.key_set.as_str() {
        "" => {}
        uri if uri.starts_with("https://") => spec.jwks_uri = Some(uri.to_owned()),
        keys => spec.jwks = Some(keys.to_owned()),
    }
    spec
}

fn authorizer_spec(authorizer: &Authorizer) -> AuthorizerSpec {
    let millis = authorizer.timeout.as_millis();
    AuthorizerSpec {
        service: Some(authorizer.service.name.to_string()),
        namespace: Some(authorizer.service.namespace.to_string()),
        kind: authorizer.is_import.then_some(AuthorizerKind::ServiceImport),
        port: Some(Port(authorizer.port)),
        protocol: Some(authorizer.protocol),
        timeout: Some(match millis % 1000 {
            0 => format!("{}s", millis / 1000),
            _ => format!("{millis}ms"),
        }),
        path_prefix: Some(authorizer.path_prefix.clone()).filter(|prefix| !prefix.is_empty()),
        request_headers: authorizer.request_headers.clone().into(),
        response_headers: authorizer.response_headers.clone().into(),
    }
}
