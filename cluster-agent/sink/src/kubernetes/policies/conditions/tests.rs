use super::*;
use sealane_agent_model::index::{Change, Part, Pod};
use sealane_core::name::{PodKey, ServiceAccount};
use sealane_core::time::Millis;
use serde_json::{Value, json};

pub(crate) fn pod(name: &str, inbound_port: Option<u16>) -> Change {
    let pod = Pod {
        uid: None,
        account: Some(ServiceAccount::parse("default").unwrap()),
        ips: vec![],
        on_host: false,
        ready: true,
        node: None,
        inbound_port,
        past_sidecar: Default::default(),
        injection: Default::default(),
        network: None,
        labels: Default::default(),
        started: Millis(0),
        notes: vec![],
    };
    Change::Put(Part::Pod(PodKey { namespace: "shop".parse().unwrap(), name: name.to_owned() }, pod))
}

pub(crate) fn policy(spec: Value) -> Change {
    let metadata = json!({ "namespace": "shop", "name": "all", "generation": 2 });
    let object = serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap();
    let (key, policy) = Policy::reduce(object, &mut Vec::new()).unwrap();
    Change::Put(Part::Policy(key, policy))
}

/// The status and the reason of each condition of the policy `shop/all`.
fn said(changes: Vec<Change>, callers: &BTreeMap<String, Callers>) -> [(&'static str, String); 3] {
    let mut index = Index::default();
    changes.into_iter().for_each(|change| drop(index.apply(change)));
    let (key, wanted) = all(&index, callers, &BTreeSet::new()).pop_first().unwrap();
    assert_eq!((key.to_string().as_str(), wanted.generation), ("shop/all", Some(2)));
    let drafts: [Draft; 3] = wanted.drafts.try_into().unwrap();
    assert_eq!(drafts.each_ref().map(|draft| draft.kind), ["Accepted", "Enforced", "CallersRefused"]);
    drafts.map(|draft| (draft.status, draft.reason))
}

#[test]
fn a_policy_says_whether_its_pods_can_be_called_past_it() {
    let rules = json!([{ "namespaces": ["web"] }]);
    let strict = || policy(json!({ "rules": rules, "mtls": "Strict" }));
    let table = [
        (vec![strict()], "False", "NoPods"),
        (vec![strict(), pod("a", Some(15008))], "True", "Enforced"),
        (vec![strict(), pod("a", Some(15008)), pod("b", None)], "False", "PodsWithoutProxy"),
        (vec![policy(json!({ "rules": rules })), pod("a", Some(15008))], "False", "Unencrypted"),
        (vec![policy(json!({})), pod("a", None)], "False", "NoRules,PodsWithoutProxy"),
        (
            vec![policy(json!({ "rules": rules, "mode": "Audit", "mtls": "Strict" })), pod("a", Some(15008))],
            "False",
            "Audit",
        ),
    ];
    for (changes, status, reason) in table {
        let [accepted, enforced, refused] = said(changes, &BTreeMap::new());
        assert_eq!(accepted, ("True", "Accepted".to_owned()));
        assert_eq!(enforced, (status, reason.to_owned()));
        assert_eq!(refused, ("False", "NoCallers".to_owned()));
    }
}

#[test]
fn a_policy_names_some_of_the_pods_that_can_be_called_past_it() {
    let mut index = Index::default();
    index.apply(policy(json!({ "rules": [{ "namespaces": ["web"] }] })));
    for n in 0..7 {
        index.apply(pod(&format!("bare-{n}"), None));
    }
    index.apply(pod("open", Some(15008)));
    let (_, wanted) = all(&index, &BTreeMap::new(), &BTreeSet::new()).pop_first().unwrap();
    let message = "these pods have no sidecar, so any client that reaches their addresses bypasses all proxies and \
         gateways: shop/bare-0, shop/bare-1, shop/bare-2, shop/bare-3, shop/bare-4 and 2 more. Add a \
         sidecar, or block callers with a NetworkPolicy; plaintext callers bypass the sidecars of these \
         pods:";
    let expected = Draft::new("Enforced", "False", "PodsWithoutProxy,Unencrypted", message.to_owned());
    assert_eq!(wanted.drafts[1], expected);
}

#[test]
fn a_policy_does_not_claim_to_hold_while_a_sidecar_reports_that_it_is_passed_by() {
    let mut index = Index::default();
    for change in [policy(json!({ "mtls": "Strict" })), pod("a", Some(15008)), pod("b", Some(15008))] {
        drop(index.apply(change));
    }
    let enforced = |uncaptured: &[&str]| {
        let uncaptured = uncaptured.iter().map(|pod| (*pod).to_owned()).collect();
        let (_, wanted) = all(&index, &BTreeMap::new(), &uncaptured).pop_first().unwrap();
        (wanted.drafts[1].status, wanted.drafts[1].reason.clone())
    };
    assert_eq!(enforced(&[]), ("True", "Enforced".to_owned()));
    assert_eq!(enforced(&["shop/b"]), ("False", "NotCaptured".to_owned()));
}

#[test]
fn a_policy_does_not_claim_to_hold_where_a_pod_says_that_callers_pass_its_sidecar_by() {
    let table = [
        (PastSidecar::Nothing, "True", "Enforced"),
        (PastSidecar::SomePorts, "False", "ExcludedPorts"),
        (PastSidecar::Everything, "False", "NotCaptured"),
    ];
    for (past_sidecar, status, reason) in table {
        let Change::Put(Part::Pod(key, part)) = pod("a", Some(15008)) else { panic!("it is no pod") };
        let pod = Change::Put(Part::Pod(key, Pod { past_sidecar, ..part }));
        let [_, enforced, _] = said(vec![policy(json!({ "mtls": "Strict" })), pod], &BTreeMap::new());
        assert_eq!(enforced, (status, reason.to_owned()));
    }
}

#[test]
fn a_policy_that_is_not_understood_says_so() {
    let [accepted, ..] = said(vec![policy(json!({ "rule": [] }))], &BTreeMap::new());
    assert_eq!(accepted, ("False", "Invalid".to_owned()));
}

#[test]
fn a_policy_names_some_of_the_callers_that_it_keeps_out_and_the_way_in() {
    let identity = |n: usize| format!("spiffe://east.fed/ns/shop/sa/web-{n}");
    let callers = Callers { refused: (0..7).map(identity).collect(), passed: ["10.0.0.9".to_owned()].into() };
    let draft = refused(&callers);
    let named = (0..5).map(identity).collect::<Vec<_>>().join(", ");
    let message = format!(
        "refused: {named} and 2 more; allowed, because the policy is in audit mode: 10.0.0.9; to let a \
         SPIFFE ID call, name it in spec.rules; an address means a plaintext caller: give its pod a \
         sidecar"
    );
    assert_eq!(draft, Draft::new(REFUSED, "True", "Refused,WouldRefuse", message));
}
