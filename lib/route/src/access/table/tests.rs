use super::*;
use crate::access::PathPattern;
use crate::access::rule::{is_method, matches_identity};
use PolicyMode::{Audit, Enforce};
use proptest::prelude::*;
use sealane_core::identity::SpiffeId;
use sealane_core::name::ClusterName;

pub(crate) fn policy(name: &str, mode: PolicyMode, rules: Vec<AccessRule>) -> Arc<AccessPolicy> {
    Arc::new(AccessPolicy::new(name, mode, rules))
}

pub(crate) fn table_of(policies: &[Arc<AccessPolicy>]) -> AccessTable {
    policies.iter().cloned().collect()
}

pub(crate) fn subject(path: &str) -> CallerIdentity {
    let id = SpiffeId::parse(&format!("spiffe://east.test/{path}")).unwrap();
    CallerIdentity::new(&id, &ClusterName::parse("east").unwrap())
}

pub(crate) fn web() -> CallerIdentity {
    subject("ns/shop/sa/web")
}

pub(crate) fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

pub(crate) fn of_namespace(namespace: &str) -> AccessRule {
    AccessRule { namespaces: texts(&[namespace]), ..AccessRule::default() }
}

#[test]
fn one_enforced_match_allows_and_audit_policy_changes_nothing() {
    let (shop, pay) = (|| vec![of_namespace("shop")], || vec![of_namespace("pay")]);
    let no_rule =
        |policy: &&str| Denial { policy: (*policy).to_owned(), rule: None, cause: DenialCause::NoRule };
    let refused = |names: &[&str]| AccessDecision::Denied(names.iter().map(no_rule).collect());
    for (policies, expected) in [
        (vec![], AccessDecision::Allowed),
        (vec![policy("a/yes", Enforce, shop())], AccessDecision::Allowed),
        (vec![policy("a/no", Enforce, pay())], refused(&["a/no"])),
        (vec![policy("a/no", Enforce, pay()), policy("a/yes", Enforce, shop())], AccessDecision::Allowed),
        (
            vec![policy("a/no", Enforce, pay()), policy("a/none", Enforce, vec![])],
            refused(&["a/no", "a/none"]),
        ),
        (vec![policy("a/try", Audit, pay())], AccessDecision::Audited(vec![no_rule(&"a/try")])),
        (vec![policy("a/try", Audit, shop())], AccessDecision::Allowed),
        (vec![policy("a/no", Enforce, pay()), policy("a/try", Audit, shop())], refused(&["a/no"])),
        (vec![policy("a/yes", Enforce, shop()), policy("a/try", Audit, pay())], AccessDecision::Allowed),
    ] {
        assert_eq!(table_of(&policies).decide(&web(), 8080), expected, "{policies:?}");
    }
}

#[test]
fn each_list_of_a_rule_needs_one_match() {
    let own = "spiffe://east.test/ns/shop/sa/web";
    let attested = "spiffe://east.test/sealane/gateway/ns/shop/sa/web";
    let all = AccessRule {
        identities: texts(&["spiffe://west.test/*", own]),
        clusters: texts(&["west", "east"]),
        namespaces: texts(&["pay", "shop"]),
        ports: vec![80, 8080],
        ..AccessRule::default()
    };
    let names = |rule: &AccessRule, caller: &CallerIdentity| rule.allows(Some(caller), 8080);
    assert!(names(&all, &web()) && names(&AccessRule::default(), &web()));
    for rule in [
        AccessRule { identities: texts(&["spiffe://west.test/*"]), ..all.clone() },
        AccessRule { clusters: texts(&["west"]), ..all.clone() },
        AccessRule { namespaces: texts(&["pay"]), ..all.clone() },
        AccessRule { ports: vec![80], ..all.clone() },
        // An invalid cluster or namespace name in a rule matches no caller.
        AccessRule { clusters: texts(&[""]), ..AccessRule::default() },
        AccessRule { namespaces: texts(&["*"]), ..AccessRule::default() },
    ] {
        assert!(!names(&rule, &web()), "{rule:?}");
    }
    // The identity with which a gateway calls for a workload differs from the workload's own, but has the same namespace.
    let by_gateway = subject("sealane/gateway/ns/shop/sa/web");
    assert!(!names(&all, &by_gateway));
    assert!(names(&AccessRule { identities: texts(&[attested]), ..all }, &by_gateway));
    assert!(names(&of_namespace("shop"), &by_gateway));
}

#[test]
fn a_star_stands_for_any_run_of_characters() {
    for (pattern, text, expected) in [
        ("", "", true),
        ("", "a", false),
        ("*", "", true),
        ("**", "ab", true),
        ("a*", "abc", true),
        ("*c", "abc", true),
        ("a*c", "ac", true),
        ("a*b*c", "a-b-b-c", true),
        ("a*b*c", "a-c", false),
        ("ab*bc", "abc", false),
        ("a*c*", "abd", false),
        ("b*", "abc", false),
        ("a*b", "abc", false),
    ] {
        assert_eq!(matches_identity(pattern, text), expected, "{pattern:?} {text:?}");
    }
}

/// A simple reference implementation of pattern matching.
fn reference_match(pattern: &[u8], text: &[u8]) -> bool {
    match pattern.split_first() {
        None => text.is_empty(),
        Some((b'*', rest)) => (0..=text.len()).any(|skipped| reference_match(rest, &text[skipped..])),
        Some((first, rest)) => text.first() == Some(first) && reference_match(rest, &text[1..]),
    }
}

fn rule() -> impl Strategy<Value = AccessRule> {
    let namespaces = proptest::sample::subsequence(vec!["shop", "pay"], 0..=2);
    let ports = proptest::sample::subsequence(vec![80u16, 8080], 0..=2);
    (namespaces, ports).prop_map(|(namespaces, ports)| AccessRule {
        namespaces: texts(&namespaces),
        ports,
        ..AccessRule::default()
    })
}

fn policies() -> impl Strategy<Value = Vec<Arc<AccessPolicy>>> {
    let mode = prop_oneof![Just(PolicyMode::Enforce), Just(PolicyMode::Audit)];
    let one =
        (mode, proptest::collection::vec(rule(), 0..3)).prop_map(|(mode, rules)| policy("a/b", mode, rules));
    proptest::collection::vec(one, 0..4)
}

proptest! {
    #[test]
    fn pattern_matching_agrees_with_the_model(pattern in "[ab*]{0,6}", text in "[ab]{0,8}") {
        prop_assert_eq!(matches_identity(&pattern, &text), reference_match(pattern.as_bytes(), text.as_bytes()));
    }

    #[test]
    fn audit_policy_never_changes_the_decision(policies in policies()) {
        let enforced: Vec<_> = policies.iter().filter(|p| p.mode == PolicyMode::Enforce).cloned().collect();
        let is_refused = |policies: &[Arc<AccessPolicy>]| matches!(table_of(policies).decide(&web(), 8080), AccessDecision::Denied(_));
        prop_assert_eq!(is_refused(&policies), is_refused(&enforced));
    }

    #[test]
    fn adding_a_rule_never_denies_an_allowed_caller(policies in policies(), more in rule()) {
        prop_assume!(!policies.is_empty());
        let mut wider = policies.clone();
        Arc::make_mut(&mut wider[0]).rules.push(more);
        if table_of(&policies).decide(&web(), 8080) == AccessDecision::Allowed {
            prop_assert_eq!(table_of(&wider).decide(&web(), 8080), AccessDecision::Allowed);
        }
    }
}

#[test]
fn foreign_caller_matches_only_an_identity_with_its_domain() {
    let caller = CallerIdentity::foreign(&"spiffe://legacy.example/ns/shop/sa/web".parse().unwrap());
    let list = |entry: &str| vec![entry.to_owned()];
    let identities = |pattern: &str| AccessRule { identities: list(pattern), ..AccessRule::default() };
    assert!(identities("spiffe://legacy.example/ns/shop/*").allows(Some(&caller), 80));
    for rule in [
        AccessRule::default(),
        AccessRule { ports: vec![80], ..AccessRule::default() },
        AccessRule { namespaces: list("shop"), ..AccessRule::default() },
        AccessRule { clusters: list("legacy"), ..AccessRule::default() },
        AccessRule { namespaces: list("shop"), ..identities("spiffe://legacy.example/*") },
        identities("*"),
        identities("*/ns/shop/sa/web"),
        identities("spiffe://*.example/ns/shop/sa/web"),
        identities("spiffe://legacy.*"),
    ] {
        assert!(!rule.allows(Some(&caller), 80), "{rule:?}");
    }
}

#[test]
fn methods_are_upper_case() {
    assert_eq!(
        ["GET", "M-SEARCH", "get", "", "*", "GET "].map(is_method),
        [true, true, false, false, false, false]
    );
}

pub(crate) fn http_rule(namespaces: &[&str], methods: &[&str], paths: &[&str]) -> AccessRule {
    let paths = paths.iter().map(|path| PathPattern::parse(path).unwrap()).collect();
    AccessRule {
        namespaces: texts(namespaces),
        ports: vec![80],
        methods: texts(methods),
        paths,
        ..AccessRule::default()
    }
}

#[test]
fn request_must_match_the_caller_the_method_and_the_path_of_one_rule() {
    let rules = vec![
        http_rule(&["web"], &["GET"], &["/a/*"]),
        http_rule(&["web"], &["POST"], &["/b"]),
        http_rule(&["admin"], &[], &[]),
    ];
    let policies = [
        policy("shop/cart", Enforce, rules),
        policy("shop/cart", Enforce, vec![http_rule(&[], &[], &["/health"])]),
        policy("shop/cart", Audit, vec![http_rule(&[], &[], &[])]),
    ];
    let allowed = |namespace: Option<&str>| {
        let id =
            namespace.map(|name| SpiffeId::parse(&format!("spiffe://east.test/ns/{name}/sa/a")).unwrap());
        let caller = id.map(|id| CallerIdentity::new(&id, &"east".parse().unwrap()));
        let rules = table_of(&policies).request_rules(caller.as_ref(), 80).unwrap();
        [("GET", "/a/1"), ("POST", "/b"), ("POST", "/a/1"), ("get", "/a/1"), ("PUT", "/health")].map(
            |(method, path)| {
                rules
                    .decide(&crate::matches::DescribedRequest::new(method, path), |_| Ok(()))
                    .denied
                    .is_empty()
            },
        )
    };
    assert_eq!(allowed(Some("web")), [true, true, false, false, true]);
    assert_eq!(allowed(Some("admin")), [true; 5]);
    assert_eq!(allowed(Some("pay")), [false, false, false, false, true]);
    assert_eq!(allowed(None), [false, false, false, false, true]);
}

#[test]
fn only_named_ports_of_effective_policies_are_checked() {
    let (http, tcp) = (|| vec![http_rule(&[], &["GET"], &[])], || vec![http_rule(&["web"], &[], &[])]);
    let table = [
        (vec![], None),
        (vec![policy("shop/cart", Enforce, tcp())], None),
        (vec![policy("shop/cart", Audit, http())], Some(Audit)),
        (vec![policy("shop/cart", Audit, http()), policy("shop/cart", Enforce, tcp())], None),
        (vec![policy("shop/cart", Audit, tcp()), policy("shop/cart", Enforce, http())], Some(Enforce)),
    ];
    for (policies, expected) in table {
        assert_eq!(
            [80, 81].map(|port| table_of(&policies).request_mode(port)),
            [expected, None],
            "{policies:?}"
        );
    }
}
