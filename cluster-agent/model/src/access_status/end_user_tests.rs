//! The conditions of policies with deny, token and authorizer rules.

use super::tests::first_status;
use super::*;
use crate::condition::ConditionDraft;
use crate::index::{INBOUND_CAPTURE, INBOUND_CAPTURE_PORTS, INBOUND_PORT, OPEN_PORTS, PodInfo};
use crate::proxy_config::RuleVersion;
use sealane_core::node_mode::{REASON_CAPTURED, REASON_INBOUND_CAPTURED, WAIT_CONTAINER, WORKER_CONDITION};
use serde_json::{Value, json};

/// A condition of a cluster-wide policy with these rules, over the pod `shop/a`.
fn condition(kind: &str, rules: &Value, mut pod: Value, outdated: &OutdatedProxies) -> ConditionDraft {
    let mut index = ClusterIndex::default();
    let object =
        json!({"metadata": {"namespace": "sealane-system", "name": "all"}, "spec": {"rules": rules}});
    let (key, policy) =
        IndexedPolicy::reduce(serde_json::from_value(object).unwrap(), &mut Vec::new()).unwrap();
    assert!(policy.errors.is_empty(), "{:?}", policy.errors);
    index.policies.insert(key, policy);
    (pod["metadata"]["namespace"], pod["metadata"]["name"]) = (json!("shop"), json!("a"));
    let (key, pod) = PodInfo::reduce(serde_json::from_value(pod).unwrap(), &mut Vec::new()).unwrap().unwrap();
    index.pods.insert(key, pod);
    let status =
        first_status(&index, &ProxyAccessReports { outdated: outdated.clone(), ..Default::default() });
    status.conditions.into_iter().find(|draft| draft.kind == kind).unwrap()
}

fn sidecar(annotation: &str, value: &str) -> Value {
    json!({"metadata": {"annotations": {INBOUND_PORT: "15008", annotation: value}}})
}

fn worker(reason: &str, probe_port: u16) -> Value {
    let app = json!({"name": "app", "livenessProbe": {"tcpSocket": {"port": probe_port}}});
    json!({
        "spec": {"initContainers": [{"name": WAIT_CONTAINER}], "containers": [app]},
        "status": {"conditions": [{"type": WORKER_CONDITION, "status": "True", "reason": reason}]},
    })
}

fn deny() -> Value {
    json!({"deny": {"ports": [80]}})
}

fn token() -> Value {
    json!({"http": {"ports": [80], "token": {"issuer": "https://login.test", "audiences": ["cart"]}}})
}

#[test]
fn rule_is_enforced_exactly_where_its_ports_are_captured() {
    let mut host_network = sidecar(INBOUND_CAPTURE, "true");
    host_network["spec"]["hostNetwork"] = json!(true);
    for (pod, on_port_80, on_all_ports) in [
        (sidecar(INBOUND_CAPTURE, "true"), "Enforced", "Enforced"),
        (sidecar(INBOUND_CAPTURE, "false"), "NotCaptured", "NotCaptured"),
        (sidecar(INBOUND_CAPTURE_PORTS, "80,81"), "Enforced", "NotCaptured"),
        (sidecar(INBOUND_CAPTURE_PORTS, "81"), "NotCaptured", "NotCaptured"),
        (sidecar(INBOUND_CAPTURE_PORTS, "x"), "NotCaptured", "NotCaptured"),
        (sidecar(OPEN_PORTS, "80"), "ExcludedPorts", "ExcludedPorts"),
        (sidecar(OPEN_PORTS, "81"), "Enforced", "ExcludedPorts"),
        (host_network, "NotCaptured", "NotCaptured"),
        (json!({}), "PodsWithoutProxy", "PodsWithoutProxy"),
        (worker(REASON_CAPTURED, 81), "NotCaptured", "NotCaptured"),
        (worker(REASON_INBOUND_CAPTURED, 81), "Enforced", "ProbePorts"),
        (worker(REASON_INBOUND_CAPTURED, 80), "ProbePorts", "ProbePorts"),
    ] {
        let reasons = [deny(), token(), json!({"deny": {"namespaces": ["guest"]}})].map(|rule| {
            condition("Enforced", &json!([rule]), pod.clone(), &OutdatedProxies::default()).reason
        });
        assert_eq!(reasons, [on_port_80, on_port_80, on_all_ports], "{pod}");
    }
}

#[test]
fn allow_rule_that_plaintext_callers_bypass_still_needs_strict_mtls() {
    let public = |port: u16| json!({"http": {"ports": [port], "paths": ["/public/*"]}});
    let ops = json!({"namespaces": ["ops"], "ports": [80]});
    for (rules, expected) in [
        (json!([token(), public(80), ops, {"ports": [81]}]), "Enforced"),
        (json!([token(), public(81)]), "Unencrypted"),
        (json!([token(), {"namespaces": ["ops"]}]), "Unencrypted"),
        (json!([{"deny": public(80)}, ops]), "Unencrypted"),
    ] {
        let enforced =
            condition("Enforced", &rules, sidecar(INBOUND_CAPTURE, "true"), &OutdatedProxies::default());
        assert_eq!(enforced.reason, expected, "{rules}");
    }
}

#[test]
fn proxy_that_knows_only_methods_and_paths_is_too_old_for_a_deny_or_a_token() {
    let outdated =
        OutdatedProxies { pods: [("shop/a".to_owned(), RuleVersion::EndUser)].into(), gateway: None };
    let reasons = [deny(), token(), json!({"http": {"ports": [80], "methods": ["GET"]}})].map(|rule| {
        condition("Enforced", &json!([rule]), sidecar(INBOUND_CAPTURE, "true"), &outdated).reason
    });
    assert_eq!(reasons, ["OutdatedProxies", "OutdatedProxies", "Unencrypted"]);
}

#[test]
fn shadowed_names_the_rule_that_needs_no_token() {
    let rules = json!([deny(), token(), {"namespaces": ["ops"]}]);
    let message = "spec.rules[2] of sealane-system/all admits the same requests with fewer token or authorizer checks. \
                   spec.rules[1] does not check a caller that matches both";
    let expected = ConditionDraft::new("Shadowed", "True", "BroaderRule", message.to_owned());
    assert_eq!(condition("Shadowed", &rules, json!({}), &OutdatedProxies::default()), expected);
}

#[test]
fn privileges_and_udp_ports_of_a_pod_are_reported() {
    let net_admin = json!({"capabilities": {"add": ["NET_ADMIN"]}});
    let udp = |port: u16| json!({"containers": [{"ports": [{"containerPort": port, "protocol": "UDP"}]}]});
    for (spec, expected) in [
        (
            json!({"initContainers": [{"name": sealane_core::labels::CAPTURE_CONTAINER, "securityContext": net_admin}]}),
            "Enforced",
        ),
        (
            json!({"containers": [{"securityContext": {"capabilities": {"drop": ["ALL"], "add": ["CHOWN"]}}}]}),
            "Enforced",
        ),
        (json!({"initContainers": [{"name": "vpn", "securityContext": net_admin}]}), "PrivilegedContainers"),
        (json!({"containers": [{"securityContext": {"privileged": true}}]}), "PrivilegedContainers"),
        (json!({"ephemeralContainers": [{"name": "debugger"}]}), "Enforced"),
        (json!({"ephemeralContainers": [{"securityContext": {"privileged": true}}]}), "PrivilegedContainers"),
        (
            json!({"ephemeralContainers": [{"name": sealane_core::labels::CAPTURE_CONTAINER, "securityContext": net_admin}]}),
            "PrivilegedContainers",
        ),
        (udp(81), "Enforced"),
        (udp(80), "UdpPorts"),
    ] {
        let mut pod = sidecar(INBOUND_CAPTURE, "true");
        pod["spec"] = spec.clone();
        assert_eq!(
            condition("Enforced", &json!([deny()]), pod, &OutdatedProxies::default()).reason,
            expected,
            "{spec}"
        );
    }
}
