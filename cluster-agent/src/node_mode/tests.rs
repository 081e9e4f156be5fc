use super::assignments::NodeAssignments;
use super::faults;
use sealane_agent_model::index::{
    ClusterIndex, INBOUND_PORT, IndexedPolicy, NamespacePart, NodeProxyInstallation, OPEN_PORTS, PodInfo,
};
use sealane_core::labels::{IDENTITY_HEADER_PORTS, INJECTED_MESH, MESH_LABEL};
use sealane_core::node_mode::{WAIT_CONTAINER, WORKER_ANNOTATION, WORKER_CONDITION};
use sealane_proto::agent::v1::{WorkerReport, WorkerState};
use serde_json::{Value, json};

/// An index whose namespaces `shop` and `kube-system` have this mesh label. Each pod is a key, a node and more fields. It has an
/// address unless its name begins with `starting`.
pub(super) fn index(label: &str, pods: &[(&str, &str, Value)]) -> ClusterIndex {
    let mut index = ClusterIndex::default();
    index.node_proxy = NodeProxyInstallation::Present;
    for name in ["shop", "kube-system"] {
        let labels = [(MESH_LABEL.to_owned(), label.to_owned())].into();
        index.namespaces.insert(name.parse().unwrap(), NamespacePart { labels, ..NamespacePart::default() });
    }
    for (key, node, pod) in pods {
        let ((namespace, name), mut pod) = (key.split_once('/').unwrap(), pod.clone());
        (pod["metadata"]["namespace"], pod["metadata"]["name"], pod["metadata"]["uid"]) =
            (json!(namespace), json!(name), json!(name));
        pod["spec"]["nodeName"] = json!(node);
        if !name.starts_with("starting") {
            pod["status"]["podIP"] = json!("10.1.0.7");
        }
        let (key, pod) =
            PodInfo::reduce(serde_json::from_value(pod).unwrap(), &mut Vec::new()).unwrap().unwrap();
        index.pods.insert(key, pod);
    }
    index
}

pub(super) fn announced() -> Value {
    let condition = json!({"type": WORKER_CONDITION, "status": "True", "reason": "Captured"});
    json!({"metadata": {"annotations": {WORKER_ANNOTATION: "required"}}, "status": {"conditions": [condition]}})
}

pub(super) fn waiting() -> Value {
    json!({"spec": {"initContainers": [{"name": WAIT_CONTAINER}]}})
}

fn mixed_pods() -> ClusterIndex {
    index(
        "node",
        &[
            ("kube-system/dns", "n1", json!({})),
            ("other/plain", "n1", json!({})),
            ("shop/host", "n1", json!({"spec": {"hostNetwork": true}})),
            ("shop/new", "n2", waiting()),
            ("shop/old", "n1", json!({})),
            (
                "shop/sidecar",
                "n1",
                json!({"metadata": {"annotations": {INBOUND_PORT: "15008", INJECTED_MESH: "sidecar"}}}),
            ),
        ],
    )
}

#[test]
fn a_node_gets_only_its_own_enrolled_pods() {
    let all = NodeAssignments::of(&mixed_pods());
    let pods =
        all.nodes.iter().flat_map(|(node, pods)| pods.iter().map(move |pod| format!("{node} {}", pod.key)));
    assert_eq!(Vec::from_iter(pods), ["n1 shop/old", "n2 shop/new"]);
}

#[test]
fn a_pod_keeps_its_worker_until_a_pod_with_a_sidecar_replaces_it() {
    let mut starting = waiting();
    starting["metadata"] = json!({"annotations": {WORKER_ANNOTATION: "required"}});
    let mut in_system = starting.clone();
    in_system["metadata"]["labels"] = json!({"sealane.dev/mesh": "sidecar"});
    let pods = [
        ("shop/plain", "n1", json!({})),
        ("shop/running", "n1", announced()),
        ("kube-system/starting-dns", "n1", in_system),
        ("shop/starting", "n1", starting),
    ];
    let enrolled = |label| {
        let all = NodeAssignments::of(&index(label, &pods));
        let enrolled = all.nodes.values().flatten().filter(|pod| pod.is_enrolled);
        (Vec::from_iter(enrolled.map(|pod| pod.key.to_string())).join(" "), all.to_release.len())
    };
    assert_eq!(enrolled("sidecar"), ("shop/running shop/starting".to_owned(), 1));
    assert_eq!(enrolled("disabled"), (String::new(), 3));
}

#[test]
fn status_lists_unserved_pods_and_those_that_a_reboot_would_start_uncaptured() {
    let mut index = mixed_pods();
    let lines = |index: &ClusterIndex| {
        Vec::from_iter(faults(index).iter().map(|f| format!("{} {:?}: {}", f.pod, f.kind, f.reason)))
    };
    assert_eq!(
        lines(&index),
        [
            "shop/host WorkerMissing: the pod uses the network of its node (hostNetwork)",
            "shop/* StartsUncaptured: old"
        ]
    );
    index.node_proxy = NodeProxyInstallation::Absent;
    assert!(
        matches!(&lines(&index)[..], [only] if only.starts_with("shop/* WorkerMissing: the node proxy is not installed"))
    );
}

#[test]
fn a_supervisors_warning_reaches_status_and_is_no_error() {
    let state = WorkerState { is_ready: true, warning: "slow probes".to_owned(), ..WorkerState::default() };
    let condition = NodeAssignments::of(&mixed_pods()).nodes["n2"][0].next_condition(&state).unwrap();
    let mut pod = announced();
    pod["spec"] = waiting()["spec"].clone();
    pod["status"]["conditions"][0]["message"] = json!(condition.message);
    let found = faults(&index("node", &[("shop/a", "n2", pod.clone()), ("shop/b", "n2", pod)]));
    let lines = Vec::from_iter(found.iter().map(|f| format!("{} {:?}: {}", f.pod, f.kind, f.reason)));
    assert_eq!(lines, ["shop/* WorkerDegraded: slow probes (a, b)"]);
}

#[test]
fn callers_encrypt_once_the_worker_was_ready_and_an_error_does_not_undo_that() {
    let next = |pod: Value, is_ready, error: &str| {
        let index = index("node", &[("shop/cart", "n1", pod)]);
        let is_meshed = index.pods.iter().all(|(key, pod)| index.is_meshed(key, pod, true));
        let state = WorkerState { is_ready, error: error.to_owned(), ..WorkerState::default() };
        (
            is_meshed,
            NodeAssignments::of(&index).nodes["n1"][0]
                .next_condition(&state)
                .map(|condition| condition.is_true),
        )
    };
    assert_eq!(next(json!({}), false, ""), (false, None));
    assert_eq!(next(json!({}), false, "port taken"), (false, Some(false)));
    assert_eq!(next(json!({}), true, ""), (false, Some(true)));
    assert_eq!(next(announced(), true, ""), (true, None));
    assert_eq!(next(announced(), false, "crashed"), (true, Some(true)));
    assert_eq!(
        next(json!({"status": announced()["status"]}), true, ""),
        (true, Some(true)),
        "the annotation is restored"
    );
}

#[test]
fn an_invalid_annotation_is_reported_and_ignored_unless_it_names_the_identity_header() {
    let excluded_ports = |invalid: &str| {
        let annotations = json!({"sealane.dev/exclude-ports": "25", invalid: "x"});
        let index = index("node", &[("shop/cart", "n1", json!({"metadata": {"annotations": annotations}}))]);
        assert!(faults(&index)[0].reason.starts_with(invalid));
        NodeAssignments::of(&index).nodes["n1"][0]
            .message
            .settings
            .clone()
            .map(|settings| settings.excluded_ports)
    };
    assert_eq!(
        ["sealane.dev/exclude-cidrs", IDENTITY_HEADER_PORTS].map(excluded_ports),
        [Some(vec![25]), None]
    );
}

#[test]
fn plaintext_is_captured_after_callers_encrypt_and_released_before_they_stop() {
    let state = |label, mut pod: Value| {
        pod["metadata"]["annotations"][IDENTITY_HEADER_PORTS] = json!("8080");
        let all = NodeAssignments::of(&index(label, &[("shop/cart", "n1", pod)]));
        (all.nodes["n1"][0].message.capture_inbound, all.to_release.len())
    };
    assert_eq!(
        [json!({}), waiting(), announced()].map(|pod| state("node", pod)),
        [(false, 0), (true, 0), (true, 0)]
    );
    assert_eq!(state("disabled", announced()), (false, 1));
    assert_eq!(state("nodes", announced()), (true, 0));
}

#[test]
fn capture_rules_and_callers_exclude_the_same_inbound_ports() {
    let too_many = Vec::from_iter((1..=65).map(|port| port.to_string())).join(",");
    for (annotation, expected) in [("8080, 9090", vec![8080, 9090]), ("8080,x", vec![]), (&too_many, vec![])]
    {
        let mut pod = announced();
        pod["metadata"]["annotations"][OPEN_PORTS] = json!(annotation);
        let index = index("node", &[("shop/cart", "n1", pod)]);
        let settings = NodeAssignments::of(&index).nodes["n1"][0].message.settings.clone().unwrap();
        assert_eq!(settings.excluded_inbound_ports, expected, "capture rules: {annotation}");
        let direct = index.pods.iter().flat_map(|(key, pod)| index.excluded_inbound_ports(key, pod));
        assert_eq!(Vec::from_iter(direct.map(u32::from)), expected, "callers: {annotation}");
    }
}

#[test]
fn deny_and_authorizer_rules_capture_their_ports() {
    let deny = |ports: Vec<u16>| json!({"rules": [{"deny": {"ports": ports}}]});
    let authorizer = json!({"service": "opa", "port": 9191, "protocol": "GRPC"});
    let asking = json!({"mode": "Audit", "rules": [{"http": {"ports": [81], "authorizer": authorizer}}]});
    for (specs, expected) in [
        (vec![json!({"rules": [{"http": {"ports": [80], "paths": ["/a"]}}]})], (false, vec![])),
        (vec![deny(vec![80]), asking], (true, vec![80, 81])),
        (vec![deny(vec![80]), json!({"mtls": "Permissive"})], (true, vec![80])),
        (vec![deny(vec![80]), json!({"mtls": "Audit"})], (true, vec![])),
        (vec![deny(vec![80]), json!({"rules": [{"deny": {"namespaces": ["guest"]}}]})], (true, vec![])),
        (vec![deny((1..=33).collect())], (true, vec![])),
    ] {
        let mut index = index("node", &[("shop/cart", "n1", announced())]);
        for (namespace, spec) in ["sealane-system", "shop"].into_iter().zip(&specs) {
            let object = json!({"metadata": {"namespace": namespace, "name": "a"}, "spec": spec});
            let (key, policy) =
                IndexedPolicy::reduce(serde_json::from_value(object).unwrap(), &mut Vec::new()).unwrap();
            assert!(policy.errors.is_empty(), "{:?}", policy.errors);
            index.policies.insert(key, policy);
        }
        let message = NodeAssignments::of(&index).nodes["n1"][0].message.clone();
        assert_eq!((message.capture_inbound, message.inbound_ports), expected, "{specs:?}");
    }
}

#[test]
fn the_supervisors_addresses_count_only_for_a_waiting_pod_without_an_address() {
    let mut deleted = waiting();
    deleted["metadata"] = json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
    let pods = [
        ("shop/running", "n1", waiting()),
        ("shop/starting", "n1", waiting()),
        ("shop/starting-deleted", "n1", deleted),
        ("shop/starting-without-wait", "n1", json!({})),
    ];
    let state = WorkerState { sandbox_addresses: vec![vec![10, 1, 0, 9]], ..WorkerState::default() };
    let report =
        WorkerReport { workers: ["running", "starting"].map(|uid| (uid.to_owned(), state.clone())).into() };
    let all = NodeAssignments::of(&index("node", &pods));
    let found = all.nodes["n1"].iter().map(|pod| format!("{} {:?}", pod.key, pod.sandbox_addresses(&report)));
    assert_eq!(Vec::from_iter(found), ["shop/running []", "shop/starting [10.1.0.9]"]);
}
