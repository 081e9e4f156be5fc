use super::*;
use sealane_agent_model::index::{Change, Part, Pod};
use sealane_agent_model::proxy_config::Judged;
use sealane_agent_model::proxy_config::testing::{catalog, name, pod, shard};
use serde_json::{Value, json};

const WEB: &str = "spiffe://east.fed/ns/shop/sa/web";
const NOW: Millis = Millis(LATELY_MS);

/// Builds an index with the pod `shop/a` and the given policies.
fn index(policies: &[(&str, &str, Value)]) -> Index {
    let metadata = json!({ "namespace": "shop", "name": "a" });
    let object = serde_json::from_value(json!({ "metadata": metadata })).unwrap();
    let (key, facts) = Pod::reduce(object, &mut Vec::new()).unwrap().unwrap();
    let mut index = Index::default();
    index.apply(Change::Put(Part::Pod(key, facts)));
    for (namespace, name, spec) in policies {
        let metadata = json!({ "namespace": namespace, "name": name });
        let object = serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap();
        let (key, policy) = Policy::reduce(object, &mut Vec::new()).unwrap();
        index.apply(Change::Put(Part::Policy(key, policy)));
    }
    index
}

fn judged(service: Option<&str>, caller: &str, policy: &str, passed: bool) -> Judged {
    Judged {
        service: service.map(str::to_owned),
        caller: caller.to_owned(),
        policy: policy.to_owned(),
        passed,
        calls: 1,
        last_ms: 1,
        reason: None,
    }
}

fn proxy(role: &'static str, pod: Option<&str>, judged: Vec<Judged>) -> ProxyStatus {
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
    }
}

/// The report lines for `shop/cart`, which the pod `shop/a` serves.
fn told(index: &Index, proxies: &[ProxyStatus], now: Millis) -> Vec<String> {
    let lines = lines(index, &catalog(&[("shop/cart", shard(&["a"]))]), &Calls::of(proxies.iter(), now));
    assert!(lines.iter().all(|(service, _)| *service == name::<ServiceKey>("shop/cart")));
    lines.into_iter().map(|(_, said)| said).collect()
}

#[test]
fn callers_that_are_kept_out_are_told_with_the_reason_before_the_policies() {
    let rules = json!([{ "namespaces": ["billing"] }]);
    let index = index(&[
        ("shop", "cart", json!({ "rules": rules, "mtls": "Strict" })),
        ("shop", "next", json!({ "rules": rules, "mode": "Audit" })),
        ("shop", "odd", json!({ "rule": [] })),
        ("shop", "others", json!({ "rules": rules, "podSelector": { "matchLabels": { "app": "b" } } })),
        ("sealane-system", "mtls", json!({ "mtls": "Audit" })),
    ]);
    let sidecar = vec![
        judged(Some("shop/cart"), WEB, "shop/cart", false),
        judged(Some("shop/cart"), WEB, "shop/next", true),
        judged(None, "10.0.0.9", "shop/cart", false),
        judged(None, "10.0.0.8", "sealane-system/mtls", true),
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
    assert_eq!(told(&index, &[proxy("sidecar", Some("shop/a"), sidecar)], NOW), expected);
}

#[test]
fn only_what_was_lately_and_what_a_proxy_may_speak_of_is_told() {
    let index = index(&[("shop", "cart", json!({ "rules": [{ "namespaces": ["billing"] }] }))]);
    let applies = "these AccessPolicies apply: shop/cart".to_owned();
    let refused = || vec![judged(Some("shop/cart"), WEB, "shop/cart", false)];
    let said = vec![format!("refused {WEB}: no rule of shop/cart named it"), applies.clone()];
    assert_eq!(told(&index, &[proxy("gateway", None, refused())], NOW), said);
    assert_eq!(
        told(&index, &[proxy("gateway", None, refused())], Millis(NOW.0 + 1)),
        std::slice::from_ref(&applies)
    );
    assert_eq!(
        told(&index, &[proxy("sidecar", Some("other/a"), refused())], NOW),
        std::slice::from_ref(&applies)
    );
    let gone = vec![judged(Some("shop/cart"), WEB, "shop/gone", false)];
    assert_eq!(told(&index, &[proxy("gateway", None, gone)], NOW), [applies]);
    assert_eq!(told(&self::index(&[]), &[proxy("gateway", None, refused())], NOW), Vec::<String>::new());
}

#[test]
fn of_many_callers_some_are_told_and_how_many_more_there_are() {
    let index = index(&[("shop", "cart", json!({ "rules": [{ "namespaces": ["billing"] }] }))]);
    let calls =
        (0..CALLERS + 2).map(|n| judged(Some("shop/cart"), &format!("{WEB}-{n}"), "shop/cart", false));
    let said = told(&index, &[proxy("gateway", None, calls.collect())], NOW);
    let mut expected: Vec<String> =
        (0..CALLERS).map(|n| format!("refused {WEB}-{n}: no rule of shop/cart named it")).collect();
    expected.extend(["and 2 more callers", "these AccessPolicies apply: shop/cart"].map(str::to_owned));
    assert_eq!(said, expected);
}

#[test]
fn calls_that_gateways_do_not_lead_on_are_told_of_imports_too_whatever_policies_there_are() {
    let calls = |callers: usize| {
        let call = |n: usize| Judged {
            reason: Some("its address belongs to no pod".to_owned()),
            ..judged(Some("shop/import"), &format!("10.0.0.{n}"), "", false)
        };
        let gateway = proxy("gateway", None, (0..callers).map(call).collect());
        Calls::of([gateway].iter(), NOW)
    };
    let told = |calls: &Calls| -> Vec<String> {
        let lines = lines(&index(&[]), &Catalog::default(), calls);
        lines.into_iter().map(|(service, said)| format!("{service}: {said}")).collect()
    };
    let expected = "shop/import: a gateway refused 10.0.0.0: its address belongs to no pod";
    assert_eq!(told(&calls(1)), [expected]);
    let many = told(&calls(CALLERS + 2));
    assert_eq!(many.len(), CALLERS + 1);
    assert_eq!(many.last().map(String::as_str), Some("shop/import: gateways refused 2 more callers"));
}

#[test]
fn an_export_without_a_pod_has_the_policies_of_its_namespace() {
    let index = index(&[("shop", "all", json!({ "rules": [{ "namespaces": ["billing"] }] }))]);
    let mut made = shard(&["a"]);
    for backend in made.backends.values_mut() {
        assert_eq!(backend.pod.take(), Some(pod("a")));
    }
    let lines = lines(&index, &catalog(&[("shop/cart", made)]), &Calls::default());
    assert_eq!(lines, [(name::<ServiceKey>("shop/cart"), "these AccessPolicies apply: shop/all".to_owned())]);
}

#[test]
fn what_proxies_report_to_another_replica_is_told_too() {
    let policies = [("shop", "cart", json!({ "rules": [{ "namespaces": ["billing"] }] }))];
    let refused = vec![judged(Some("shop/cart"), WEB, "shop/cart", false)];
    let mut access = AccessLoop {
        index: Arc::new(RwLock::new(index(&policies))),
        catalog: watch::Sender::new(Some(catalog(&[("shop/cart", shard(&["a"]))]))).subscribe(),
        proxies: watch::Sender::default().subscribe(),
        others: watch::Sender::new(vec![proxy("sidecar", Some("shop/a"), refused)]).subscribe(),
        told: watch::Sender::default(),
    };
    let expected = format!("refused {WEB}: no rule of shop/cart named it");
    assert_eq!(access.look(NOW).first(), Some(&(name("shop/cart"), expected)));
}
