//! Compares a model of Istio's authorization with the decisions of an `AccessTable` for the converted policies.

use super::*;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::strategy::ValueTree;
use proptest::test_runner::{RngSeed, TestRunner};
use sealane_agent_model::index::policy::{IndexedPolicy, PodLabels, PodMtlsMode};
use sealane_core::identity::SpiffeId;
use sealane_core::name::ClusterName;
use sealane_route::access::{AccessDecision, AccessTable, CallerIdentity, TokenError, TokenRule};
use sealane_route::matches::DescribedRequest;
use serde_json::json;
use std::collections::BTreeMap;

const CASES: usize = 100;
const CALLS_PER_POD: usize = 100;
const TCP_PORT: u16 = 5432;
const UNDECLARED_PORT: u16 = 7000;
const APPS: [&str; 2] = ["cart", "till"];
const PORTS: &str = "[{name: http, port: 8080}, {name: grpc, port: 9090}, {name: tcp, port: 5432}]";
const ISSUERS: &str = "RequestAuthentication istio-system/login {jwtRules: [
    {issuer: 'https://a.example', audiences: [shop]}, {issuer: 'https://b.example', audiences: [shop]}]}";
const PROVIDERS: &str = "IstioOperator mesh {meshConfig: {extensionProviders: [
    {name: grpc, envoyExtAuthzGrpc: {service: opa.auth.svc, port: 9191}}, {name: http, envoyExtAuthzHttp: {service: login.auth.svc, port: 80}}]}}";
const GROUP_CLAIM: &str = "request.auth.claims[group]";
/// The warnings that announce the refusal of a meshed caller's request to a declared HTTP port.
const NARROWING: [&str; 2] = ["may also refuse calls", "is also asked about"];

#[derive(Debug, Clone)]
struct Call {
    /// The namespace and the ServiceAccount; `None` for plaintext.
    caller: Option<(&'static str, &'static str)>,
    port: u16,
    method: &'static str,
    path: &'static str,
    /// The issuer, the subject and the group of a valid token.
    token: Option<(&'static str, &'static str, &'static str)>,
}

/// From the most to the least restrictive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Refused,
    AuthorizerDecides,
    Admitted,
}

#[derive(Debug, Clone)]
struct Policy {
    namespace: &'static str,
    app: Option<&'static str>,
    action: &'static str,
    rules: Vec<Value>,
}

fn calls() -> impl Strategy<Value = Call> {
    let caller = (select(vec!["web", "ops", "ops-eu"]), select(vec!["a", "b"]));
    let token = (
        select(vec!["https://a.example", "https://b.example"]),
        select(vec!["ada", "bob"]),
        select(vec!["dev", "hr"]),
    );
    (
        prop::option::weighted(0.85, caller),
        select(vec![8080, 8080, 9090, TCP_PORT, UNDECLARED_PORT]),
        select(vec!["GET", "POST", "PUT"]),
        select(vec!["/", "/a/x", "/a/b/x", "/a/y", "/health"]),
        prop::option::weighted(0.7, token),
    )
        .prop_map(|(caller, port, method, path, token)| Call { caller, port, method, path, token })
}

/// An object with one or two of these fields.
fn conditions(names: Vec<&'static str>) -> impl Strategy<Value = Value> {
    let field = select(names).prop_flat_map(|name| {
        let values = match name.to_lowercase().trim_start_matches("not") {
            "principals" => vec!["cluster.local/ns/web/sa/a", "cluster.local/ns/ops/*", "*/sa/b", "*"],
            "namespaces" => vec!["web", "ops", "ops*"],
            "requestprincipals" => vec!["*", "https://a.example/*", "https://b.example/ada", "*/bob"],
            "ports" => vec!["8080", "9090", "5432"],
            "methods" => vec!["GET", "POST"],
            _ => vec!["/a/*", "/a/b/*", "/a/x", "/health"],
        };
        (Just(name), subsequence(values, 1..=2))
    });
    vec(field, 1..=2).prop_map(Value::from_iter)
}

fn rules(action: &str) -> impl Strategy<Value = Value> + use<> {
    let (principals, values) = if action == "ALLOW" {
        ("requestPrincipals", "values")
    } else {
        ("notRequestPrincipals", "notValues")
    };
    let has_tokens = action != "CUSTOM";
    let mut sources = vec!["principals", "notPrincipals", "namespaces", "notNamespaces"];
    sources.extend(has_tokens.then_some(principals));
    let operations = vec!["ports", "notPorts", "methods", "notMethods", "paths", "notPaths"];
    let from = vec(conditions(sources).prop_map(|source| json!({"source": source})), 0..=2);
    let to = vec(conditions(operations).prop_map(|operation| json!({"operation": operation})), 0..=2);
    (from, to, prop::bool::weighted(0.15)).prop_map(move |(from, to, has_claim)| {
        let when =
            Vec::from_iter((has_tokens && has_claim).then(|| json!({"key": GROUP_CLAIM, values: ["dev"]})));
        Value::from_iter(
            [("from", from), ("to", to), ("when", when)].into_iter().filter(|(_, list)| !list.is_empty()),
        )
    })
}

fn policies() -> impl Strategy<Value = Policy> {
    let scope = select(vec![
        ("shop", Some("cart")),
        ("shop", Some("cart")),
        ("shop", None),
        ("shop", None),
        ("istio-system", None),
    ]);
    (scope, select(vec!["ALLOW", "ALLOW", "DENY", "CUSTOM"])).prop_flat_map(|((namespace, app), action)| {
        let rules = prop_oneof![1 => Just(Vec::new()), 9 => vec(rules(action), 1..=2)];
        rules.prop_map(move |rules| Policy { namespace, app, action, rules })
    })
}

/// Whether a call meets one field; `None` if the field needs HTTP and the call is TCP.
fn meets(call: &Call, name: &str, values: &Value) -> Option<bool> {
    let actual = match name.to_lowercase().trim_start_matches("not") {
        "key" => return Some(true),
        "principals" => {
            call.caller.map(|(namespace, account)| format!("cluster.local/ns/{namespace}/sa/{account}"))
        }
        "namespaces" => call.caller.map(|(namespace, _)| namespace.to_owned()),
        "ports" => Some(call.port.to_string()),
        _ if call.port == TCP_PORT => return None,
        "methods" => Some(call.method.to_owned()),
        "paths" => Some(call.path.to_owned()),
        "requestprincipals" => call.token.map(|(issuer, subject, _)| format!("{issuer}/{subject}")),
        _ => call.token.map(|(.., group)| group.to_owned()),
    };
    let is_listed = actual.is_some_and(|actual| {
        values.as_array().unwrap().iter().any(|value| match value.as_str().unwrap().split_once('*') {
            Some((start, end)) => actual.starts_with(start) && actual.ends_with(end),
            None => *value == actual,
        })
    });
    Some(is_listed != name.starts_with("not"))
}

/// For TCP, Istio skips an ALLOW rule that has an HTTP field. In other rules it skips only the field.
fn rule_matches(rule: &Value, action: &str, call: &Call) -> bool {
    let (mut matches, mut needs_http) = (true, false);
    for items in rule.as_object().unwrap().values() {
        let mut has_match = false;
        for item in items.as_array().unwrap() {
            let fields = item.get("source").or(item.get("operation")).unwrap_or(item).as_object().unwrap();
            let results: Vec<_> = fields.iter().map(|(name, values)| meets(call, name, values)).collect();
            needs_http |= results.contains(&None);
            has_match |= !results.contains(&Some(false));
        }
        matches &= has_match;
    }
    matches && !(needs_http && action == "ALLOW")
}

fn istio_outcome(policies: &[Policy], provider: &str, app: &str, call: &Call) -> Outcome {
    let with = |action: &'static str| {
        policies.iter().filter(move |it| it.action == action && it.app.is_none_or(|own| own == app))
    };
    let matches = |action| with(action).flat_map(|it| &it.rules).any(|rule| rule_matches(rule, action, call));
    if matches("DENY") || with("ALLOW").next().is_some() && !matches("ALLOW") {
        Outcome::Refused
    } else if matches("CUSTOM") && (call.port != TCP_PORT || provider == "grpc") {
        Outcome::AuthorizerDecides
    } else {
        Outcome::Admitted
    }
}

/// The policies of a pod, as the agent parses them, and whether the pod rejects plaintext.
fn table_of(conversion: &Conversion, app: &str) -> (AccessTable, bool) {
    let labels = PodLabels::from(BTreeMap::from([("app".to_owned(), app.to_owned())]));
    let parse = |object: &Value| {
        IndexedPolicy::reduce(serde_json::from_value(object.clone()).unwrap(), &mut Vec::new()).unwrap().1
    };
    let policies: Vec<_> =
        conversion.objects.iter().map(parse).filter(|it| it.selector.selects(&labels)).collect();
    let is_strict = policies.iter().any(|it| it.mtls == Some(PodMtlsMode::Strict));
    (policies.into_iter().filter_map(|it| it.access).collect(), is_strict)
}

fn converted_outcome(table: &AccessTable, is_strict: bool, call: &Call) -> Outcome {
    let caller = call.caller.map(|(namespace, account)| {
        let id = SpiffeId::parse(&format!("spiffe://east.example/ns/{namespace}/sa/{account}")).unwrap();
        CallerIdentity::new(&id, &ClusterName::parse("east").unwrap())
    });
    let connection = match &caller {
        Some(caller) => table.decide(caller, call.port),
        None if is_strict => return Outcome::Refused,
        None => table.decide_plaintext(call.port),
    };
    if connection != AccessDecision::Allowed {
        return Outcome::Refused;
    }
    let Some(rules) = table.request_rules(caller.as_ref(), call.port) else { return Outcome::Admitted };
    let check = |rule: &TokenRule| {
        let (issuer, subject, group) = call.token.ok_or(TokenError::Missing)?;
        let claims = json!({"iss": issuer, "sub": subject, "aud": "shop", "group": group});
        if claims["iss"] != rule.issuer {
            return Err(TokenError::Issuer);
        }
        rule.check_claims(claims.as_object().unwrap())
    };
    let request = DescribedRequest::new(call.method, call.path);
    let mut decision = rules.decide(&request, check);
    if let Some(asked) = decision.authorizer.as_ref().filter(|_| decision.denied.is_empty()) {
        decision.denied =
            rules.decide_after_authorizers(std::slice::from_ref(&asked.authorizer), &request, check).denied;
    }
    assert_ne!(call.port, TCP_PORT, "an http rule names a TCP port");
    match (decision.denied.is_empty(), decision.authorizer) {
        (false, _) => Outcome::Refused,
        (true, Some(_)) => Outcome::AuthorizerDecides,
        (true, None) => Outcome::Admitted,
    }
}

fn input(policies: &[Policy], provider: &str) -> Vec<String> {
    let policies = policies.iter().enumerate().map(|(at, Policy { namespace, app, action, rules })| {
        let selector = app.map(|app| json!({"matchLabels": {"app": app}}));
        let provider = (*action == "CUSTOM").then(|| json!({"name": provider}));
        let spec = json!({"selector": selector, "action": action, "provider": provider, "rules": rules});
        format!("AuthorizationPolicy {namespace}/p{at} {spec}")
    });
    let services = APPS.map(|app| format!("Service {app}-all {{selector: {{app: {app}}}, ports: {PORTS}}}"));
    policies.chain(services).chain([ISSUERS, PROVIDERS].map(str::to_owned)).collect()
}

#[test]
fn converted_policies_never_admit_more_than_istio_and_refuse_more_only_with_a_finding() {
    let mut runner =
        TestRunner::new(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() });
    let (cases, calls) = ((vec(policies(), 1..=3), select(vec!["grpc", "http"])), calls());
    let calls: Vec<Call> = (0..2000).map(|_| calls.new_tree(&mut runner).unwrap().current()).collect();
    let mut calls = calls.iter().cycle();
    let mut exact = BTreeMap::<Outcome, usize>::new();
    for _ in 0..CASES {
        let (policies, provider) = cases.new_tree(&mut runner).unwrap().current();
        let input = input(&policies, provider);
        let conversion = converted(&input.iter().map(String::as_str).collect::<Vec<_>>());
        let is_narrowed = conversion.findings.iter().any(|finding| {
            finding.severity == Severity::Error || NARROWING.iter().any(|text| finding.reason.contains(text))
        });
        let has_custom = policies.iter().any(|policy| policy.action == "CUSTOM");
        for app in APPS {
            let (table, is_strict) = table_of(&conversion, app);
            for call in calls.by_ref().take(CALLS_PER_POD) {
                let (expected, actual) = (
                    istio_outcome(&policies, provider, app, call),
                    converted_outcome(&table, is_strict, call),
                );
                let may_differ = is_narrowed
                    || call.caller.is_none()
                    || call.port == UNDECLARED_PORT
                    || has_custom && call.port == TCP_PORT;
                assert!(
                    actual == expected || may_differ && actual < expected,
                    "{actual:?} instead of {expected:?} for {call:?} to {app}\n{}\n{}",
                    input.join("\n"),
                    json!(conversion)
                );
                *exact.entry(actual).or_default() += usize::from(!may_differ);
            }
        }
    }
    assert!(
        exact.len() == 3 && exact.values().all(|count| *count > 50),
        "too few exact comparisons: {exact:?}"
    );
}
