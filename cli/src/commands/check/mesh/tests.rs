//! Tests of the decisions of `sealane check --mesh`.

use super::*;
use crate::commands::check::report::CheckOutcome::{self, Failed, Note, Passed, Warning};
use serde_json::{Value, json};

fn pod(namespace: &str, name: &str, ports: Value) -> Value {
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": format!("{name}-5d"), "uid": "1", "controller": true});
    json!({
        "metadata": {"namespace": namespace, "name": format!("{name}-5d-x"), "ownerReferences": [owner],
            "labels": {"app": name, "pod-template-hash": "5d"}},
        "spec": {"serviceAccountName": name, "containers": [{"name": "app", "ports": ports}]},
        "status": {"podIPs": [{"ip": "10.1.0.7"}]},
    })
}

/// A pod with an injected sidecar for the mesh.
fn meshed(mut pod: Value) -> Value {
    pod["metadata"]["annotations"] = json!({"sealane.dev/injected-mesh": "sidecar",
        "sealane.dev/inject-status": "injected", "sealane.dev/inbound-port": "15008"});
    let proxy = json!({"name": "sealane-proxy", "args": ["--mesh"], "ports": [{"containerPort": 15008}]});
    pod["spec"]["initContainers"] = json!([{"name": "sealane-capture"}, proxy]);
    pod
}

/// `shop` has `web`, and `cart` with the ports 8080 and 9090. `billing/report` is meshed, and `billing/cron` is not.
fn shop() -> ClusterSnapshot {
    shop_in(CheckedMode::Sidecar)
}

fn shop_in(mode: CheckedMode) -> ClusterSnapshot {
    let namespace = |name| Namespace::parse(name).unwrap();
    let mut cluster = ClusterSnapshot::new(namespace("shop"), mode, namespace("sealane-system"), Webhook::On);
    cluster.identity = Ok(("east".parse().unwrap(), "east.test".parse().unwrap()));
    for name in ["shop", "billing", "sealane-system"] {
        cluster.add_namespace(&json!({"metadata": {"name": name, "labels": {"name": name}}})).unwrap();
    }
    let ports = json!([{"name": "http", "port": 80, "targetPort": "api"}, {"name": "admin", "port": 90, "targetPort": 9090},
        {"name": "db", "port": 91, "targetPort": 9090, "appProtocol": "mysql"}, {"name": "raw", "port": 92, "targetPort": 9090}]);
    let metadata =
        json!({"namespace": "shop", "name": "cart", "annotations": {"sealane.dev/opaque-ports": "raw"}});
    cluster
        .add_service(&json!({"metadata": metadata, "spec": {"selector": {"app": "cart"}, "ports": ports}}))
        .unwrap();
    for pod in [
        pod("shop", "cart", json!([{"name": "api", "containerPort": 8080}])),
        pod("shop", "web", json!([])),
        meshed(pod("billing", "report", json!([{"containerPort": 7000}]))),
        pod("billing", "cron", json!([])),
    ] {
        cluster.add_pod(&pod).unwrap();
    }
    cluster
}

fn policy(namespace: &str, spec: Value) -> Value {
    json!({"metadata": {"namespace": namespace, "name": "p"}, "spec": spec})
}

#[track_caller]
fn assert_group(cluster: &ClusterSnapshot, name: &str, expected: &[(CheckOutcome, &str)]) {
    let group = evaluate(cluster).into_iter().find(|group| group.name == name).unwrap();
    assert_eq!(group.checks.len(), expected.len(), "{group:#?}");
    for (check, (result, text)) in group.checks.iter().zip(expected) {
        assert!(check.result == *result && check.found.contains(text), "{text}: {check:#?}");
    }
}

#[test]
fn pods_that_get_their_first_empty_dir_are_named() {
    let mut cluster = shop();
    let [mut cache, mut stateless] = ["cache", "stateless"].map(|name| pod("shop", name, json!([])));
    cache["spec"]["volumes"] = json!([{"name": "files", "emptyDir": {}}]);
    stateless["metadata"]["annotations"] = json!({"sealane.dev/proxy-state": "none"});
    for pod in [cache, stateless] {
        cluster.add_pod(&pod).unwrap();
    }
    assert_group(&cluster, "node drain", &[(Note, "--delete-emptydir-data for: shop/cart, shop/web")]);
}

#[test]
fn pods_are_listed_by_what_the_webhook_would_do() {
    let mut cluster = shop();
    let [mut host, mut disabled, mut explicit] =
        ["host", "off", "explicit"].map(|name| pod("shop", name, json!([])));
    host["spec"]["hostNetwork"] = json!(true);
    disabled["metadata"]["labels"][MESH_LABEL] = json!("disabled");
    explicit["metadata"]["annotations"] = json!({"sealane.dev/capture": "explicit"});
    for pod in [host, disabled, explicit, meshed(pod("shop", "db", json!([])))] {
        cluster.add_pod(&pod).unwrap();
    }
    let expected = [
        (Passed, "meshed already: shop/db"),
        (Passed, "meshed after a restart: shop/cart, shop/web"),
        (Note, "no longer see the caller's address"),
        (Warning, "stay plaintext: shop/explicit"),
        (Warning, "(hostNetwork): shop/host"),
        (Warning, "disables the sidecar: shop/off"),
    ];
    assert_group(&cluster, "pods", &expected);
}

#[test]
fn node_mode_names_the_pods_and_nodes_that_it_cannot_serve() {
    let mut cluster = shop_in(CheckedMode::Node);
    assert_group(&cluster, "node proxy", &[(Failed, "no node runs the node proxy")]);
    let [mut kata, mut far] = ["kata", "far"].map(|name| pod("shop", name, json!([])));
    far["metadata"]["annotations"] = json!({"sealane.dev/exclude-ports": "80,abc"});
    let mut header = pod("shop", "header", json!([]));
    header["metadata"]["annotations"] = json!({"sealane.dev/identity-header-ports": "abc"});
    let mut supervisor = pod("sealane-node", "supervisor", json!([]));
    kata["spec"]["runtimeClassName"] = json!("kata");
    (far["spec"]["nodeName"], supervisor["spec"]["nodeName"]) = (json!("b"), json!("a"));
    supervisor["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
    for pod in [kata, far, header, supervisor, meshed(pod("shop", "db", json!([])))] {
        cluster.add_pod(&pod).unwrap();
    }
    assert_group(
        &cluster,
        "node proxy",
        &[
            (Failed, "start there: b"),
            (Failed, "no agent is ready"),
            (Warning, "not set: sealane.dev/exclude-ports"),
            (Note, "shop/cart, shop/far, shop/web"),
        ],
    );
    let expected = [
        (Passed, "meshed already: shop/db"),
        (Passed, "meshed without a restart: shop/cart, shop/far, shop/web"),
        (Warning, "because sealane.dev/identity-header-ports"),
        (Warning, "a kernel of its own: shop/kata"),
    ];
    assert_group(&cluster, "pods", &expected);
}

#[test]
fn nodes_without_a_supervisor_are_named_with_the_cause() {
    let mut cluster = shop_in(CheckedMode::Node);
    (cluster.has_agent, cluster.without_wait_container) = (true, BTreeSet::new());
    cluster.nodes.daemon_set = Some(json!({"status": {"currentNumberScheduled": 0}}));
    assert_group(&cluster, "node proxy", &[(Failed, "ready on no node")]);
    for (name, kind) in [("a", "ec2"), ("b", "ec2"), ("c", "fargate")] {
        cluster.nodes.add_node(
            &json!({"metadata": {"name": name, "labels": {"eks.amazonaws.com/compute-type": kind}}}),
        );
    }
    cluster.nodes.add_event(&json!({"reason": "FailedCreate", "message": "no SCC"}));
    assert_group(
        &cluster,
        "node proxy",
        &[(Failed, "there: a, b (its DaemonSet cannot create pods: no SCC)")],
    );
    let exited = || json!({"containerStatuses": [{"state": {"terminated": {"message": "no nftables"}}}]});
    for (node, status) in [
        ("a", json!({"conditions": [{"type": "Ready", "status": "True"}]})),
        ("a", exited()),
        ("b", exited()),
    ] {
        cluster.nodes.add_pod(
            &json!({"metadata": {"namespace": NODE_PROXY}, "spec": {"nodeName": node}, "status": status}),
        );
    }
    assert_group(
        &cluster,
        "node proxy",
        &[(Passed, "nodes of all pods"), (Warning, "there: b (it exits: no nftables)")],
    );
}

#[test]
fn failing_worker_of_any_replica_is_an_error() {
    for status in ["False", "True"] {
        let (mut cluster, mut replica) = (shop_in(CheckedMode::Node), pod("shop", "web", json!([])));
        replica["status"]["conditions"] =
            json!([{"type": "sealane.dev/NodeProxy", "status": status, "message": "crashed"}]);
        cluster.add_pod(&replica).unwrap();
        assert_group(
            &cluster,
            "pods",
            &[(Failed, "workers of shop/web fail: crashed"), (Passed, "shop/cart")],
        );
    }
}

#[test]
fn services_with_a_plaintext_frontend_are_named() {
    let mut cluster = shop_in(CheckedMode::Node);
    for (name, policy, ingress) in [
        ("address", "Cluster", json!([{"ip": "192.0.2.1"}])),
        ("host", "Cluster", json!([{"hostname": "lb.test"}])),
        ("local", "Local", json!([])),
    ] {
        let spec = json!({"internalTrafficPolicy": policy, "ports": [{"port": 80, "nodePort": 30_080}]});
        let status = json!({"loadBalancer": {"ingress": ingress}});
        cluster
            .add_service(
                &json!({"metadata": {"namespace": "shop", "name": name}, "spec": spec, "status": status}),
            )
            .unwrap();
    }
    assert_group(&cluster, "pods", &[(Passed, "shop/cart"), (Warning, "refuses: shop/host, shop/local")]);
}

#[test]
fn degraded_worker_is_a_warning() {
    let (mut cluster, mut replica) = (shop_in(CheckedMode::Node), pod("shop", "web", json!([])));
    replica["status"]["conditions"] =
        json!([{"type": "sealane.dev/NodeProxy", "status": "True", "message": "warning: slow probes"}]);
    cluster.add_pod(&replica).unwrap();
    assert_group(&cluster, "pods", &[(Passed, "shop/cart"), (Warning, "slow probes: shop/web")]);
}

#[test]
fn workloads_that_depend_on_what_a_sidecar_changes_are_named() {
    let named = |mode, mtls: &str, excluded: &str| {
        let mut cluster = shop_in(mode);
        let spec = json!({"selector": {"app": "db"}, "externalTrafficPolicy": "Local", "ports": [{"port": 1, "targetPort": "db"}]});
        cluster
            .add_service(&json!({"metadata": {"namespace": "shop", "name": "public"}, "spec": spec}))
            .unwrap();
        cluster.add_access_policy(&policy("shop", json!({"mtls": mtls}))).unwrap();
        let mut db = pod("shop", "db", json!([{"name": "db", "containerPort": 6379}]));
        db["metadata"]["annotations"] = json!({"sealane.dev/exclude-inbound-ports": excluded});
        db["spec"]["containers"][0]["image"] = json!("r.test:5000/library/redis:7");
        db["spec"]["initContainers"] =
            json!([{"name": "wait", "image": "mysql", "command": ["nc", "-z", "cart", "80"]}]);
        cluster.add_pod(&db).unwrap();
        let warnings = check_pods(&cluster).into_iter().filter(|check| check.result == Warning);
        Vec::from_iter(warnings.map(|check| check.found.rsplit(": ").next().unwrap().to_owned()))
    };
    let all = ["shop/db (container wait)", "shop/db (container app)", "shop/db (Service public)"];
    assert_eq!(named(CheckedMode::Sidecar, "Audit", "1"), all);
    assert_eq!(named(CheckedMode::Sidecar, "Permissive", "1"), all[..2]);
    assert_eq!(named(CheckedMode::Sidecar, "Audit", "6379"), all[..1]);
    assert_eq!(named(CheckedMode::Node, "Audit", "1"), all[..1]);
}

#[test]
fn webhook_and_undeclared_ports_are_reported() {
    let mut cluster = shop();
    cluster.webhook = Webhook::Off;
    assert_group(&cluster, "webhook", &[(Failed, "is off")]);
    assert!(check_services(&cluster).unwrap().found.ends_with("by connection: cart:90"));
}

#[test]
fn enforced_policy_names_refused_callers_by_port() {
    let rules =
        json!([{"identities": ["spiffe://east.test/ns/shop/*"]}, {"clusters": ["east"], "ports": [8080]}]);
    let spec = |mode| json!({"podSelector": {"matchLabels": {"app": "cart"}}, "mode": mode, "rules": rules});
    let mut cluster = shop();
    cluster.add_access_policy(&policy("shop", spec("Audit"))).unwrap();
    assert_group(&cluster, "access policies", &[(Passed, "no AccessPolicy")]);
    cluster.add_access_policy(&policy("shop", spec("Enforce"))).unwrap();
    let refused = "AccessPolicy shop/p would refuse calls to shop/cart on port 9090 from: billing/report";
    assert_group(&cluster, "access policies", &[(Warning, refused)]);
    cluster.identity = Err(snapshot::ClusterIdentityError::MissingName);
    assert_group(&cluster, "access policies", &[(Failed, "cluster.clusterset.k8s.io is missing")]);
}

#[test]
fn deny_rule_refuses_the_named_callers_and_plaintext_ones() {
    let rules = json!([{"deny": {"namespaces": ["billing"], "ports": [9090]}}]);
    let spec = json!({"podSelector": {"matchLabels": {"app": "cart"}}, "rules": rules});
    let mut cluster = shop();
    cluster.add_access_policy(&policy("shop", spec)).unwrap();
    let expected = [
        (Warning, "shop/p rules[0] would refuse calls to shop/cart on port 9090 from: billing/report"),
        (Warning, "shop/p rules[0] would refuse plaintext calls to shop/cart from: billing/cron"),
    ];
    assert_group(&cluster, "access policies", &expected);
}

#[test]
fn a_gateways_proxy_calls_with_its_identity() {
    let mut cluster = shop();
    let mut gateway = pod("shop", "sealane-ingress-public", json!([]));
    gateway["metadata"]["labels"][MESH_LABEL] = json!("disabled");
    gateway["metadata"]["labels"][sealane_core::labels::INGRESS_LABEL] = json!("sealane-ingress-public");
    cluster.add_pod(&gateway).unwrap();
    let rules = json!([{"identities": ["*/sa/web", "*/sa/cart", "*/sa/report"]}]);
    let spec = json!({"podSelector": {"matchLabels": {"app": "cart"}}, "mtls": "Strict", "rules": rules});
    cluster.add_access_policy(&policy("shop", spec)).unwrap();
    let group = evaluate(&cluster).into_iter().find(|group| group.name == "access policies").unwrap();
    let callers = group.checks.iter().map(|check| check.found.split_once(" from: ").unwrap().1);
    assert_eq!(Vec::from_iter(callers), ["shop/sealane-ingress-public", "billing/cron"], "{group:#?}");
}

#[test]
fn outbound_calls_and_plaintext_callers_are_checked() {
    let mut cluster = shop();
    cluster.add_access_policy(&policy("billing", json!({"rules": [{"identities": ["*/sa/web"]}]}))).unwrap();
    cluster.add_access_policy(&policy("shop", json!({"mtls": "Strict"}))).unwrap();
    let expected = [
        (Warning, "calls to billing/report on port 7000 from: shop/cart"),
        (Warning, "plaintext calls to shop/cart, shop/web from: billing/cron"),
    ];
    assert_group(&cluster, "access policies", &expected);
}

#[test]
fn ingress_port_rules_block_the_sidecar_or_lapse() {
    let check = |from: Value, ports: Value, expected: &[(CheckOutcome, &str)]| {
        let mut cluster = shop();
        let spec = json!({"podSelector": {"matchLabels": {"app": "cart"}}, "policyTypes": ["Ingress"],
            "ingress": [{"from": [from], "ports": ports}]});
        cluster.add_network_policy(&policy("shop", spec)).unwrap();
        assert_group(&cluster, "network policies", expected);
    };
    let web = || json!({"podSelector": {"matchLabels": {"app": "web"}}});
    let blocked = (Failed, "shop/p (Ingress) would block port 15008 from shop/web to shop/cart");
    let lapses =
        (Warning, "would lose their effect: port 15008 also carries calls from shop/web to shop/cart:9090");
    let passed = [(Passed, "no NetworkPolicy")];
    check(web(), json!([{"port": "api"}]), &[blocked, lapses]);
    check(web(), json!([{"port": 8080}, {"port": 15008}]), &[lapses]);
    check(web(), json!([{"port": 8000, "endPort": 9999}, {"port": 15008, "protocol": "UDP"}]), &[blocked]);
    check(web(), json!([]), &passed);
    let both = || json!([{"port": 8080}, {"port": 9090}]);
    check(
        json!({"namespaceSelector": {"matchLabels": {"name": "billing"}}}),
        both(),
        &[(Failed, "from billing/report to")],
    );
    check(
        json!({"ipBlock": {"cidr": "10.0.0.0/8"}}),
        both(),
        &[(Failed, "from billing/report, shop/cart, shop/web to")],
    );
    check(json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"]}}), both(), &passed);
}

#[test]
fn egress_must_allow_the_agent_and_the_sidecar() {
    let mut cluster = shop();
    let mut agent = pod("sealane-system", "agent", json!([]));
    agent["metadata"]["labels"]["app.kubernetes.io/name"] = json!("sealane");
    agent["metadata"]["labels"]["app.kubernetes.io/component"] = json!("agent");
    cluster.add_pod(&agent).unwrap();
    let spec = json!({"podSelector": {"matchLabels": {"app": "web"}}, "policyTypes": ["Egress"],
        "egress": [{"ports": [{"port": 53}, {"port": 7000}]}]});
    cluster.add_network_policy(&policy("shop", spec)).unwrap();
    let expected = [
        (Failed, "(Egress) would block the agent's port 7450 from shop/web to sealane-system/agent"),
        (Failed, "(Egress) would block port 15008 from shop/web to billing/report"),
    ];
    assert_group(&cluster, "network policies", &expected);
}

#[tokio::test]
async fn missing_kubeconfig_says_that_mesh_needs_kubernetes() {
    let directory = tempfile::tempdir().unwrap();
    let access = KubeconfigArgs { kubeconfig: Some(directory.path().join("missing")), kube_context: None };
    let Err(error) = groups(&access, Namespace::parse("shop").unwrap(), None).await else {
        panic!("no error")
    };
    assert!(format!("{error:#}").starts_with("--mesh needs a Kubernetes cluster: "), "{error:#}");
}
