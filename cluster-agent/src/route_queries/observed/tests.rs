use super::*;
use sealane_agent_model::catalog::testing::{endpoint, export, facts, key, pod, slice};
use sealane_agent_model::index::{IndexChange, IndexedObject, IndexedPolicy};
use sealane_core::diagnostics::outside::OutsideDestination;
use sealane_core::model::service::ServiceKind;
use serde_json::{Value, json};

fn index() -> ClusterIndex {
    let mut index = ClusterIndex::default();
    for object in
        [facts(ServiceKind::ClusterIp), pod(None), slice(vec![endpoint("10.1.0.1", Some("web-0"))]), export()]
    {
        index.apply(IndexChange::Put(object));
    }
    index
}

/// The pod's calls, of which the last is the latest: from east, in plaintext, to a name, and to an address.
fn collected(max_age_ms: Option<u64>) -> ClusterCalls {
    let (index, mut calls) = (index(), ObservedCalls::default());
    let (name, pod) = index.pods.iter().next().unwrap();
    let caller = ObservedCaller::Mtls {
        identity: "spiffe://east.fed/ns/ops/sa/backup".parse().unwrap(),
        cluster: "east".parse().ok(),
    };
    let outside =
        |host, port, protocol| ObservedCall::Outside(OutsideDestination { host, port, protocol }, None);
    let seen = [
        ObservedCall::Inbound { service: Some(key()), port: 8080, caller },
        ObservedCall::Inbound { service: None, port: 9090, caller: ObservedCaller::Plaintext },
        outside(OutsideHost::Name("api.example".into()), 443, OutsideProtocol::Tls),
        outside(OutsideHost::Address([192, 0, 2, 1].into()), 5432, OutsideProtocol::Tcp),
    ];
    for (call, at) in seen.into_iter().zip(1..) {
        calls.record(&ObservedWorkload::of_pod(name, pod), CallRecord::new(call, None, Millis(at)));
    }
    let filter = CallFilter { namespaces: ["shop".to_owned()].into(), max_age_ms, only_exports: false };
    CallCollector::new(&index, &filter, false).collect(&calls, &BTreeSet::new(), Millis(5))
}

fn policy(kind: &str, spec: &Value) -> Value {
    json!({"apiVersion": "sealane.dev/v1alpha1", "kind": kind, "metadata": {"namespace": "shop", "name": "p"}, "spec": spec})
}

fn refused_ports(index: &ClusterIndex, assumed: Vec<Value>) -> String {
    let workloads = collected(None).workloads;
    let refused = check(index, &workloads, assumed).unwrap().refused.into_iter();
    Vec::from_iter(
        refused.map(|it| format!("{:?} {}", it.verdict, workloads[it.workload].calls[it.call].port)),
    )
    .join(", ")
}

#[test]
fn a_workload_without_recent_calls_is_listed_with_its_ports() {
    let ClusterCalls { workloads, accounts, .. } = collected(Some(0));
    assert_eq!(json!(workloads[0].ports), json!([{"service": "shop/web", "port": 80, "app_port": 8080}]));
    assert_eq!((workloads[0].calls.len(), json!(accounts)), (0, json!({"shop/web": ["cart"]})));
    assert_eq!(collected(Some(1)).workloads[0].calls.len(), 1);
}

#[test]
fn assumed_policies_are_checked_as_if_enforced() {
    let hosts = json!([{"hosts": ["*.example"], "ports": [443]}, {"hosts": ["db.example"], "ports": [5432], "protocol": "TCP"}]);
    for (kind, spec, expected) in [
        ("AccessPolicy", json!({"rules": [{"clusters": ["east"]}]}), ""),
        ("AccessPolicy", json!({"mode": "Audit", "rules": [{"clusters": ["west"]}]}), "Denied 8080"),
        (
            "AccessPolicy",
            json!({"rules": [{"http": {"ports": [8080], "methods": ["GET"]}}]}),
            "Conditional 8080",
        ),
        ("AccessPolicy", json!({"mtls": "Strict"}), "Denied 9090"),
        ("EgressPolicy", json!({"mode": "Audit", "rules": []}), "Denied 443, Denied 5432"),
        ("EgressPolicy", json!({"podSelector": {"matchLabels": {"app": "other"}}, "rules": []}), ""),
        ("EgressPolicy", json!({"rules": [{"addresses": ["192.0.2.0/24"]}]}), "Denied 443"),
        ("EgressPolicy", json!({"rules": hosts}), "Conditional 5432"),
        // The observed name may be a CNAME for this host.
        (
            "EgressPolicy",
            json!({"rules": [{"hosts": ["lb.example"], "ports": [443], "protocol": "TCP"}]}),
            "Denied 5432, Conditional 443",
        ),
    ] {
        assert_eq!(refused_ports(&index(), vec![policy(kind, &spec)]), expected, "{spec}");
    }
}

#[test]
fn a_preview_names_a_policy_that_selects_nothing() {
    for (selector, count) in [(json!({}), 0), (json!({"matchLabels": {"app": "typo"}}), 1)] {
        let assumed = vec![policy("EgressPolicy", &json!({"podSelector": selector, "rules": []}))];
        let notes = check(&index(), &collected(None).workloads, assumed).unwrap().notes;
        assert_eq!(notes.iter().filter(|note| note.contains("shop/p selects no")).count(), count);
    }
}

#[test]
fn a_preview_leaves_out_what_only_other_policies_refuse() {
    let (mut index, closed) = (index(), policy("AccessPolicy", &json!({"rules": [{"clusters": ["west"]}]})));
    assert!(restricted_exports(&index).is_empty());
    let (name, parsed) =
        IndexedPolicy::reduce(serde_json::from_value(closed.clone()).unwrap(), &mut Vec::new()).unwrap();
    index.apply(IndexChange::Put(IndexedObject::Policy(name, parsed)));
    assert_eq!(restricted_exports(&index), ["shop/web".to_owned()].into());
    assert_eq!(refused_ports(&index, Vec::new()), "Denied 8080");
    assert_eq!(refused_ports(&index, vec![closed]), "Denied 8080");
    assert_eq!(
        refused_ports(&index, vec![policy("EgressPolicy", &json!({"rules": []}))]),
        "Denied 443, Denied 5432"
    );
}

#[test]
fn an_overflow_or_an_outdated_proxy_makes_the_answer_incomplete() {
    let (index, filter) = (index(), CallFilter::default());
    let is_incomplete = |kind: BlindSpotKind| {
        let blind_spots = BTreeSet::from([BlindSpot { kind, workload: None }]);
        let collector = CallCollector::new(&index, &filter, false);
        collector.collect(&ObservedCalls::default(), &blind_spots, Millis(5)).incomplete
    };
    let kinds = [BlindSpotKind::Overflow, BlindSpotKind::OutdatedProxy, BlindSpotKind::Unmeshed];
    assert_eq!(kinds.map(is_incomplete), [true, true, false]);
}

#[test]
fn unknown_egress_policies_make_the_answer_incomplete_and_refuse_their_preview() {
    for (knowledge, is_unknown) in
        [(KindKnowledge::Complete, false), (KindKnowledge::Unused, false), (KindKnowledge::Unknown, true)]
    {
        let (mut index, filter) = (index(), CallFilter::default());
        index.egress_knowledge = knowledge;
        let answer = CallCollector::new(&index, &filter, false).collect(
            &ObservedCalls::default(),
            &BTreeSet::new(),
            Millis(5),
        );
        let is_named = answer.gaps.iter().any(|gap| gap.contains("cannot list EgressPolicies"));
        assert_eq!((answer.incomplete, is_named), (is_unknown, is_unknown), "{knowledge:?}");
        let policies = index.only_policies_with(Vec::new());
        let is_refused = |kind| {
            let checked = check(&policies, &[], vec![policy(kind, &json!({"rules": []}))]);
            matches!(checked, Err(TrafficQueryError::UnknownEgressPolicies))
        };
        assert_eq!(["EgressPolicy", "AccessPolicy"].map(is_refused), [is_unknown, false], "{knowledge:?}");
    }
}
