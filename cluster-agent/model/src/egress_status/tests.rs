use super::*;
use crate::index::{INBOUND_PORT, IndexChange, IndexedObject};
use sealane_core::labels::{INJECTED_MESH, INJECTED_UDP_REJECT, INJECTED_UDP_RULES};
use sealane_core::net::udp::UdpAllowlist;
use serde_json::{Value, json};

/// The reason of `Enforced` of a policy for a whole namespace, which has this pod and a policy for other pods.
fn enforced(mut pod: Value, rules: &Value, proxies: &ProxyEgressGaps) -> String {
    let mut index = ClusterIndex::default();
    for (name, selector) in [("all", json!({})), ("other", json!({"matchLabels": {"app": "other"}}))] {
        let object = json!({"metadata": {"namespace": "shop", "name": name}, "spec": {"podSelector": selector, "rules": rules}});
        let (key, policy) =
            IndexedEgressPolicy::reduce(serde_json::from_value(object).unwrap(), &mut Vec::new()).unwrap();
        assert!(policy.errors.is_empty(), "{:?}", policy.errors);
        index.apply(IndexChange::Put(IndexedObject::EgressPolicy(key, policy)));
    }
    (pod["metadata"]["namespace"], pod["metadata"]["name"]) = (json!("shop"), json!("a"));
    for (name, value) in [(INBOUND_PORT, "15008"), (INJECTED_MESH, "sidecar"), (INJECTED_UDP_REJECT, "true")]
    {
        pod["metadata"]["annotations"][name] = json!(value);
    }
    let (key, pod) = PodInfo::reduce(serde_json::from_value(pod).unwrap(), &mut Vec::new()).unwrap().unwrap();
    index.pods.insert(key, pod);
    let mut statuses = egress_statuses(&index, proxies, &SharedProxyConfig::default());
    statuses.pop_first().unwrap().1.conditions.remove(1).reason
}

#[test]
fn ways_around_the_proxy_in_a_pods_spec_are_reported() {
    let annotated = |name: &str, value: &str| json!({"metadata": {"annotations": {name: value}}});
    let labels = BTreeMap::from_iter((0..129).map(|n| (format!("l{n}"), "")));
    for (pod, expected) in [
        (json!({}), "Enforced"),
        (annotated(EXCLUDE_PORTS_ANNOTATION, "53"), "Enforced"),
        (annotated(EXCLUDE_PORTS_ANNOTATION, "53, 443"), "ExcludedPorts"),
        (annotated(EXCLUDE_CIDRS_ANNOTATION, "0.0.0.0/0"), "ExcludedPorts"),
        (
            json!({"spec": {"containers": [{"securityContext": {"privileged": true}}]}}),
            "PrivilegedContainers",
        ),
        (json!({"metadata": {"labels": labels}}), "TooManyLabels"),
    ] {
        assert_eq!(enforced(pod.clone(), &json!([]), &ProxyEgressGaps::default()), expected, "{pod}");
    }
}

#[test]
fn a_proxy_without_port_ranges_is_outdated_only_for_a_policy_that_has_one() {
    let proxies = ProxyEgressGaps { without_egress_v2: ["shop/a".to_owned()].into(), ..Default::default() };
    for (port, expected) in [(json!(443), "Enforced"), (json!("8000-8999"), "OutdatedProxies")] {
        let rules = json!([{"hosts": ["a.example"], "ports": [port]}]);
        assert_eq!(enforced(json!({}), &rules, &proxies), expected);
    }
}

#[test]
fn a_sidecar_that_started_with_other_udp_rules_is_reported() {
    let started_with = |destination: &str| {
        let allowlist =
            UdpAllowlist { destinations: vec![destination.parse().unwrap()], rejects_private: false };
        json!({"metadata": {"annotations": {INJECTED_UDP_RULES: udp_fingerprint(&allowlist).unwrap().to_string()}}})
    };
    let ntp = json!([{"addresses": ["192.0.2.1/32"], "ports": [123], "protocol": "UDP"}]);
    for (pod, rules, expected) in [
        (started_with("192.0.2.1/32:123"), &ntp, "Enforced"),
        (started_with("192.0.2.0/24:123"), &ntp, "UdpNotRejected"),
        (started_with("192.0.2.1/32:123"), &json!([]), "UdpNotRejected"),
        (json!({}), &ntp, "UdpNotRejected"),
    ] {
        assert_eq!(enforced(pod.clone(), rules, &ProxyEgressGaps::default()), expected, "{pod} {rules}");
    }
}
