use super::super::tests::reduce;
use super::*;
use sealane_core::name::ServiceKey;
use sealane_jwt::testing::TestKey;
use sealane_route::access::AuthorizerKind;
use sealane_route::access::{Authorizer, AuthorizerProtocol};
use serde_json::json;
use std::time::Duration;

const ISSUER: &str = "https://login.example.com";
const PEM: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

fn parse(rule: &Value) -> Result<AccessRule, SpecError> {
    RuleParser::new(&Namespace::parse("shop").unwrap(), Millis(0)).parse(&FieldPath::default(), rule)
}

fn merged(mut object: Value, fields: Value) -> Value {
    object.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    object
}

fn token(fields: Value) -> Value {
    json!({"http": {"ports": [80], "token": merged(json!({"issuer": ISSUER, "audiences": ["cart"]}), fields)}})
}

fn authorizer(fields: Value) -> Value {
    let required = json!({"service": "opa", "port": 9191, "protocol": "HTTP"});
    json!({"http": {"ports": [80], "authorizer": merged(required, fields)}})
}

#[test]
fn deny_has_the_conditions_of_an_allow_rule_and_exceptions() {
    let (ops, login) = (json!({"namespaces": ["ops"]}), token(json!({"claims": {"a.b": ["c"]}})));
    let admin = json!({"http": {"ports": [80], "paths": ["/admin/*"]}});
    let deny = |denied: &Value, exceptions: &[&Value]| {
        let exceptions = exceptions.iter().map(|rule| parse(rule).unwrap()).collect();
        Ok(AccessRule { action: RuleAction::Deny { exceptions }, ..parse(denied).unwrap() })
    };
    assert_eq!(parse(&json!({"deny": ops})), deny(&ops, &[]));
    assert_eq!(parse(&json!({"deny": {"http": admin["http"], "except": ops}})), deny(&admin, &[&ops]));
    let port = json!({"ports": [80]});
    let any = json!({"deny": {"http": port, "exceptAny": [ops, login["http"]]}});
    assert_eq!(parse(&any), deny(&port, &[&ops, &login]));
    let parsed = parse(&login).unwrap().token.unwrap();
    assert_eq!(
        json!([parsed.issuer, parsed.audiences, parsed.claims]),
        json!([ISSUER, ["cart"], {"a.b": ["c"]}])
    );
}

#[test]
fn key_set_id_differs_by_namespace_and_source() {
    let (jwks, uri) = (TestKey::generate("ES256", "a").jwks(), "https://[::1]:8443/keys?p=1");
    let inline = KeySource::Inline { jwks: sealane_jwt::KeySet::parse(jwks.as_bytes()).unwrap().to_json() };
    let mut ids = std::collections::BTreeSet::new();
    for (fields, source) in [
        (json!({}), KeySource::Discovery { issuer: ISSUER.into(), ca_bundle: None }),
        (
            json!({"caBundle": PEM}),
            KeySource::Discovery { issuer: ISSUER.into(), ca_bundle: Some(PEM.into()) },
        ),
        (json!({"jwksUri": ISSUER}), KeySource::Uri { uri: ISSUER.into(), ca_bundle: None }),
        (json!({"issuer": "me", "jwksUri": uri}), KeySource::Uri { uri: uri.into(), ca_bundle: None }),
        (json!({"issuer": "me", "jwks": jwks}), inline),
    ] {
        for (name, is_new) in [("shop/a", true), ("shop/b", false), ("pay/a", true)] {
            let (_, policy, _) = reduce(name, json!({"rules": [token(fields.clone())]}));
            let id = policy.rules()[0].token.as_ref().unwrap().key_set.clone();
            assert_eq!(policy.key_sources, BTreeMap::from([(id.clone(), source.clone())]));
            assert_eq!(ids.insert(id), is_new, "{name} {fields}");
        }
    }
}

#[test]
fn key_sources_are_limited_and_an_invalid_policy_has_none() {
    let sources = |count: usize| {
        let rules: Vec<_> = (0..count).map(|n| token(json!({"issuer": format!("{ISSUER}/{n}")}))).collect();
        let (_, policy, errors) = reduce("shop/a", json!({"rules": rules}));
        (policy.key_sources.len(), errors.len())
    };
    assert_eq!([sources(16), sources(17)], [(16, 0), (0, 1)]);
}

#[test]
fn authorizer_has_defaults_and_the_age_of_its_policy() {
    let plain = Authorizer {
        service: ServiceKey::parse("shop/opa").unwrap(),
        kind: AuthorizerKind::Service,
        path: String::new(),
        admit_statuses: Vec::new(),
        client_headers: Vec::new(),
        port: 9191,
        protocol: AuthorizerProtocol::Http,
        timeout: Duration::from_secs(1),
        path_prefix: String::new(),
        request_headers: vec![],
        response_headers: vec![],
        policy_created: Millis(0),
    };
    let (_, policy, _) = reduce("shop/a", json!({"rules": [authorizer(json!({}))]}));
    assert_eq!(policy.rules()[0].authorizer.as_deref(), Some(&plain));
    let rule = authorizer(
        json!({"namespace": "auth", "kind": "ServiceImport", "timeout": "10s", "pathPrefix": "/check",
        "requestHeaders": ["Cookie", "cookie"], "responseHeaders": ["X-User"]}),
    );
    let object = json!({"metadata": {"name": "a", "creationTimestamp": "1970-01-01T00:00:07Z"}, "spec": {"rules": [rule]}});
    let (_, policy) =
        crate::index::IndexedPolicy::reduce(serde_json::from_value(object).unwrap(), &mut vec![]).unwrap();
    let full = Authorizer {
        service: ServiceKey::parse("auth/opa").unwrap(),
        kind: AuthorizerKind::ServiceImport,
        timeout: Authorizer::MAX_TIMEOUT,
        path_prefix: "/check".into(),
        request_headers: vec!["cookie".into()],
        response_headers: vec!["x-user".into()],
        policy_created: Millis(7000),
        ..plain
    };
    assert_eq!(policy.rules()[0].authorizer.as_deref(), Some(&full));
}

fn assert_error(rule: &Value, expected: &str) {
    let error = parse(rule).unwrap_err().to_string();
    assert!(error.starts_with(expected), "{rule}: {error}");
}

#[test]
fn mistake_in_a_deny_names_its_field() {
    let (ops, http) = (json!({"namespaces": ["ops"]}), json!({"ports": [80], "paths": ["/a"]}));
    assert_error(&json!({"deny": ops, "except": ops}), ".except: is a field of deny");
    assert_error(&json!({"deny": ops, "ports": [80]}), ".ports: is beside deny");
    for (deny, expected) in [
        (json!({}), ": must say what it denies"),
        (json!({"except": ops}), ": must say what it denies"),
        (http.clone(), ".paths: is a field of http"),
        (json!({"http": http, "ports": [80]}), ".ports: is beside http"),
        (json!({"http": {"paths": ["/a"]}}), ".http.ports: is missing"),
        (json!({"http": {"ports": [80]}, "except": ops}), ".http: needs methods or paths"),
        (json!({"http": {"ports": [80], "except": ops}}), ".http.except: is a field of deny"),
        (token(json!({})), ".http.token: cannot be denied"),
        (json!({"http": http, "except": {}}), ".except: is empty"),
        (json!({"http": http, "exceptAny": [ops, {}]}), ".exceptAny[1]: is empty"),
        (json!({"http": http, "exceptAny": vec![&ops; 17]}), ".exceptAny: has 17 items"),
        (json!({"http": http, "except": ops, "exceptAny": [ops]}), ".except: is beside exceptAny"),
        (
            json!({"http": http, "except": authorizer(json!({}))["http"]}),
            ".except: unknown field `authorizer`",
        ),
        (json!({"ports": [80], "except": http}), ".except.paths: needs a deny for requests"),
    ] {
        assert_error(&json!({"deny": deny}), &format!(".deny{expected}"));
    }
}

#[test]
fn mistake_in_a_token_or_an_authorizer_names_its_field() {
    assert_error(
        &json!({"http": {"ports": [80], "token": {"issuer": ISSUER}}}),
        ".http.token.audiences: is missing",
    );
    for url in ["http://a", "https://", "https://u@a", "https://a:0", "https://a/#b", "https://a/ b"] {
        assert_error(&token(json!({"issuer": url})), ".http.token.issuer: must be an https URL");
        assert_error(&token(json!({"jwksUri": url})), ".http.token.jwksUri: must be an https URL");
    }
    for (fields, expected) in [
        (json!({"claims": {}}), "claims: has 0 claims"),
        (json!({"claims": {"scope": "a"}}), "claims.scope: must be a list"),
        (json!({"audiences": ["a".repeat(513)]}), "audiences[0]: must have 1 to 512 bytes"),
        (json!({"jwks": "{}"}), "jwks: the key set is not"),
        (
            json!({"jwks": TestKey::generate("ES256", "a").jwks(), "jwksUri": ISSUER}),
            "jwksUri: is beside jwks",
        ),
        (json!({"caBundle": "AAAA"}), "caBundle: the PEM text has no certificate"),
        (json!({"caBundle": format!("{PEM}claims: {{scope: [a]}}\n")}), "caBundle: has text after"),
    ] {
        assert_error(&token(fields), &format!(".http.token.{expected}"));
    }
    for (fields, expected) in [
        (json!({"port": 65536}), "port: 65536 is not a port"),
        (json!({"protocol": "grpc"}), "protocol: must be GRPC or HTTP"),
        (json!({"timeout": "10001ms"}), "timeout: must be a duration"),
        (json!({"timeout": "0s"}), "timeout: must be a duration"),
        (json!({"pathPrefix": "/a b"}), "pathPrefix: must be a path"),
        (json!({"pathPrefix": "/a", "protocol": "GRPC"}), "pathPrefix: is only for"),
        (json!({"responseHeaders": ["a", "Content-Length"]}), "responseHeaders[1]: must be a header name"),
    ] {
        assert_error(&authorizer(fields), &format!(".http.authorizer.{expected}"));
    }
}

#[test]
fn common_mistakes_get_a_hint() {
    for (rule, hint) in [
        (authorizer(json!({"service": "opa.shop"})), "set `namespace`"),
        (json!({"deny": {"ports": [80], "except": [{"namespaces": ["ops"]}]}}), "use exceptAny"),
        (token(json!({"caBundle": "/etc/ca.pem"})), "a file name"),
    ] {
        assert!(parse(&rule).unwrap_err().reason.ends_with(hint), "{rule}");
    }
}
