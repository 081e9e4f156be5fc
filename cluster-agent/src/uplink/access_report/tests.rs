use super::*;
use sealane_agent_model::index::{IndexChange, IndexedObject, PodInfo};
use sealane_agent_model::proxy_config::DeniedCalls;
use sealane_agent_model::proxy_config::testing::{catalog, name, pod, shard};
use sealane_route::access::{AccessPolicy, DenialCause};
use serde_json::{Value, json};

const WEB: &str = "spiffe://east.fed/ns/shop/sa/web";
const NOW: Millis = Millis(RECENT_CALL_WINDOW_MS);

/// Builds an index with the pod `shop/a` and the given policies.
fn index(policies: &[(&str, &str, Value)]) -> ClusterIndex {
    let metadata = json!({ "namespace": "shop", "name": "a" });
    let object = serde_json::from_value(json!({ "metadata": metadata })).unwrap();
    let (key, facts) = PodInfo::reduce(object, &mut Vec::new()).unwrap().unwrap();
    let mut index = ClusterIndex::default();
    index.apply(IndexChange::Put(IndexedObject::Pod(key, facts)));
    for (namespace, name, spec) in policies {
        let metadata = json!({ "namespace": namespace, "name": name });
        let object = serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap();
        let (key, policy) = IndexedPolicy::reduce(object, &mut Vec::new()).unwrap();
        index.apply(IndexChange::Put(IndexedObject::Policy(key, policy)));
    }
    index
}

fn denied_calls(service: Option<&str>, caller: &str, policy: &str, passed: bool) -> DeniedCalls {
    DeniedCalls {
        service: service.map(str::to_owned),
        caller: caller.to_owned(),
        policy: policy.to_owned(),
        detail: DenialDetail::default(),
        passed,
        calls: 1,
        last_ms: 1,
        reason: None,
    }
}

fn proxy(role: &'static str, pod: Option<&str>, judged: Vec<DeniedCalls>) -> ProxyStatus {
    ProxyStatus {
        role,
        spiffe_id: String::new(),
        pod: pod.map(str::to_owned),
        inbound_address: String::new(),
        draining: false,
        sent_version: 1,
        applied_version: 1,
        applied_revision: String::new(),
        error: String::new(),
        unreached: None,
        judged,
        uncaptured: None,
        bypassed: None,
        is_outdated: false,
        missing_features: Vec::new(),
        is_worker: false,
    }
}

/// The report lines for `shop/cart`, which the pod `shop/a` serves.
fn lines_for_cart(index: &ClusterIndex, proxies: &[ProxyStatus], now: Millis) -> Vec<String> {
    let lines =
        lines(index, &catalog(&[("shop/cart", shard(&["a"]))]), &RecentDenials::of(proxies.iter(), now));
    assert!(lines.iter().all(|(service, _)| *service == name::<ServiceKey>("shop/cart")));
    lines.into_iter().map(|(_, line)| line).collect()
}

#[test]
fn denied_callers_are_listed_with_reason_before_the_policies() {
    let rules = json!([{ "namespaces": ["billing"] }]);
    let index = index(&[
        ("shop", "cart", json!({ "rules": rules, "mtls": "Strict" })),
        ("shop", "next", json!({ "rules": rules, "mode": "Audit" })),
        ("shop", "odd", json!({ "rule": [] })),
        ("shop", "others", json!({ "rules": rules, "podSelector": { "matchLabels": { "app": "b" } } })),
        ("sealane-system", "mtls", json!({ "mtls": "Audit" })),
    ]);
    let sidecar = vec![
        denied_calls(Some("shop/cart"), WEB, "shop/cart", false),
        denied_calls(Some("shop/cart"), WEB, "shop/next", true),
        denied_calls(None, "10.0.0.9", "shop/cart", false),
        denied_calls(None, "10.0.0.8", "sealane-system/mtls", true),
    ];
    let expected = [
        "refused 10.0.0.9: it sent plaintext (mtls: Strict in shop/cart)".to_owned(),
        format!("refused {WEB}: no rule of shop/cart named it"),
        "allowed 10.0.0.8, although it sent plaintext (mtls: Audit in sealane-system/mtls)".to_owned(),
        format!("allowed {WEB}, although no rule of shop/next named it (mode: Audit)"),
        "these AccessPolicies apply: sealane-system/mtls (only for plaintext callers), shop/cart, \
         shop/next (audit mode), shop/odd (invalid, so it admits nobody)"
            .to_owned(),
    ];
    assert_eq!(lines_for_cart(&index, &[proxy("sidecar", Some("shop/a"), sidecar)], NOW), expected);
}

#[test]
fn refusals_name_their_rule_and_cause() {
    let spec = json!({ "rules": [{ "namespaces": ["billing"] }] });
    let index = index(&[("shop", "cart", spec)]);
    let denied = |service, caller, rule, code, passed| DeniedCalls {
        detail: DenialDetail { rule, cause: DenialCause::from_code(code) },
        ..denied_calls(service, caller, "shop/cart", passed)
    };
    let calls = vec![
        denied(None, "10.0.0.9", Some(0), "deny_rule", false),
        denied(Some("shop/cart"), WEB, None, "no_rule", false),
        denied(Some("shop/cart"), WEB, Some(1), "token_expired", false),
        denied(Some("shop/cart"), WEB, Some(2), "authorizer_failed", false),
        denied(Some("shop/cart"), WEB, Some(0), "deny_rule", true),
    ];
    let expected = [
        "refused calls of 10.0.0.9 (plaintext): shop/cart rules[0]: a deny rule matches",
        &format!(
            "refused calls of {WEB}: shop/cart rules[1]: the token has expired; shop/cart rules[2]: the authorizer failed"
        ),
        &format!("refused {WEB}: no rule of shop/cart named it"),
        &format!("would refuse calls of {WEB}: shop/cart rules[0]: a deny rule matches (Audit)"),
        "these AccessPolicies apply: shop/cart",
    ];
    assert_eq!(lines_for_cart(&index, &[proxy("sidecar", Some("shop/a"), calls)], NOW), expected);
}

#[test]
fn policies_that_are_no_allowlists_are_marked() {
    let index = index(&[("shop", "cart", json!({}))]);
    let suffix = |ports| {
        let rules = vec![AccessRule { ports, ..AccessRule::deny_all() }];
        let access = AccessPolicy::new("", PolicyMode::Enforce, rules);
        let (_, empty) = index.policies.iter().next().unwrap();
        policy_suffix(&IndexedPolicy { access: Some(Arc::new(access)), ..IndexedPolicy::clone(empty) })
    };
    assert_eq!(
        [vec![80], vec![]].map(suffix),
        [" (only deny rules)", " (invalid, so it refuses every caller)"]
    );
}

#[test]
fn only_recent_and_authorized_reports_are_listed() {
    let index = index(&[("shop", "cart", json!({ "rules": [{ "namespaces": ["billing"] }] }))]);
    let applies = "these AccessPolicies apply: shop/cart".to_owned();
    let refused = || vec![denied_calls(Some("shop/cart"), WEB, "shop/cart", false)];
    let line = vec![format!("refused {WEB}: no rule of shop/cart named it"), applies.clone()];
    assert_eq!(lines_for_cart(&index, &[proxy("gateway", None, refused())], NOW), line);
    assert_eq!(
        lines_for_cart(&index, &[proxy("gateway", None, refused())], Millis(NOW.0 + 1)),
        std::slice::from_ref(&applies)
    );
    assert_eq!(
        lines_for_cart(&index, &[proxy("sidecar", Some("other/a"), refused())], NOW),
        std::slice::from_ref(&applies)
    );
    let gone = vec![denied_calls(Some("shop/cart"), WEB, "shop/gone", false)];
    assert_eq!(lines_for_cart(&index, &[proxy("gateway", None, gone)], NOW), [applies]);
    assert_eq!(
        lines_for_cart(&self::index(&[]), &[proxy("gateway", None, refused())], NOW),
        Vec::<String>::new()
    );
}

#[test]
fn many_callers_are_truncated_with_a_count() {
    let index = index(&[("shop", "cart", json!({ "rules": [{ "namespaces": ["billing"] }] }))]);
    let calls = (0..MAX_CALLERS_PER_SERVICE + 2)
        .map(|n| denied_calls(Some("shop/cart"), &format!("{WEB}-{n}"), "shop/cart", false));
    let line = lines_for_cart(&index, &[proxy("gateway", None, calls.collect())], NOW);
    let mut expected: Vec<String> = (0..MAX_CALLERS_PER_SERVICE)
        .map(|n| format!("refused {WEB}-{n}: no rule of shop/cart named it"))
        .collect();
    expected.extend(["and 2 more callers", "these AccessPolicies apply: shop/cart"].map(str::to_owned));
    assert_eq!(line, expected);
}

#[test]
fn gateway_refusals_are_reported_for_imports_without_policies() {
    let calls = |callers: usize| {
        let call = |n: usize| DeniedCalls {
            reason: Some("its address belongs to no pod".to_owned()),
            ..denied_calls(Some("shop/import"), &format!("10.0.0.{n}"), "", false)
        };
        let gateway = proxy("gateway", None, (0..callers).map(call).collect());
        RecentDenials::of([gateway].iter(), NOW)
    };
    let report_lines = |calls: &RecentDenials| -> Vec<String> {
        let lines = lines(&index(&[]), &LocalCatalog::default(), calls);
        lines.into_iter().map(|(service, line)| format!("{service}: {line}")).collect()
    };
    let expected = "shop/import: a gateway refused 10.0.0.0: its address belongs to no pod";
    assert_eq!(report_lines(&calls(1)), [expected]);
    let many = report_lines(&calls(MAX_CALLERS_PER_SERVICE + 2));
    assert_eq!(many.len(), MAX_CALLERS_PER_SERVICE + 1);
    assert_eq!(many.last().map(String::as_str), Some("shop/import: gateways refused 2 more callers"));
}

#[test]
fn an_export_without_a_pod_has_the_policies_of_its_namespace() {
    let index = index(&[("shop", "all", json!({ "rules": [{ "namespaces": ["billing"] }] }))]);
    let mut made = shard(&["a"]);
    for backend in made.backends.values_mut() {
        assert_eq!(backend.pod.take(), Some(pod("a")));
    }
    let lines = lines(&index, &catalog(&[("shop/cart", made)]), &RecentDenials::default());
    assert_eq!(lines, [(name::<ServiceKey>("shop/cart"), "these AccessPolicies apply: shop/all".to_owned())]);
}

#[test]
fn reports_from_other_replicas_are_included() {
    let policies = [("shop", "cart", json!({ "rules": [{ "namespaces": ["billing"] }] }))];
    let refused = vec![denied_calls(Some("shop/cart"), WEB, "shop/cart", false)];
    let mut access = AccessReporter {
        index: Arc::new(RwLock::new(index(&policies))),
        catalog: watch::Sender::new(Some(catalog(&[("shop/cart", shard(&["a"]))]))).subscribe(),
        proxies: watch::Sender::default().subscribe(),
        others: watch::Sender::new(vec![proxy("sidecar", Some("shop/a"), refused)]).subscribe(),
        lines: watch::Sender::default(),
    };
    let expected = format!("refused {WEB}: no rule of shop/cart named it");
    assert_eq!(access.build_lines(NOW).first(), Some(&(name("shop/cart"), expected)));
}

#[test]
fn http_rules_add_outdated_proxies_and_broader_rules() {
    let rules = json!([{ "http": { "ports": [80], "methods": ["GET"] } }, { "namespaces": ["admin"] }]);
    let index = index(&[("shop", "cart", json!({ "rules": rules }))]);
    let sidecar =
        proxy("sidecar", Some("shop/a"), vec![denied_calls(Some("shop/cart"), WEB, "shop/cart", false)]);
    let proxies = [sidecar, proxy("gateway", None, vec![])].map(|p| ProxyStatus { is_outdated: true, ..p });
    let expected = [
        "refused every caller: the proxies of shop/a are too old for their policies",
        &format!("refused calls of {WEB}: no rule of shop/cart allowed them"),
        "these AccessPolicies apply: shop/cart",
        "spec.rules[0] of shop/cart does not limit callers that also match spec.rules[1] of shop/cart",
    ];
    assert_eq!(lines_for_cart(&index, &proxies, NOW), expected);
}

#[test]
fn newest_cause_comes_first() {
    let index = index(&[("shop", "cart", json!({ "rules": [{ "namespaces": ["billing"] }] }))]);
    let calls = [(1, 1), (0, 2), (1, 3)].map(|(rule, last_ms)| DeniedCalls {
        detail: DenialDetail { rule: Some(rule), cause: Some(DenialCause::DenyRule) },
        last_ms,
        ..denied_calls(Some("shop/cart"), WEB, "shop/cart", false)
    });
    let expected = format!(
        "refused calls of {WEB}: shop/cart rules[1]: a deny rule matches; shop/cart rules[0]: a deny rule matches"
    );
    assert_eq!(lines_for_cart(&index, &[proxy("gateway", None, calls.to_vec())], NOW)[0], expected);
}
