use super::*;
use serde_json::json;

fn yaml(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap()
}

fn change(old: &str, new: &str) -> String {
    describe_difference(Some(&yaml(old)), Some(&yaml(new)))
}

#[test]
fn a_change_has_the_old_and_new_value_of_each_field() {
    let table = [
        (
            "rules: [{timeouts: {request: 5s}}]",
            "rules: [{timeouts: {request: 50ms}}]",
            "rules[0].timeouts.request: 5s -> 50ms",
        ),
        (
            "rules: [{http: {methods: [GET, POST]}}]",
            "rules: [{http: {methods: [GET]}}]",
            "rules[0].http.methods: [GET, POST] -> [GET]",
        ),
        ("mode: Audit", "mtls: Strict", "mode: Audit -> (none); mtls: (none) -> Strict"),
        (
            "rules: [{name: a}, {name: c}]",
            "rules: [{name: a}, {name: b}, {name: c}]",
            "rules[1]: (none) -> {name: b}",
        ),
        ("rules: [{}]", "rules: [{timeout: 5s}]", "rules[0].timeout: (none) -> (hidden)"),
        (
            "rules: [{matches: [{headers: [{name: x-key, value: a}]}]}]",
            "rules: [{matches: [{headers: [{name: x-key, value: b}]}]}]",
            "rules[0].matches[0].headers[0].value: changed (hidden)",
        ),
        ("{mode: Audit, mtls: Strict}", "{mtls: Strict, mode: Audit}", ""),
    ];
    for (old, new, expected) in table {
        assert_eq!(change(old, new), expected);
    }
}

#[test]
fn an_added_or_removed_object_has_its_fields_without_the_parents() {
    let spec = yaml("{targetRef: {name: cart}, rateLimit: {perCaller: 5}}");
    assert_eq!(describe_difference(None, Some(&spec)), "rateLimit: {perCaller: 5}");
    assert_eq!(describe_difference(Some(&spec), None), "rateLimit: {perCaller: 5}");
}

#[test]
fn secrets_are_hidden_even_in_misspelt_and_misplaced_fields() {
    let rules = [
        "matches: [{headers: [{name: a, value: SECRET}], queryParams: [{name: a, value: SECRET}]}]",
        "matches: [{headers: [{name: a, vaule: SECRET}, SECRET, {name: 'a:SECRET'}]}]",
        "matches: [{headers: [{name: a, 'value:SECRET': null}, {value: a, SECRET: null}]}]",
        "matches: [{haeders: [{name: SECRET}], value: SECRET, path: {value: '/a?key=SECRET'}}]",
        "filters: [{requestHeaderModifier: {set: [{name: a, value: SECRET}], add: {cookie: SECRET}}}]",
        "backendRefs: [{filters: [{responseHeaderModifier: {add: [{value: [SECRET]}], remove: [a=SECRET]}}]}]",
        "name: {value: SECRET}",
        "name: 'a value: SECRET'",
        "http: {token: {claims: {sub: [SECRET], 'sub:SECRET': null}, jwks: SECRET, caBundle: SECRET}}",
        "deny: {exceptAny: [{token: {issuer: 'https://a:SECRET@b', jwksUri: 'https://b/?SECRET'}}]}",
    ];
    for rule in rules {
        let spec = format!("rules: [{{{rule}}}]");
        let descriptions = [
            redact(&yaml(&spec)).to_string(),
            describe_difference(None, Some(&yaml(&spec))),
            change(&spec, &spec.replace("SECRET", "SECRETS")),
        ];
        for text in descriptions {
            assert!(!text.is_empty() && !text.contains("SECRET"), "{rule}: {text}");
        }
    }
}

#[test]
fn a_large_change_is_cut_off_and_a_small_change_of_a_long_list_is_not() {
    let spec = |from: u32| json!({"hostnames": (from..1_000).map(|n| format!("h{n}")).collect::<Vec<_>>()});
    assert_eq!(describe_difference(Some(&spec(0)), Some(&spec(1))), "hostnames[0]: h0 -> (none)");
    let text = describe_difference(None, Some(&spec(0)));
    assert!(text.len() < 1_500 && text.ends_with(" more"), "{text}");
}
