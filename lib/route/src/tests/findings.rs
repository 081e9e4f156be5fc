use super::*;
use crate::describe::describe_object;
use crate::findings::{route_findings, spec_findings};
use proptest::prelude::*;
use proptest::sample::select;

const CART: &str = "backendRefs: [{name: cart, port: 80}]";

fn findings(objects: &[RoutingObject]) -> Vec<String> {
    let found = route_findings(&compiled(objects).routing, &Vec::from_iter(objects));
    found
        .iter()
        .map(|finding| format!("{} {} {}", finding.kind.as_str(), finding.object, finding.field))
        .collect()
}

fn old_and_new(old: &str, new: &str) -> [RoutingObject; 2] {
    [("old", 1, old), ("new", 2, new)].map(|(name, created, matches)| {
        route(ObjectKind::HttpRoute, name, created, &format!("{{matches: [{matches}], {CART}}}"))
    })
}

#[test]
fn route_is_shadowed_only_if_all_its_matches_are_taken() {
    let wildcard = "{path: {type: RegularExpression, value: '/api/.*'}}";
    for (old, new, is_shadowed) in [
        ("", "{path: {value: /}}", true),
        ("", "{headers: [{name: a, value: b}]}", false),
        (
            "{headers: [{name: a, value: b}, {name: c, value: d}]}",
            "{headers: [{name: C, value: d}, {name: a, value: b}]}",
            true,
        ),
        ("{method: GET}", "{method: GET}, {method: PUT}", false),
        (wildcard, "{path: {value: /api/v2}, method: GET}", true),
        (wildcard, "{path: {value: /api}}", false),
        (wildcard, "{path: {type: Exact, value: /api/v2}}", false),
    ] {
        let expected = Vec::from_iter(is_shadowed.then_some("shadowed HTTPRoute shop/new spec.rules"));
        assert_eq!(findings(&old_and_new(old, new)), expected, "{old} before {new}");
    }
}

fn any_match() -> impl Strategy<Value = String> {
    let paths = [
        "value: /",
        "value: /a",
        "value: /a/b",
        "type: Exact, value: /a",
        "type: RegularExpression, value: '/a/.*'",
        "type: RegularExpression, value: '/.*'",
    ];
    let others =
        ["", ", method: GET", ", headers: [{name: h, value: v}]", ", queryParams: [{name: q, value: v}]"];
    (select(paths.to_vec()), select(others.to_vec()))
        .prop_map(|(path, other)| format!("{{path: {{{path}}}{other}}}"))
}

proptest! {
    #[test]
    fn matcher_never_picks_a_shadowed_route(old in any_match(), new in any_match()) {
        let objects = old_and_new(&old, &new);
        let (found, matcher) = (findings(&objects).concat(), matcher(&objects));
        for start in ["GET /", "PUT /", "GET /a", "PUT /a", "GET /a/b", "PUT /a/b"] {
            for end in ["", "?q=v", " h=v"] {
                let matched = matcher.find(&request(&[start, end].concat()));
                prop_assert!(matched.is_none_or(|matched| !found.contains(&matched.rule.route)));
            }
        }
    }
}

#[test]
fn each_unusable_part_of_a_rule_has_its_finding() {
    let mirror = "filters: [{type: RequestMirror, requestMirror: {backendRef: {name: missing, namespace: x, port: 80}}}]";
    let both = format!("{{{mirror}, backendRefs: [{{name: missing, port: 80}}]}}");
    let canary =
        |name| format!("{{backendRefs: [{{name: cart, port: 80}}, {{name: {name}, port: 80, weight: 0}}]}}");
    for (rules, expected) in [
        (both.clone(), "missing-backend [0].backendRefs[0], no-effect [0].filters"),
        (canary("cart-v2"), ""),
        (canary("missing"), "unused [0].backendRefs[1]"),
        (format!("{{{CART}}}, {both}"), "no-effect [1]"),
        ("{backendRefs: [{name: cart, port: 80, weight: 0}]}".to_owned(), "rule-fails [0].backendRefs"),
        ("{filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]}".to_owned(), ""),
        (format!("{{{CART}, filters: [{{type: ExtensionRef}}]}}"), "rule-fails [0].filters"),
        (
            format!("{{{CART}, timeouts: {{request: 1s}}, retry: {{backoff: 2s}}}}"),
            "no-effect [0].retry.backoff",
        ),
    ] {
        assert_eq!(
            findings(&[http(&rules)]).join(", ").replace("HTTPRoute shop/a spec.rules", ""),
            expected,
            "{rules}"
        );
    }
    assert_eq!(
        problems(&[http(&both)]),
        ["a ResolvedRefs BackendNotFound: Service shop/missing does not exist"]
    );
}

#[test]
fn descriptions_and_errors_have_no_header_values() {
    let route = http(
        "{name: beta, matches: [{method: GET, path: {value: /api}, headers: [{name: key, value: s4711}], queryParams: [{name: q, value: s4711}]}], \
         filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: auth, value: s4711}]}}], \
         backendRefs: [{name: a, port: 80, weight: 2}, {name: b, port: 80}], timeouts: {request: 2s}, retry: {codes: [503]}}, \
         {matches: [{headers: [{name: key, value: 4711}]}]}, {matches: [{headers: [{name: key, value:4711}]}]}, \
         {matches: [{headers: [{type: RegularExpression, name: key, value: '(4711'}]}]}, \
         {filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: ['auth: 4711']}}]}",
    );
    let rule = "rules[0] (beta): GET and prefix /api and header key and query parameter q -> 66.7 % Service shop/a:80, \
                33.3 % Service shop/b:80; set request header auth; timeout 2s; 1 retry on 503";
    assert_eq!(describe_object(&route), ["applies to Service shop/cart", rule]);
    let errors = spec_findings(&route);
    assert!(errors.len() == 4 && !format!("{errors:?}").contains("4711"), "{errors:?}");
}
