//! What becomes of invalid and conflicting routes.

use super::*;

#[test]
fn invalid_rule_is_dropped_with_its_field() {
    let regex = |text| format!("{{matches: [{{path: {{type: RegularExpression, value: '{text}'}}}}]}}");
    let header = |entry| {
        format!("{{filters: [{{type: RequestHeaderModifier, requestHeaderModifier: {{set: [{entry}]}}}}]}}")
    };
    let cases = [
        ("{matches: [{header: []}]}".to_owned(), "matches[0].header: unknown field"),
        ("{matches: [{method: get}]}".to_owned(), "matches[0].method: must be one of"),
        ("{backendRefs: [{name: a}]}".to_owned(), "backendRefs[0].port: is required"),
        ("{timeouts: {request: 1.5s}}".to_owned(), "timeouts.request: \"1.5s\" is not a duration"),
        ("{timeouts: {request: 1m, backendRequest: 1m1ms}}".to_owned(), "timeouts.backendRequest: must not"),
        ("{retry: {attempts: 101}}".to_owned(), "retry.attempts: must be at most 100"),
        (regex("a)|(b"), "matches[0].path.value: is not a regular expression"),
        (regex("(a{999}){999}"), "matches[0].path.value: the regular expression needs more than 64 KiB"),
        (
            header("{name: Content-Length, value: '1'}"),
            "filters[0].requestHeaderModifier: a filter cannot change",
        ),
        (
            header("{name: a, value: \"1\\r\\nb: 2\"}"),
            "filters[0].requestHeaderModifier: the value of a has a control",
        ),
    ];
    for (rule, expected) in cases {
        let partly = [http(&format!("{rule}, {{matches: [{{path: {{value: /ok}}}}]}}"))];
        let [problem] = &problems(&partly)[..] else { panic!("{rule}") };
        let start = format!("a PartiallyInvalid UnsupportedValue: Dropped Rule: spec.rules[0].{expected}");
        assert!(problem.starts_with(&start), "{problem}");
        assert!(matcher(&partly).find(&request("GET /")).is_none(), "{rule}");
        let alone = [http(&rule)];
        assert!(problems(&alone)[0].starts_with("a Accepted UnsupportedValue"), "{rule}");
        assert!(compiled(&alone).routing.is_empty(), "{rule}");
    }
}

#[test]
fn unresolved_reference_keeps_its_share() {
    let missing = [http("{backendRefs: [{name: missing, port: 80}, {name: a, port: 80}]}")];
    assert_eq!(problems(&missing), ["a ResolvedRefs BackendNotFound: Service shop/missing does not exist"]);
    let backends: Vec<String> = compiled(&missing).routing.backends().map(ToString::to_string).collect();
    assert_eq!(
        backends,
        ["invalid backend (Service shop/missing does not exist)", "ServiceImport shop/a:80"]
    );
    let filter = [http("{filters: [{type: ExtensionRef, extensionRef: {}}]}")];
    assert!(problems(&filter)[0].starts_with("a ResolvedRefs InvalidKind: spec.rules[0].filters[0].type"));
    assert!(matcher(&filter).routes().rules[0].filters.error.is_some());
}

#[test]
fn redirect_with_rewrite_rejects_the_route() {
    let route = [http(
        "{}, {filters: [{type: RequestRedirect, requestRedirect: {}}, {type: URLRewrite, urlRewrite: {}}]}",
    )];
    assert!(problems(&route)[0].starts_with("a Accepted IncompatibleFilters"));
    assert!(compiled(&route).routing.is_empty());
}

#[test]
fn one_kind_holds_for_a_port() {
    let routes = [http("{}"), route(ObjectKind::GrpcRoute, "b", 1, "{}")];
    assert_eq!(problems(&routes), ["a Accepted Conflicted: GRPCRoute shop/b takes precedence on port 80"]);
}

#[test]
fn http_route_needs_a_declared_or_named_port() {
    let on = |port| {
        let spec = format!("{{parentRefs: [{{group: '', kind: Service, name: cart{port}}}]}}");
        let compiled = compiled(&[object(ObjectKind::HttpRoute, "a", 0, &spec)]);
        (
            compiled.routing.ports.into_keys().collect::<Vec<_>>(),
            compiled.statuses[0].conditions[0].message.clone(),
        )
    };
    let skips = "Applies to port 80; skips port 5432, which the Service does not declare as HTTP";
    assert_eq!(on(""), (vec![80], skips.to_owned()));
    assert_eq!(on(", sectionName: db"), (vec![5432], "Applies to port 5432".to_owned()));
    assert_eq!(on(", port: 81"), (vec![], "Service shop/cart has no such TCP port".to_owned()));
}

#[test]
fn parent_without_group_is_reported_and_a_gateway_is_not() {
    let route = object(
        ObjectKind::HttpRoute,
        "a",
        0,
        "{parentRefs: [{name: edge, port: web}, {kind: Service, name: cart}]}",
    );
    let errors: Vec<String> = route.errors().map(ToString::to_string).collect();
    assert_eq!(
        (route.parents, errors),
        (vec![], vec!["spec.parentRefs[1]: a Service needs group: \"\"".to_owned()])
    );
}

#[test]
fn route_beyond_a_limit_leaves_older_routes_in_force() {
    let rule = format!("{{matches: [{}]}}", ["{}"; 1_025].join(","));
    let routes = [http(&rule), route(ObjectKind::HttpRoute, "b", 1, &rule)];
    let refusal = "b Accepted UnsupportedValue: This route exceeds the limit of 2048 matches on one port";
    assert_eq!(problems(&routes), [refusal]);
    assert_eq!(matcher(&routes).routes().rules.len(), 1);
}
