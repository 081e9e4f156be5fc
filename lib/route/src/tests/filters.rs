//! What filters make of a request.

use super::*;

fn location(redirect: &str, prefix: &str, text: &str) -> String {
    let filter = format!("{{type: RequestRedirect, requestRedirect: {redirect}}}");
    let route = http(&format!("{{matches: [{{path: {{value: {prefix}}}}}], filters: [{filter}]}}"));
    let rule = &route.rules()[0];
    let redirect = rule.filters.redirect.as_ref().unwrap();
    let dialled = crate::filter::DialledOrigin { scheme: "http", port: 8080 };
    String::from_utf8(redirect.location(&rule.matches[0].path, &request(text), dialled)).unwrap()
}

#[test]
fn prefix_is_replaced_by_whole_segments_and_the_query_stays() {
    let cases = [
        ("/a", "/x", "/a/b?n=a%26b", "/x/b?n=a%26b"),
        ("/a/", "/x/", "/a/b", "/x/b"),
        ("/a", "/x", "/a/", "/x/"),
        ("/a", "/", "/a", "/"),
        ("/a", "", "/a/b", "/b"),
        ("/", "/x", "/a", "/x/a"),
    ];
    for (prefix, new, target, expected) in cases {
        let redirect = format!("{{path: {{type: ReplacePrefixMatch, replacePrefixMatch: '{new}'}}}}");
        assert_eq!(location(&redirect, prefix, &format!("GET {target}")), expected);
    }
}

#[test]
fn redirect_port_follows_the_scheme_or_the_dialled_port() {
    assert_eq!(location("{}", "/", "GET /a host=cart:1"), "http://cart:8080/a");
    assert_eq!(location("{scheme: https}", "/", "GET /a host=[::1]"), "https://[::1]/a");
    assert_eq!(location("{hostname: x.example, port: 80}", "/", "GET /a host=cart"), "http://x.example/a");
}

#[test]
fn cors_answers_only_allowed_origins() {
    let route =
        http("{filters: [{type: CORS, cors: {allowOrigins: ['https://*.example'], allowMethods: ['*']}}]}");
    let decide = |text| {
        let decision = route.rules()[0].filters.cors.as_ref().unwrap().decide(&request(text))?;
        let values = decision.headers.iter().map(|(_, value)| String::from_utf8_lossy(value));
        Some((decision.is_preflight, values.collect::<Vec<_>>().join(" ")))
    };
    assert_eq!(decide("GET /"), None);
    assert_eq!(decide("GET / origin=https://a.example"), Some((false, "https://a.example".to_owned())));
    let preflight = "OPTIONS / origin=https://a.example access-control-request-method=PUT";
    assert_eq!(decide(preflight), Some((true, "https://a.example PUT 5".to_owned())));
    for other in
        ["GET / origin=http://a.example", "GET / origin=https://a.example:1", "GET / origin=https://aexample"]
    {
        assert_eq!(decide(other), Some((false, String::new())), "{other}");
    }
}

#[test]
fn mirror_takes_a_percent_or_a_fraction() {
    let mirror = |share| {
        format!("{{type: RequestMirror, requestMirror: {{backendRef: {{name: a, port: 80}}{share}}}}}")
    };
    let filters = ["", ", percent: 5", ", fraction: {numerator: 1, denominator: 1000}"].map(mirror).join(",");
    let route = http(&format!("{{filters: [{filters}]}}"));
    let shares: Vec<u32> = route.rules()[0].filters.mirrors.iter().map(|mirror| mirror.per_million).collect();
    assert_eq!(shares, [1_000_000, 50_000, 1_000]);
}

#[test]
fn invalid_header_name_is_located_but_not_quoted() {
    let modifier =
        |body: &str| format!("filters: [{{type: RequestHeaderModifier, requestHeaderModifier: {{{body}}}}}]");
    for (rule, field) in [
        (modifier("add: [{name: 'key: s3cret', value: a}]"), "add[0].name"),
        (modifier("remove: [a, 'key: s3cret']"), "remove[1]"),
        ("filters: [{type: CORS, cors: {allowHeaders: ['key: s3cret']}}]".to_owned(), "allowHeaders[0]"),
        ("matches: [{headers: [{name: 'key: s3cret', value: a}]}]".to_owned(), "headers[0].name"),
    ] {
        let text = format!("{:?}", compiled(&[http(&format!("{{{rule}}}"))]));
        assert!(text.contains(field) && !text.contains("s3cret"), "{text}");
    }
}
