use super::*;
use proptest::prelude::*;

fn policy(name: &str, mode: Mode, rules: Vec<Rule>) -> Arc<Policy> {
    Arc::new(Policy { name: name.to_owned(), mode, rules })
}

fn subject(path: &str) -> Subject {
    let id = SpiffeId::parse(&format!("spiffe://east.test/{path}")).unwrap();
    Subject::new(&id, &ClusterName::parse("east").unwrap())
}

fn web() -> Subject {
    subject("ns/shop/sa/web")
}

fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

fn of_namespace(namespace: &str) -> Rule {
    Rule { namespaces: texts(&[namespace]), ..Rule::default() }
}

#[test]
fn it_is_enough_that_one_enforced_policy_names_the_caller_and_a_tried_one_changes_nothing() {
    use Mode::{Audit, Enforce};
    let (shop, pay) = (|| vec![of_namespace("shop")], || vec![of_namespace("pay")]);
    let refused = |names: &[&str]| Judgement::Refused(texts(names));
    for (policies, expected) in [
        (vec![], Judgement::Admitted),
        (vec![policy("a/yes", Enforce, shop())], Judgement::Admitted),
        (vec![policy("a/no", Enforce, pay())], refused(&["a/no"])),
        (vec![policy("a/no", Enforce, pay()), policy("a/yes", Enforce, shop())], Judgement::Admitted),
        (
            vec![policy("a/no", Enforce, pay()), policy("a/none", Enforce, vec![])],
            refused(&["a/no", "a/none"]),
        ),
        (vec![policy("a/try", Audit, pay())], Judgement::Tried(texts(&["a/try"]))),
        (vec![policy("a/try", Audit, shop())], Judgement::Admitted),
        (vec![policy("a/no", Enforce, pay()), policy("a/try", Audit, shop())], refused(&["a/no"])),
        (vec![policy("a/yes", Enforce, shop()), policy("a/try", Audit, pay())], Judgement::Admitted),
    ] {
        assert_eq!(judge(&policies, &web(), 8080), expected, "{policies:?}");
    }
}

#[test]
fn of_each_list_of_a_rule_one_entry_has_to_fit() {
    let own = "spiffe://east.test/ns/shop/sa/web";
    let attested = "spiffe://east.test/sealane/gateway/ns/shop/sa/web";
    let all = Rule {
        identities: texts(&["spiffe://west.test/*", own]),
        clusters: texts(&["west", "east"]),
        namespaces: texts(&["pay", "shop"]),
        ports: vec![80, 8080],
    };
    let names = |rule: &Rule, caller: &Subject| rule.names(caller, 8080);
    assert!(names(&all, &web()) && names(&Rule::default(), &web()));
    for rule in [
        Rule { identities: texts(&["spiffe://west.test/*"]), ..all.clone() },
        Rule { clusters: texts(&["west"]), ..all.clone() },
        Rule { namespaces: texts(&["pay"]), ..all.clone() },
        Rule { ports: vec![80], ..all.clone() },
        // An invalid name matches no caller.
        Rule { clusters: texts(&[""]), ..Rule::default() },
        Rule { namespaces: texts(&["*"]), ..Rule::default() },
    ] {
        assert!(!names(&rule, &web()), "{rule:?}");
    }
    // A gateway-attested identity differs from the workload's own, but has the same namespace.
    let by_gateway = subject("sealane/gateway/ns/shop/sa/web");
    assert!(!names(&all, &by_gateway));
    assert!(names(&Rule { identities: texts(&[attested]), ..all }, &by_gateway));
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
        assert_eq!(matches(pattern, text), expected, "{pattern:?} {text:?}");
    }
}

/// A simple reference implementation of pattern matching.
fn means(pattern: &[u8], text: &[u8]) -> bool {
    match pattern.split_first() {
        None => text.is_empty(),
        Some((b'*', rest)) => (0..=text.len()).any(|skipped| means(rest, &text[skipped..])),
        Some((first, rest)) => text.first() == Some(first) && means(rest, &text[1..]),
    }
}

fn rule() -> impl Strategy<Value = Rule> {
    let namespaces = proptest::sample::subsequence(vec!["shop", "pay"], 0..=2);
    let ports = proptest::sample::subsequence(vec![80u32, 8080], 0..=2);
    (namespaces, ports).prop_map(|(namespaces, ports)| Rule {
        namespaces: texts(&namespaces),
        ports,
        ..Rule::default()
    })
}

fn policies() -> impl Strategy<Value = Vec<Arc<Policy>>> {
    let mode = prop_oneof![Just(Mode::Enforce), Just(Mode::Audit)];
    let one =
        (mode, proptest::collection::vec(rule(), 0..3)).prop_map(|(mode, rules)| policy("a/b", mode, rules));
    proptest::collection::vec(one, 0..4)
}

proptest! {
    #[test]
    fn a_pattern_matches_what_it_means(pattern in "[ab*]{0,6}", text in "[ab]{0,8}") {
        prop_assert_eq!(matches(&pattern, &text), means(pattern.as_bytes(), text.as_bytes()));
    }

    #[test]
    fn a_policy_that_is_tried_refuses_nobody_and_admits_nobody(policies in policies()) {
        let enforced: Vec<_> = policies.iter().filter(|p| p.mode == Mode::Enforce).cloned().collect();
        let is_refused = |policies: &[Arc<Policy>]| matches!(judge(policies, &web(), 8080), Judgement::Refused(_));
        prop_assert_eq!(is_refused(&policies), is_refused(&enforced));
    }

    #[test]
    fn another_rule_never_keeps_out_whom_a_policy_names(policies in policies(), more in rule()) {
        prop_assume!(!policies.is_empty());
        let mut wider = policies.clone();
        Arc::make_mut(&mut wider[0]).rules.push(more);
        if judge(&policies, &web(), 8080) == Judgement::Admitted {
            prop_assert_eq!(judge(&wider, &web(), 8080), Judgement::Admitted);
        }
    }
}
