use super::*;
use crate::resources::SidecarResources;
use sealane_agent_model::index::{INBOUND_CAPTURE_PORTS, PolicyKey};
use sealane_core::labels::{
    CAPTURE_CONTAINER, IDENTITY_HEADER_PORTS, INJECTED_MESH, MESH_LABEL, PROXY_CONTAINER, STATUS_ANNOTATION,
};

pub(crate) fn settings(cluster: &str) -> Arc<SidecarSettings> {
    Arc::new(SidecarSettings {
        image: "sealane:1".to_owned(),
        is_agent_image: true,
        pull_policy: None,
        agent: "a:1".to_owned(),
        audience: format!("sealane.dev/{cluster}.test"),
        resources: SidecarResources::default(),
    })
}

pub(crate) const TOKEN: HookToken = HookToken([0x77; 16]);

fn review(pod: Value) -> PodReview {
    PodReview {
        namespace: Namespace::parse("shop").unwrap(),
        pod,
        removal: Vec::new(),
        ranges: vec!["10.96.0.0/12".parse().unwrap()],
        required_capture: None,
        egress: None,
        is_egress_unknown: false,
        hook_token: TOKEN,
        settings: settings("east"),
    }
}

fn strict(pod: Value) -> PodReview {
    capturing(pod, PortSet::All)
}

fn capturing(pod: Value, ports: PortSet) -> PodReview {
    let policy = PolicyKey { namespace: Namespace::parse("shop").unwrap(), name: "all".to_owned() };
    PodReview { required_capture: Some(CaptureRequirement { policy, ports }), ..review(pod) }
}

fn app(container: Value) -> Value {
    json!({"metadata": {"annotations": {"a": "b"}}, "spec": {"containers": [container]}})
}

fn admitted(review: &PodReview, verdict: &InjectionVerdict) -> Value {
    patch::apply(&review.pod, &review.outcome(&InjectOptions::default(), verdict).changes).unwrap()
}

#[test]
fn only_a_meshed_pod_with_an_egress_policy_gets_udp_rules() {
    use sealane_core::labels::{INJECT_LABEL, INJECTED_UDP_REJECT, INJECTED_UDP_RULES};
    use sealane_core::net::udp::UdpAllowlist;
    let audit = Some(EgressCapturePlan { udp_reject: None });
    let plan = |allowlist| {
        let cluster_ranges = vec!["10.1.0.0/16".parse().unwrap()];
        Some(EgressCapturePlan { udp_reject: Some(crate::UdpRejectPlan { cluster_ranges, allowlist }) })
    };
    let enforce = plan(UdpAllowlist::default());
    let strict =
        plan(UdpAllowlist { destinations: vec!["192.0.2.1/32:123".parse().unwrap()], rejects_private: true });
    for (labels, egress, expected) in [
        (json!({MESH_LABEL: "sidecar"}), None, [0; 8]),
        (json!({MESH_LABEL: "sidecar"}), audit, [2, 0, 0, 0, 0, 0, 0, 0]),
        (json!({MESH_LABEL: "sidecar"}), enforce.clone(), [2, 1, 1, 1, 0, 0, 0, 0]),
        (json!({MESH_LABEL: "sidecar"}), strict, [2, 1, 1, 1, 1, 1, 2, 1]),
        (json!({INJECT_LABEL: "enabled"}), enforce, [0; 8]),
    ] {
        let pod = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "app"}]}});
        let review = PodReview { egress, ..review(pod) };
        let options = review.inject_options(&NamespaceState::default()).unwrap();
        let pod = patch::apply(&review.pod, &review.outcome(&options, &InjectionVerdict::Requested).changes)
            .unwrap();
        let counts = |pod: &Value| {
            [
                "--capture-dns",
                "--reject-udp",
                "--cluster-range=10.1.0.0/16",
                INJECTED_UDP_REJECT,
                "--allow-udp=192.0.2.1/32:123",
                "--reject-private-udp",
                "NODE_ADDRESS",
                INJECTED_UDP_RULES,
            ]
            .map(|text| pod.to_string().matches(text).count())
        };
        assert_eq!(counts(&pod), expected);
        assert_eq!(counts(&patch::apply(&pod, &strip::sidecar(&pod)).unwrap()), [0; 8]);
    }
}

#[test]
fn each_verdict_gives_its_sidecar_and_its_reason() {
    let review = review(app(json!({"name": "app", "securityContext": {"runAsUser": 1000}})));
    let table = [
        (InjectionVerdict::Requested, (true, json!(5678)), None),
        (InjectionVerdict::Explicit("baseline".to_owned()), (false, json!(5678)), Some("outbound: baseline")),
        (InjectionVerdict::PodUid("range".to_owned()), (false, json!(1000)), Some("outbound: range")),
        (
            InjectionVerdict::NoSidecar("quota".to_owned()),
            (false, Value::Null),
            Some("the pod gets no sidecar: quota"),
        ),
        (InjectionVerdict::PodRefused("invalid".to_owned()), (false, Value::Null), None),
    ];
    for (verdict, expected, end) in table {
        let pod = admitted(&review, &verdict);
        let uid = patch::init_container(&pod, PROXY_CONTAINER)
            .map(|proxy| proxy["securityContext"]["runAsUser"].clone());
        assert_eq!(
            (patch::init_container(&pod, CAPTURE_CONTAINER).is_some(), uid.unwrap_or_default()),
            expected
        );
        let warning = review.outcome(&InjectOptions::default(), &verdict).warning;
        assert_eq!(warning.is_some(), end.is_some(), "{verdict:?}");
        assert!(warning.unwrap_or_default().ends_with(end.unwrap_or_default()), "{verdict:?}");
    }
}

#[test]
fn a_refusal_is_blamed_on_the_sidecar_only_if_the_bare_pod_passes() {
    let text = str::to_owned;
    let quota = ["exceeded quota: q, requested: cpu=110m", "exceeded quota: q, requested: cpu=100m"];
    let table = [
        ("caps", ["", "", ""], InjectionVerdict::Explicit(text("caps"))),
        ("caps", ["uid", "", ""], InjectionVerdict::PodUid(text("caps"))),
        ("caps", ["image", "image", ""], InjectionVerdict::NoSidecar(text("image"))),
        ("label", ["label", "label", "label"], InjectionVerdict::Requested),
        (quota[0], [quota[0], quota[0], quota[1]], InjectionVerdict::Requested),
        ("caps", ["label", "label", "label"], InjectionVerdict::Explicit(text("caps"))),
        ("init[2]", ["init[1]", "init[1]", "init[0]"], InjectionVerdict::Requested),
        ("name a", ["name b", "name c", "name d"], InjectionVerdict::PodRefused(text("name d"))),
    ];
    for (requested, others, expected) in table {
        let others = others.map(|reason| (!reason.is_empty()).then(|| text(reason)));
        assert_eq!(InjectionVerdict::fallback(text(requested), others), expected);
    }
}

#[test]
fn a_fargate_pod_gets_no_net_admin_container() {
    let labelled = json!({"metadata": {"labels": {"eks.amazonaws.com/fargate-profile": "a"}}, "spec": {}});
    for pod in [labelled, json!({"metadata": {}, "spec": {"schedulerName": "fargate-scheduler"}})] {
        let pod = admitted(&review(pod), &InjectionVerdict::Requested);
        assert!(
            patch::has_sidecar(&pod) && patch::init_container(&pod, CAPTURE_CONTAINER).is_none(),
            "{pod}"
        );
        assert!(
            pod["metadata"]["annotations"][STATUS_ANNOTATION].as_str().unwrap().ends_with(FARGATE_REASON)
        );
    }
}

#[test]
fn unenforceable_policy_still_injects_and_warns() {
    let said = |probe: Value, mode: SidecarCaptureMode| {
        let review = strict(app(json!({"name": "app", "livenessProbe": {"httpGet": probe}})));
        let outcome =
            review.outcome(&InjectOptions { mode, ..InjectOptions::default() }, &InjectionVerdict::Requested);
        let is_captured = json!(outcome.changes).to_string().contains("--capture-inbound=");
        (is_captured, outcome.warning.map(|warning| warning.split_once(": ").unwrap().1.to_owned()))
    };
    assert_eq!(said(json!({"port": 80}), SidecarCaptureMode::Redirect), (true, None));
    let reason = "the probe app/liveness names a host: leave it out, or name its port in \
                  sealane.dev/exclude-inbound-ports";
    assert_eq!(
        said(json!({"port": 80, "host": "a.test"}), SidecarCaptureMode::Redirect),
        (false, Some(reason.to_owned()))
    );
    let reason = "no connection of the pod is captured".to_owned();
    assert_eq!(said(json!({"port": 80}), SidecarCaptureMode::Explicit), (false, Some(reason)));
}

#[test]
fn a_saved_pod_gets_the_same_sidecar_as_a_new_pod_of_the_other_cluster() {
    let probe = json!({"httpGet": {"path": "/$(A)", "port": 80}, "timeoutSeconds": 2});
    let mut pod =
        app(json!({"name": "app", "livenessProbe": probe, "readinessProbe": {"grpc": {"port": 81}}}));
    pod["spec"]["initContainers"] =
        json!([{"name": "log", "restartPolicy": "Always", "startupProbe": {"tcpSocket": {"port": 82}}}]);
    pod["spec"]["volumes"] = json!([{"name": "data"}]);
    pod["spec"]["serviceAccountName"] = json!("web");
    let east = strict(pod.clone());
    let saved = admitted(&east, &InjectionVerdict::Requested);
    let is_foreign_in = |cluster| {
        has_foreign_sidecar(&saved, &fingerprint(&settings(cluster), &east.namespace, &east.ranges))
    };
    assert_eq!([is_foreign_in("east"), is_foreign_in("west")], [false, true]);

    let west = |pod| PodReview { settings: settings("west"), ..review(pod) };
    let restored = west(saved.clone()).without_sidecar().unwrap();
    assert_eq!(restored.pod, pod);
    let changes = restored.outcome(&InjectOptions::default(), &InjectionVerdict::Requested).changes;
    assert_eq!(patch::apply(&saved, &changes).unwrap(), admitted(&west(pod), &InjectionVerdict::Requested));
    let handwritten = json!({"spec": {"initContainers": [{"name": PROXY_CONTAINER}]}});
    assert!(!has_foreign_sidecar(&handwritten, "1"));
}

/// Admits a pod whose label `sealane.dev/mesh` has this value. Returns the patched pod and the warning.
fn admitted_with_label(mut pod: Value, value: &str) -> (Value, Option<String>) {
    pod["metadata"]["labels"] = json!({MESH_LABEL: value});
    let review = review(pod.clone()).without_sidecar().unwrap();
    let outcome = match review.inject_options(&NamespaceState::default()) {
        Ok(options) => review.outcome(&options, &InjectionVerdict::Requested),
        Err(outcome) => outcome,
    };
    (patch::apply(&pod, &outcome.changes).unwrap(), outcome.warning)
}

#[test]
fn meshed_pod_gets_the_flag_the_annotation_and_full_capture() {
    let (pod, warning) = admitted_with_label(app(json!({"name": "app"})), "sidecar");
    assert_eq!((&pod["metadata"]["annotations"][INJECTED_MESH], warning), (&json!("sidecar"), None));
    let args = |name| patch::init_container(&pod, name).unwrap()["args"].as_array().unwrap().clone();
    assert!(args(PROXY_CONTAINER).contains(&json!("--mesh")));
    let capture = [
        json!("--all-outbound"),
        json!("--api-server=$(KUBERNETES_SERVICE_HOST)"),
        json!("--wait-for-admin-port=15020"),
    ];
    assert!(args(CAPTURE_CONTAINER).ends_with(&capture), "{pod}");
    assert_eq!(review(pod).without_sidecar().unwrap().pod["metadata"]["annotations"], json!({"a": "b"}));
}

#[test]
fn unknown_mesh_value_is_reported_and_a_claimed_annotation_is_removed() {
    let mut pod = app(json!({"name": "app"}));
    pod["metadata"]["annotations"][INJECTED_MESH] = json!("sidecar");
    let (pod, warning) = admitted_with_label(pod, "on");
    let reason = "the label sealane.dev/mesh is \"on\"; it must be sidecar, node or disabled";
    assert_eq!(warning, Some(format!("the pod gets no sidecar: {reason}")));
    let annotations = json!({"a": "b", STATUS_ANNOTATION: format!("not injected: {reason}")});
    assert_eq!((&pod["metadata"]["annotations"], patch::has_sidecar(&pod)), (&annotations, false));
}

/// Admits a meshed pod that asks for the identity header on two ports, and has these other annotations.
fn admitted_with_identity_header(annotations: &[(&str, &str)]) -> (Value, Option<String>) {
    let mut pod = app(json!({"name": "app"}));
    for (name, value) in [("identity-header-ports", "8080, 9090")].iter().chain(annotations) {
        pod["metadata"]["annotations"][format!("sealane.dev/{name}")] = json!(value);
    }
    admitted_with_label(pod, "sidecar")
}

fn has_proxy_arg(pod: &Value, arg: &str) -> bool {
    patch::init_container(pod, PROXY_CONTAINER).unwrap()["args"].as_array().unwrap().contains(&json!(arg))
}

#[test]
fn identity_header_and_http_limit_annotations_become_flags() {
    let (pod, warning) = admitted_with_identity_header(&[
        ("exclude-inbound-ports", "7070"),
        ("http-max-head-bytes", "262144"),
        ("http-max-headers", "2000"),
        ("http-max-streams", "100"),
    ]);
    assert_eq!(warning, None);
    for arg in [
        "--identity-header-ports=8080,9090",
        "--capture-inbound=[::]:15006",
        "--http-max-head-bytes=262144",
        "--http-max-headers=2000",
        "--http-max-streams=100",
    ] {
        assert!(has_proxy_arg(&pod, arg), "{arg} is missing in {pod}");
    }
}

#[test]
fn forgeable_identity_header_is_reported() {
    let forgeable = "callers can bypass the sidecar and forge the header sealane-client-id on port";
    for (annotation, end) in [
        (("exclude-inbound-ports", "7070,9090"), "9090: remove it from sealane.dev/exclude-inbound-ports"),
        (("capture", "explicit"), "8080,9090: no connection of the pod is captured"),
    ] {
        let (pod, warning) = admitted_with_identity_header(&[annotation]);
        assert_eq!(warning, Some(format!("{forgeable} {end}")));
        assert_eq!(pod["metadata"]["annotations"][STATUS_ANNOTATION], format!("injected: {forgeable} {end}"));
        assert!(has_proxy_arg(&pod, "--identity-header-ports=8080,9090"));
    }
    // Another webhook adds a probe that prevents inbound capture.
    let (mut pod, _) = admitted_with_identity_header(&[]);
    pod["spec"]["containers"][0]["livenessProbe"] = json!({"httpGet": {"port": 80, "host": "a.test"}});
    let warning = crate::reinvocation::reinvocation_patch(&pod, TOKEN).1.unwrap();
    assert!(warning.starts_with(&format!("{forgeable} 8080,9090; ")), "{warning}");
}

#[test]
fn pod_that_asks_for_the_identity_header_is_denied_without_a_sidecar() {
    let denial = |annotations: Value, namespace: &NamespaceState, verdict: &InjectionVerdict| {
        let review =
            review(json!({"metadata": {"labels": {MESH_LABEL: "sidecar"}, "annotations": annotations},
            "spec": {"containers": [{"name": "app"}]}}));
        match review.inject_options(namespace) {
            Ok(options) => review.outcome(&options, verdict).denial,
            Err(outcome) => outcome.denial,
        }
    };
    let (plain, mut asking) = (NamespaceState::default(), NamespaceState::default());
    asking.metadata.annotations.insert(IDENTITY_HEADER_PORTS.to_owned(), "8080".to_owned());
    let (requested, capture) = (InjectionVerdict::Requested, "sealane.dev/capture");
    assert!(
        denial(json!({IDENTITY_HEADER_PORTS: "http"}), &plain, &requested).unwrap().contains("is not a port")
    );
    assert!(denial(json!({capture: "yes"}), &asking, &requested).unwrap().contains(capture));
    for verdict in
        [InjectionVerdict::NoSidecar("quota".to_owned()), InjectionVerdict::PodRefused("quota".to_owned())]
    {
        assert!(denial(json!({}), &asking, &verdict).unwrap().contains("quota"));
        assert_eq!(denial(json!({}), &plain, &verdict), None);
    }
    assert_eq!(denial(json!({}), &asking, &requested), None);
    assert_eq!(denial(json!({capture: "yes"}), &plain, &requested), None);
    assert_eq!(denial(json!({capture: "yes", IDENTITY_HEADER_PORTS: ""}), &asking, &requested), None);
}

#[test]
fn workload_api_is_served_only_in_an_empty_dir() {
    let admitted = |volume: Value| {
        let mut pod = app(json!({"name": "app"}));
        pod["metadata"]["annotations"]["sealane.dev/workload-api-volume"] = json!("spiffe");
        pod["spec"]["volumes"] = json!([volume]);
        admitted_with_label(pod, "sidecar").0
    };
    let pod = admitted(json!({"name": "spiffe", "emptyDir": {}}));
    assert!(has_proxy_arg(&pod, "--workload-api=/var/run/sealane-workload-api/socket"), "{pod}");
    let mounts = &patch::init_container(&pod, PROXY_CONTAINER).unwrap()["volumeMounts"];
    assert_eq!(mounts[2], json!({"name": "spiffe", "mountPath": "/var/run/sealane-workload-api"}));
    let pod = admitted(json!({"name": "spiffe", "hostPath": {"path": "/run"}}));
    assert!(
        pod["metadata"]["annotations"][STATUS_ANNOTATION].to_string().contains("no emptyDir volume"),
        "{pod}"
    );
}

#[test]
fn rules_capture_only_their_ports_and_the_probes_of_these() {
    let get = |port: u16| json!({"httpGet": {"port": port}});
    let container = json!({"name": "app", "livenessProbe": get(80), "readinessProbe": get(90), "lifecycle": {"preStop": get(90)}});
    let original = app(container);
    let pod =
        admitted(&capturing(original.clone(), PortSet::from_filter([80, 81])), &InjectionVerdict::Requested);
    assert_eq!(pod["metadata"]["annotations"][INBOUND_CAPTURE_PORTS], "80,81");
    for name in [CAPTURE_CONTAINER, PROXY_CONTAINER] {
        let args = patch::init_container(&pod, name).unwrap()["args"].as_array().unwrap();
        assert!(args.contains(&json!("--capture-inbound-ports=80,81")), "{args:?}");
    }
    let probes = ["livenessProbe", "readinessProbe"]
        .map(|probe| &pod["spec"]["containers"][0][probe]["httpGet"]["port"]);
    assert_eq!(json!(probes), json!([15021, 90]));
    assert_eq!(crate::reinvocation::reinvocation_patch(&pod, TOKEN), (Vec::new(), None));
    assert_eq!(review(pod).without_sidecar().unwrap().pod["metadata"], original["metadata"]);
}

#[test]
fn http_hooks_keep_inbound_capture_and_go_through_the_sidecar() {
    let elsewhere = json!({"httpGet": {"host": "registry.test", "port": 80}});
    let hooks = json!({"postStart": elsewhere, "preStop": {"httpGet": {"path": "/quit", "port": 80}}});
    let review = strict(app(json!({"name": "app", "lifecycle": hooks})));
    let outcome = review.outcome(&InjectOptions::default(), &InjectionVerdict::Requested);
    let pod = patch::apply(&review.pod, &outcome.changes).unwrap();
    assert_eq!(outcome.warning, None);
    assert!(has_proxy_arg(&pod, "--capture-inbound=[::]:15006"));

    let name = format!("app/preStop/{}", "77".repeat(16));
    let redirected = json!({"httpGet": {"path": format!("/app-health/{name}"), "port": 15021}});
    assert_eq!(
        pod["spec"]["containers"][0]["lifecycle"],
        json!({"postStart": elsewhere, "preStop": redirected})
    );
    assert!(has_proxy_arg(&pod, &format!("--app-probe={name}={}", hooks["preStop"])));
    assert_eq!(crate::reinvocation::reinvocation_patch(&pod, HookToken([1; 16])), (vec![], None));
    let stripped = patch::apply(&pod, &strip::sidecar(&pod)).unwrap();
    assert_eq!(stripped["spec"]["containers"], review.pod["spec"]["containers"]);
}
