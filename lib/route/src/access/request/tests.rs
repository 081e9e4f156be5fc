use super::*;
use crate::access::AuthorizerKind;
use crate::access::table::tests::{http_rule, of_namespace, policy, subject, table_of, texts, web};
use crate::access::{AccessDecision, AccessPolicy, AuthorizerProtocol, RuleAction, RuleOverlap};
use PolicyMode::{Audit, Enforce};
use proptest::prelude::*;
use sealane_core::time::Millis;

fn deny(rule: AccessRule, exceptions: &[AccessRule]) -> AccessRule {
    AccessRule { action: RuleAction::Deny { exceptions: exceptions.to_vec() }, ..rule }
}

fn admin() -> AccessRule {
    http_rule(&[], &[], &["/admin/*"])
}

fn with_token(rule: AccessRule, issuer: &str) -> AccessRule {
    AccessRule {
        token: Some(Arc::new(TokenRule { issuer: issuer.to_owned(), ..TokenRule::default() })),
        ..rule
    }
}

fn with_authorizer(rule: AccessRule, created: u64) -> AccessRule {
    let authorizer = Authorizer {
        service: sealane_core::name::ServiceKey::parse("auth/opa").unwrap(),
        kind: AuthorizerKind::Service,
        path: String::new(),
        admit_statuses: Vec::new(),
        client_headers: Vec::new(),
        port: 9191,
        protocol: AuthorizerProtocol::Grpc,
        timeout: Authorizer::DEFAULT_TIMEOUT,
        path_prefix: String::new(),
        request_headers: Vec::new(),
        response_headers: Vec::new(),
        policy_created: Millis(created),
    };
    AccessRule { authorizer: Some(Arc::new(authorizer)), ..rule }
}

/// Describes the decision about `METHOD PATH`. The token is valid for the issuer `good`, and lacks a claim for `claim`.
fn decide(policies: &[Arc<AccessPolicy>], caller: Option<&CallerIdentity>, request: &str) -> String {
    let Some(rules) = table_of(policies).request_rules(caller, 80) else { return String::new() };
    let (method, path) = request.split_once(' ').unwrap();
    let decision = rules.decide(&crate::matches::DescribedRequest::new(method, path), |rule| {
        match rule.issuer.as_str() {
            "good" => Ok(()),
            "claim" => Err(TokenError::Claim),
            _ => Err(TokenError::Issuer),
        }
    });
    let denied = decision.denied.iter().map(|denial| format!("deny {denial} {}", denial.cause.code()));
    let audited = decision.audited.iter().map(|denial| format!("audit {denial} {}", denial.cause.code()));
    let asked =
        decision.authorizer.iter().map(|call| format!("ask {}", call.denial(DenialCause::AuthorizerDenied)));
    denied.chain(audited).chain(asked).collect::<Vec<_>>().join("; ")
}

#[test]
fn deny_wins_over_every_allow_and_refuses_nothing_else() {
    let owner = policy("a/owner", Enforce, vec![deny(admin(), &[of_namespace("ops")])]);
    let tenant = policy("b/all", Enforce, vec![http_rule(&[], &[], &["/*"])]);
    for policies in [vec![owner.clone()], vec![tenant, owner.clone()]] {
        for caller in [Some(&web()), None] {
            assert_eq!(decide(&policies, caller, "GET //Admin"), "deny a/owner rules[0] deny_rule");
            assert_eq!(decide(&policies, caller, "GET /a"), "");
        }
        assert_eq!(decide(&policies, Some(&subject("ns/ops/sa/a")), "GET /admin"), "");
    }
    let table = table_of(&[owner]);
    assert_eq!([80, 81].map(|port| table.request_mode(port)), [Some(Enforce), None]);
    assert_eq!(table.decide(&web(), 80), AccessDecision::Allowed);
    assert_eq!(table.request_rules(None, 80).unwrap().decide_opaque().denied[0].cause, DenialCause::NotHttp);
}

#[test]
fn denied_get_covers_the_methods_that_reach_its_handler() {
    let policies = [policy("a/p", Enforce, vec![deny(http_rule(&[], &["GET"], &[]), &[])])];
    let passes =
        ["GET /", "get /", "HEAD /", "CONNECT /", "POST /"].map(|it| decide(&policies, None, it).is_empty());
    assert_eq!(passes, [false, false, false, false, true]);
}

#[test]
fn exception_reads_paths_strictly_and_may_need_a_token() {
    let exceptions = [
        http_rule(&[], &[], &["/admin/help/*"]),
        with_token(http_rule(&[], &["PUT"], &[]), "good"),
        with_token(http_rule(&[], &["POST"], &[]), "claim"),
    ];
    let policies = [policy("a/p", Enforce, vec![deny(admin(), &exceptions)])];
    for (request, expected) in [
        ("GET /admin/help/a", ""),
        ("GET /admin/help/../users", "deny a/p rules[0] deny_rule"),
        ("PUT /admin", ""),
        ("POST /admin", "deny a/p rules[0] token_claim"),
    ] {
        assert_eq!(decide(&policies, Some(&web()), request), expected, "{request}");
    }
}

#[test]
fn denied_caller_cannot_escape_by_dropping_its_proxy_or_its_identity() {
    let is_denied = |decision| matches!(decision, AccessDecision::Denied(_));
    let own = AccessRule::for_identities(texts(&["spiffe://east.test/ns/shop/sa/web"]));
    let delegated = subject("sealane/gateway/ns/shop/sa/web");
    let table = table_of(&[policy("a/p", Enforce, vec![deny(own.clone(), &[])])]);
    assert!(is_denied(table.decide(&web(), 1)) && is_denied(table.decide(&delegated, 1)));
    assert!(is_denied(table.decide_plaintext(1)) && !is_denied(table.decide(&subject("ns/shop/sa/b"), 1)));

    let table = table_of(&[policy("a/p", Enforce, vec![deny(of_namespace("shop"), &[own])])]);
    let foreign = CallerIdentity::foreign(&"spiffe://legacy.example/ns/shop/sa/web".parse().unwrap());
    assert!(!is_denied(table.decide(&web(), 1)) && is_denied(table.decide(&delegated, 1)));
    assert!(is_denied(table.decide_plaintext(1)) && is_denied(table.decide(&foreign, 1)));
}

#[test]
fn audit_policies_are_reported_beside_enforced_ones_of_the_other_action() {
    let (denying, allowing) = (|| vec![deny(admin(), &[])], || vec![http_rule(&[], &["GET"], &[])]);
    let policies = [policy("a/deny", Audit, denying()), policy("a/allow", Enforce, allowing())];
    assert_eq!(decide(&policies, None, "GET /admin"), "audit a/deny rules[0] deny_rule");
    let policies = [policy("a/deny", Enforce, denying()), policy("a/allow", Audit, allowing())];
    assert_eq!(decide(&policies, None, "PUT /"), "audit a/allow no_rule");
}

#[test]
fn caller_and_token_must_both_match_and_the_closest_rule_is_named() {
    let of_shop = |issuer| with_token(http_rule(&["shop"], &[], &[]), issuer);
    let policies = [policy("a/p", Enforce, vec![of_shop("other"), of_shop("good")])];
    assert_eq!(decide(&policies, Some(&web()), "GET /"), "");
    assert_eq!(decide(&policies, None, "GET /"), "deny a/p no_rule");
    let policies = [policy("a/p", Enforce, vec![of_shop("other"), of_shop("claim"), of_shop("other")])];
    assert_eq!(decide(&policies, Some(&web()), "GET /"), "deny a/p rules[1] token_claim");
}

#[test]
fn oldest_policy_names_the_authorizer_unless_a_matching_rule_has_none() {
    let asking = |created| with_authorizer(http_rule(&[], &[], &[]), created);
    let policies = [
        policy("a/young", Enforce, vec![asking(2), http_rule(&[], &[], &["/health"])]),
        policy("b/old", Enforce, vec![deny(admin(), &[]), with_token(asking(1), "good"), asking(1)]),
    ];
    assert_eq!(decide(&policies, None, "GET /"), "ask b/old rules[1]");
    assert_eq!(decide(&policies, None, "GET /health"), "");
    assert_eq!(decide(&policies, None, "GET /admin"), "deny b/old rules[0] deny_rule");
}

#[test]
fn only_a_wider_rule_without_a_token_shadows_one_with_a_token() {
    for (other, shadows) in [
        (of_namespace("shop"), true),
        (http_rule(&[], &["GET"], &["/admin/*"]), true),
        (http_rule(&[], &["OPTIONS"], &[]), false),
        (http_rule(&[], &[], &["/admin/health"]), false),
        (with_token(http_rule(&[], &[], &[]), "other"), false),
        (deny(of_namespace("shop"), &[]), false),
    ] {
        let own = policy(
            "a/p",
            Enforce,
            vec![with_token(http_rule(&[], &["GET"], &["/admin/a/*"]), "good"), other],
        );
        assert_eq!(own.overlap([&*own]) != RuleOverlap::None, shadows, "{own:?}");
    }
}

#[test]
fn same_token_without_the_claim_or_the_authorizer_shadows() {
    let same = with_token(admin(), "good");
    let mut with_claim = same.clone();
    Arc::make_mut(with_claim.token.as_mut().unwrap()).claims.insert("role".to_owned(), texts(&["admin"]));
    for (narrow, shadows) in [(with_claim, true), (with_authorizer(same.clone(), 1), true), (same, false)] {
        let own = policy("a/p", Enforce, vec![narrow, with_token(http_rule(&[], &[], &[]), "good")]);
        assert_eq!(own.overlap([&*own]) != RuleOverlap::None, shadows, "{own:?}");
    }
}

fn any_rule() -> impl Strategy<Value = AccessRule> {
    let some = |items: Vec<&'static str>| proptest::sample::subsequence(items, 0..=2);
    let lists = (some(vec!["shop", "pay"]), some(vec!["GET", "PUT"]), some(vec!["/a/*", "/a/b", "/b", "/*"]));
    lists.prop_map(|(namespaces, methods, paths)| http_rule(&namespaces, &methods, &paths))
}

proptest! {
    #[test]
    fn call_passes_exactly_if_it_passes_the_allow_rules_and_each_deny_rule_alone(
        allows in proptest::collection::vec(any_rule(), 1..3),
        denies in proptest::collection::vec((any_rule(), proptest::option::of(any_rule())), 1..3),
        request in "(GET|PUT) /(a|b|a/b|A|a/../b|c)",
        has_identity: bool,
    ) {
        let caller = has_identity.then(web);
        let passes = |rules: Vec<AccessRule>| {
            let policies = [policy("a/p", Enforce, rules)];
            let table = table_of(&policies);
            let connection = caller.as_ref().map_or_else(|| table.decide_plaintext(80), |caller| table.decide(caller, 80));
            connection == AccessDecision::Allowed && decide(&policies, caller.as_ref(), &request).is_empty()
        };
        let denies: Vec<_> = denies.into_iter().map(|(rule, except)| deny(rule, except.as_slice())).collect();
        let expected = passes(allows.clone()) && denies.iter().all(|rule| passes(vec![rule.clone()]));
        prop_assert_eq!(passes([allows, denies].concat()), expected);
    }
}
