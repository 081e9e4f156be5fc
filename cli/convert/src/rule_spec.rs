//! Makes the item of `spec.rules` for an access rule.

use sealane_route::access::{AccessRule, Authorizer, AuthorizerKind, HeaderMatch, TokenLocation, TokenRule};
use sealane_route::spec::{
    AccessRuleSpec, AuthorizerSpec, HeaderMatchSpec, Port, TokenLocationSpec, TokenSpec,
};

/// The `key_set` of the cluster's own issuer.
pub(crate) const CLUSTER_KEYS: &str = "cluster";

pub(crate) fn rule_spec(rule: &AccessRule, is_for_gateway: bool) -> AccessRuleSpec {
    let mut spec = conditions(rule);
    if is_for_gateway {
        if spec == AccessRuleSpec::default() && !rule.is_http() {
            spec.addresses = ["0.0.0.0/0", "::/0"].into_iter().map(str::to_owned).collect();
        }
    } else if !rule.names_callers() && (!rule.is_deny() || rule.ports.is_empty()) {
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
        hosts: rule.hosts.iter().map(ToString::to_string).collect(),
        addresses: rule.addresses.iter().map(ToString::to_string).collect(),
        headers: rule.headers.iter().cloned().map(header_spec).collect(),
        token: rule.token.as_deref().map(token_spec),
        authorizer: rule.authorizer.as_deref().map(authorizer_spec),
        ..AccessRuleSpec::default()
    }
}

fn header_spec(HeaderMatch { name, values, not_values }: HeaderMatch) -> HeaderMatchSpec {
    HeaderMatchSpec { name: Some(name), values: values.into(), not_values: not_values.into() }
}

fn location_spec(location: TokenLocation) -> TokenLocationSpec {
    let none = TokenLocationSpec::default();
    match location {
        TokenLocation::Header { name, prefix } => TokenLocationSpec {
            header: Some(name),
            prefix: Some(prefix).filter(|prefix| !prefix.is_empty()),
            ..none
        },
        TokenLocation::Cookie(name) => TokenLocationSpec { cookie: Some(name), ..none },
        TokenLocation::QueryParameter(name) => TokenLocationSpec { query_parameter: Some(name), ..none },
    }
}

/// In this crate, a key set is identified by its source: a URL, the keys themselves, [`CLUSTER_KEYS`], or an empty text for OIDC
/// discovery. A token without audiences stands for any.
fn token_spec(token: &TokenRule) -> TokenSpec {
    let claims = token.claims.iter().map(|(name, values)| (name.clone(), values.clone().into()));
    let mut spec = TokenSpec {
        issuer: Some(token.issuer.clone()),
        audiences: token.audiences.clone().into(),
        claims: (!token.claims.is_empty()).then(|| claims.collect()),
        any_audience: token.audiences.is_empty().then_some(true),
        optional: token.is_optional.then_some(true),
        from: token.source.locations.iter().cloned().map(location_spec).collect(),
        from_authorizer: token.source.is_from_authorizer.then_some(true),
        claim_headers: Some(token.claim_headers.clone()).filter(|headers| !headers.is_empty()),
        payload_header: token.payload_header.clone(),
        ..TokenSpec::default()
    };
    match token.key_set.as_str() {
        "" => spec.allow_plaintext_jwks = token.issuer.starts_with("http://").then_some(true),
        uri if uri.starts_with("https://") => spec.jwks_uri = Some(uri.to_owned()),
        uri if uri.starts_with("http://") => {
            (spec.jwks_uri, spec.allow_plaintext_jwks) = (Some(uri.to_owned()), Some(true))
        }
        CLUSTER_KEYS => spec.cluster_keys = Some(true),
        keys => spec.jwks = Some(keys.to_owned()),
    }
    spec
}

fn authorizer_spec(authorizer: &Authorizer) -> AuthorizerSpec {
    let millis = authorizer.timeout.as_millis();
    let service = (authorizer.kind != AuthorizerKind::Pod).then_some(&authorizer.service);
    AuthorizerSpec {
        service: service.map(|service| service.name.to_string()),
        namespace: service.map(|service| service.namespace.to_string()),
        kind: Some(authorizer.kind).filter(|kind| *kind != AuthorizerKind::Service),
        port: Some(Port(authorizer.port)),
        protocol: Some(authorizer.protocol),
        timeout: Some(match millis % 1000 {
            0 => format!("{}s", millis / 1000),
            _ => format!("{millis}ms"),
        }),
        path_prefix: Some(authorizer.path_prefix.clone()).filter(|prefix| !prefix.is_empty()),
        request_headers: authorizer.request_headers.clone().into(),
        response_headers: authorizer.response_headers.clone().into(),
        client_headers: authorizer.client_headers.clone().into(),
        ..AuthorizerSpec::default()
    }
}
