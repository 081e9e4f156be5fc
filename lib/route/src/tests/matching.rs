//! Which rule a request or a connection gets.

use super::*;
use proptest::prelude::*;

fn assert_rules(matcher: &RouteMatcher, cases: &[(&str, Option<usize>)]) {
    for (text, expected) in cases {
        assert_eq!(matcher.find(&request(text)).map(|found| found.rule.index), *expected, "{text}");
    }
}

#[test]
fn http_matches_follow_the_standard_precedence() {
    let matcher = matcher(&[http(
        "{matches: [{path: {value: /a}}]},
         {matches: [{path: {value: /a}, queryParams: [{name: q, value: 'x y'}]}]},
         {matches: [{path: {value: /a}, headers: [{name: X-V, value: '2'}]}]},
         {matches: [{path: {value: /a}, method: POST}]},
         {matches: [{path: {value: /a/b/}}]},
         {matches: [{path: {type: RegularExpression, value: '/a/b/[0-9]+'}}]},
         {matches: [{path: {type: Exact, value: /a/b/1}}]}",
    )]);
    let cases = [
        ("GET /ab", None),
        ("GET /a?q=z&q=x%20y", Some(0)),
        ("GET /a/?q=x%20y", Some(1)),
        ("GET /a?q=x%20y x-v=2", Some(2)),
        ("POST /a x-v=2", Some(3)),
        ("POST /a/b", Some(4)),
        ("GET /a/b/2x", Some(4)),
        ("GET /a/b/2", Some(5)),
        ("GET /a/b/1?q", Some(6)),
    ];
    assert_rules(&matcher, &cases);
}

#[test]
fn grpc_matches_prefer_service_then_method() {
    let rules = "{matches: [{method: {method: Add}}]}, {matches: [{method: {service: shop.Cart}}]},
        {matches: [{method: {service: shop.Cart, method: Get}}]},
        {matches: [{method: {type: RegularExpression, service: '^pay\\..*$'}}]}";
    let cases = [
        ("POST /shop.Till/Add", Some(0)),
        ("POST /shop.Cart/Add", Some(1)),
        ("POST /shop.Cart/Get", Some(2)),
        ("POST /pay.Card/Add", Some(3)),
        ("POST /shop.Carts/Get", None),
    ];
    assert_rules(&matcher(&[route(ObjectKind::GrpcRoute, "a", 0, rules)]), &cases);
}

#[test]
fn oldest_route_then_first_name_wins_a_tie() {
    let routes = [("a", 2), ("c", 1), ("b", 1)]
        .map(|(name, created)| route(ObjectKind::HttpRoute, name, created, "{}"));
    assert_eq!(matcher(&routes).find(&request("GET /")).unwrap().rule.route, "shop/b");
}

#[test]
fn most_specific_server_name_wins() {
    let tls = |name, host| {
        object(
            ObjectKind::TlsRoute,
            name,
            0,
            &format!("{{parentRefs: [{PARENT}], hostnames: ['{host}'], rules: [{{}}]}}"),
        )
    };
    let matcher = matcher(&[tls("a", "*.example"), tls("b", "*.shop.example"), tls("c", "x.example")]);
    let names = [Some("X.example"), Some("y.shop.example"), Some("y.example"), Some("example"), None];
    let routes = names.map(|name| matcher.find_for_connection(name).map(|rule| rule.route.as_str()));
    assert_eq!(routes, [Some("shop/c"), Some("shop/b"), Some("shop/a"), None, None]);
}

#[test]
fn backends_get_their_weights() {
    let route = http(
        "{backendRefs: [{name: a, port: 80, weight: 0}, {name: b, port: 80, weight: 3}, {name: c, port: 80}]},
         {backendRefs: [{name: a, port: 80, weight: 0}]}",
    );
    let picks = [0, (3 << 30) - 1, 3 << 30, u32::MAX].map(|draw| route.rules()[0].pick_backend(draw));
    assert_eq!(picks, [Some(1), Some(1), Some(2), Some(2)]);
    assert_eq!(route.rules()[1].pick_backend(0), None);
}

fn any_rule() -> impl Strategy<Value = String> {
    let kind = prop::sample::select(&["Exact", "PathPrefix", "RegularExpression"][..]);
    let condition = prop::sample::select(
        &[
            "",
            ", method: GET",
            ", headers: [{name: h, value: a}]",
            ", headers: [{name: h, type: RegularExpression, value: 'a|b'}]",
            ", headers: [{name: h, type: RegularExpression, value: 'b|c'}]",
            ", queryParams: [{name: q, value: a}]",
        ][..],
    );
    (kind, "(/[ab]{0,2}){1,2}", condition).prop_map(|(kind, path, condition)| {
        format!("{{matches: [{{path: {{type: {kind}, value: '{path}'}}{condition}}}]}}")
    })
}

proptest! {
    #[test]
    fn index_agrees_with_a_linear_scan(
        rules in prop::collection::vec(any_rule(), 1..10),
        requests in prop::collection::vec("(GET|PUT) (/[ab]{0,2}){1,3}(\\?q=[ab])?( h=[abc])?", 20),
    ) {
        let matcher = matcher(&[http(&rules.join(", "))]);
        for request in requests.iter().map(|text| request(text)) {
            let scanned = matcher.by_precedence().find(|found| found.matched.check(&request).is_ok());
            prop_assert_eq!(matcher.find(&request).map(|found| found.position), scanned.map(|found| found.position));
        }
    }
}
