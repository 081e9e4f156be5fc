use super::*;
use crate::plan::tests::TOKEN;
use crate::reinvocation::reinvocation_patch;
use crate::resources::SidecarResources;
use sealane_agent_model::index::PortSet;

fn settings() -> SidecarSettings {
    SidecarSettings {
        image: "sealane:1".to_owned(),
        is_agent_image: false,
        pull_policy: None,
        agent: "sealane-agent.sealane-system.svc:7450".to_owned(),
        audience: "sealane.dev/east.test".to_owned(),
        resources: SidecarResources::default(),
    }
}

fn inject_options() -> InjectOptions {
    InjectOptions {
        excluded_ports: vec!["3306".parse().unwrap()],
        excluded_ranges: vec!["10.96.7.0/24".parse().unwrap()],
        resources: SidecarResources {
            requests: "cpu=10m".parse().unwrap(),
            limits: "memory=64Mi".parse().unwrap(),
        },
        ..InjectOptions::default()
    }
}

fn patched(pod: &Value, changes: &[Value]) -> Value {
    apply(pod, changes).unwrap()
}

fn names(pod: &Value, list: &str) -> Vec<String> {
    let all = pod["spec"][list].as_array().into_iter().flatten();
    all.map(|one| one["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn rules_container_and_sidecar_come_first() {
    let ranges = ["10.96.0.0/12".parse().unwrap()];
    let bare = json!({"metadata": {}, "spec": {"containers": [{"name": "app"}]}});
    let full = json!({"metadata": {"annotations": {"a": "b"}}, "spec": {"containers": [{"name": "app"}],
        "initContainers": [{"name": "first"}], "volumes": [{"name": "data"}]}});
    for (pod, first, data) in [(bare, None, None), (full, Some("first"), Some("data"))] {
        let done = patched(
            &pod,
            &inject(&pod, &inject_options(), (CapturePlan::Redirect(&ranges, None), None), &settings()),
        );
        let containers: Vec<&str> = [CAPTURE_CONTAINER, PROXY_CONTAINER].into_iter().chain(first).collect();
        assert_eq!(names(&done, "initContainers"), containers);
        let volumes: Vec<&str> = [IDENTITY_VOLUME, STATE_VOLUME].into_iter().chain(data).collect();
        assert_eq!(names(&done, "volumes"), volumes);
        assert_eq!(done["metadata"]["annotations"][INBOUND_PORT], "15008");
        assert_eq!(done["metadata"]["annotations"][INBOUND_CAPTURE], "false");
        assert_eq!(done["metadata"]["annotations"][STATUS_ANNOTATION], "injected");
        assert_eq!(done["metadata"]["annotations"]["a"], pod["metadata"]["annotations"]["a"]);
        assert!(has_sidecar(&done) && !has_sidecar(&pod));
    }
}

#[test]
fn rules_exclude_pod_exclusions_and_the_sidecar() {
    let ranges = ["10.96.0.0/12".parse().unwrap(), "fd00:1::/108".parse().unwrap()];
    let [rules, proxy] =
        &containers(&Value::Null, &inject_options(), CapturePlan::Redirect(&ranges, None), &settings())[..]
    else {
        panic!("not two containers");
    };
    let expected = [
        "capture",
        "--to-port=15001",
        "--except-user=5678",
        "--test-port=15003",
        "--peer-port=15008",
        "--range=10.96.0.0/12",
        "--range=fd00:1::/108",
        "--exclude-range=10.96.7.0/24",
        "--exclude-port=3306",
    ];
    assert_eq!(rules["args"], json!(expected));
    assert_eq!(rules["restartPolicy"], Value::Null);
    assert_eq!(proxy["securityContext"]["runAsUser"], 5678);
    assert_eq!(proxy["resources"], json!({"requests": {"cpu": "10m"}, "limits": {"memory": "64Mi"}}));
}

#[test]
fn mtls_policy_enables_inbound_capture_and_probe_rewrite() {
    let ranges = ["10.96.0.0/12".parse().unwrap()];
    let pod = json!({"metadata": {}, "spec": {"initContainers": [{"name": "first"}], "containers": [
        {"name": "app", "readinessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 5}}]}});
    let options = InjectOptions {
        open_ports: vec!["9090".parse().unwrap(), "9091".parse().unwrap()],
        ..inject_options()
    };
    let inbound = InboundCapturePlan::of(&pod, PortSet::All, &options.open_ports, TOKEN).unwrap();
    let capture = CapturePlan::Redirect(&ranges, Some(&inbound));
    let done = patched(&pod, &inject(&pod, &options, (capture, None), &settings()));
    assert_eq!(done["metadata"]["annotations"][INBOUND_CAPTURE], "true");
    assert_eq!(done["metadata"]["annotations"][OPEN_PORTS], "9090,9091");
    assert_eq!(names(&done, "initContainers"), [CAPTURE_CONTAINER, PROXY_CONTAINER, "first"]);
    let probe = json!({"httpGet": {"path": "/app-health/app/readiness", "port": 15021}, "periodSeconds": 5});
    assert_eq!(done["spec"]["containers"][0], json!({"name": "app", "readinessProbe": probe}));
    assert!(args(&done, 0).contains(&"--inbound-to-port=15006"));
    assert!(args(&done, 1).contains(&r#"--app-probe=app/readiness={"tcpSocket":{"port":80}}"#));
}

/// A pod with inbound capture, except on port 9090.
fn captured() -> Value {
    let ranges = ["10.96.0.0/12".parse().unwrap()];
    let pod = json!({"metadata": {}, "spec": {"containers": [
        {"name": "app", "readinessProbe": {"tcpSocket": {"port": 80}}, "livenessProbe": {"httpGet": {"port": 9090}}}]}});
    let options = InjectOptions { open_ports: vec!["9090".parse().unwrap()], ..inject_options() };
    let inbound = InboundCapturePlan::of(&pod, PortSet::All, &options.open_ports, TOKEN).unwrap();
    patched(
        &pod,
        &inject(&pod, &options, (CapturePlan::Redirect(&ranges, Some(&inbound)), None), &settings()),
    )
}

/// The arguments of the init container at this index.
fn args(pod: &Value, at: usize) -> Vec<&str> {
    let args = pod["spec"]["initContainers"][at]["args"].as_array().unwrap();
    args.iter().map(|arg| arg.as_str().unwrap()).collect()
}

#[test]
fn reinvocation_rewrites_probes_of_added_containers() {
    let first = captured();
    assert_eq!(reinvocation_patch(&first, TOKEN), (vec![], None), "what is done stays");
    let mut later = first.clone();
    let containers = later["spec"]["containers"].as_array_mut().unwrap();
    containers[0]["readinessProbe"] = json!({"tcpSocket": {"port": 81}});
    containers.insert(0, json!({"name": "added", "livenessProbe": {"httpGet": {"path": "/up", "port": 82}}}));
    // Another webhook inserts its own sidecar before Sealane's in the init containers.
    let added = json!({"name": "early", "restartPolicy": "Always", "startupProbe": {"grpc": {"port": 83}}});
    later["spec"]["initContainers"].as_array_mut().unwrap().insert(0, added);

    let (changes, note) = reinvocation_patch(&later, TOKEN);
    let done = patched(&later, &changes);
    assert_eq!((reinvocation_patch(&done, TOKEN), note), ((vec![], None), None));
    let led = |name: &str| json!({"httpGet": {"path": format!("/app-health/{name}"), "port": 15021}});
    assert_eq!(
        names(&done, "initContainers"),
        [CAPTURE_CONTAINER, PROXY_CONTAINER, "early"],
        "it would wait for the sidecar for ever"
    );
    assert_eq!(done["spec"]["initContainers"][2]["startupProbe"], led("early/startup"));
    assert_eq!(done["spec"]["containers"][0]["livenessProbe"], led("added/liveness"));
    assert_eq!(done["spec"]["containers"][1]["readinessProbe"], led("app/readiness"));
    assert_eq!(done["spec"]["containers"][1]["livenessProbe"], json!({"httpGet": {"port": 9090}}));
    let (before, after) = (args(&first, 1), args(&done, 1));
    let (existing, probes) = after.split_at(after.len() - 3);
    assert_eq!(existing, &before[..before.len() - 1]);
    let expected = [
        r#"--app-probe=early/startup={"grpc":{"port":83}}"#,
        r#"--app-probe=added/liveness={"httpGet":{"path":"/up","port":82}}"#,
        r#"--app-probe=app/readiness={"tcpSocket":{"port":81}}"#,
    ];
    assert_eq!(probes, expected);
    assert_eq!(args(&done, 0), args(&first, 0), "the rules stay");
}

#[test]
fn reinvocation_disables_capture_if_kubelet_must_reach_added_container() {
    let mut later = captured();
    let added = json!({"name": "added", "livenessProbe": {"httpGet": {"port": 82, "host": "a.test"}}});
    later["spec"]["containers"].as_array_mut().unwrap().push(added);
    let (changes, note) = reinvocation_patch(&later, TOKEN);
    let done = patched(&later, &changes);
    assert!(note.unwrap().contains("the probe added/liveness names a host"));
    assert_eq!(done["metadata"]["annotations"][INBOUND_CAPTURE], "false");
    assert!(
        done["metadata"]["annotations"][STATUS_ANNOTATION]
            .as_str()
            .unwrap()
            .contains("whatever its AccessPolicy says")
    );
    let containers = done["spec"]["initContainers"].to_string();
    assert!(!containers.contains("inbound-") && !containers.contains("--capture-inbound"), "{containers}");
    assert_eq!(args(&done, 1).last(), args(&later, 1).last(), "the sidecar answers the probes that it has");
    assert_eq!(reinvocation_patch(&done, TOKEN), (vec![], None));

    let ranges = ["10.96.0.0/12".parse().unwrap()];
    let pod = json!({"metadata": {}, "spec": {"containers": [{"name": "app"}]}});
    let open = patched(
        &pod,
        &inject(&pod, &inject_options(), (CapturePlan::Redirect(&ranges, None), None), &settings()),
    );
    assert_eq!(reinvocation_patch(&open, TOKEN), (vec![], None), "nothing was captured");
}

#[test]
fn no_capabilities_without_capture() {
    let [proxy] = &containers(&Value::Null, &inject_options(), CapturePlan::Explicit, &settings())[..] else {
        panic!("not one container")
    };
    let expected = [
        "proxy",
        "--role=sidecar",
        "--pod=$(POD_NAMESPACE)/$(POD_NAME)",
        "--agent=sealane-agent.sealane-system.svc:7450",
        "--service-account-token-file=/var/run/sealane/token",
        "--agent-root-file=/var/run/sealane/roots.pem",
        "--dir=/var/lib/sealane/proxy",
        "--inbound=[::]:15008",
        "--admin=[::]:15020",
    ];
    assert_eq!(proxy["args"], json!(expected));
    assert_eq!(proxy["securityContext"]["capabilities"], json!({"drop": ["ALL"]}));
    assert_eq!(proxy["restartPolicy"], "Always");
}

#[test]
fn state_volume_is_in_memory_and_private_to_the_sidecar() {
    let pod = json!({"metadata": {}, "spec": {"containers": [{"name": "app"}]}});
    let ranges = ["10.96.0.0/12".parse().unwrap()];
    let done = patched(
        &pod,
        &inject(&pod, &inject_options(), (CapturePlan::Redirect(&ranges, None), None), &settings()),
    );
    assert_eq!(done["spec"]["volumes"][1]["emptyDir"], json!({"medium": "Memory", "sizeLimit": "64Mi"}));
    let containers = ["initContainers", "containers"].map(|list| done["spec"][list].as_array().unwrap());
    let mounts = |container: &&Value| container["volumeMounts"].to_string().contains(STATE_VOLUME);
    let who: Vec<&Value> = containers.into_iter().flatten().filter(mounts).map(|c| &c["name"]).collect();
    assert_eq!(who, [PROXY_CONTAINER]);
}

#[test]
fn skipped_pod_gets_only_a_status_annotation() {
    let pod = json!({"metadata": {"name": "web"}, "spec": {"hostNetwork": true}});
    let expected = json!({"metadata": {"name": "web", "annotations": {STATUS_ANNOTATION: "not injected: so"}},
        "spec": {"hostNetwork": true}});
    assert_eq!(patched(&pod, &refuse(&pod, "so")), expected);
}

#[test]
fn meshed_pod_gets_the_excluded_inbound_ports_without_inbound_capture() {
    let pod = json!({"metadata": {}, "spec": {"containers": [{"name": "app"}]}});
    for (meshed, expected) in [(true, json!("9090")), (false, Value::Null)] {
        let options = InjectOptions { meshed, open_ports: vec!["9090".parse().unwrap()], ..inject_options() };
        let done = patched(&pod, &inject(&pod, &options, (CapturePlan::Explicit, None), &settings()));
        assert_eq!(done["metadata"]["annotations"][OPEN_PORTS], expected);
    }
}

#[test]
fn meshed_pod_gets_the_outbound_exclusions_of_its_namespace() {
    let pod = json!({"metadata": {}, "spec": {"containers": [{"name": "app"}]}});
    let options = InjectOptions {
        meshed: true,
        excluded_ports: vec!["25".parse().unwrap(), "443".parse().unwrap()],
        excluded_ranges: vec!["192.0.2.0/24".parse().unwrap()],
        ..inject_options()
    };
    let done = patched(&pod, &inject(&pod, &options, (CapturePlan::Redirect(&[], None), None), &settings()));
    let copied = ["sealane.dev/exclude-ports", "sealane.dev/exclude-cidrs"]
        .map(|name| &done["metadata"]["annotations"][name]);
    assert_eq!(copied, ["25,443", "192.0.2.0/24"]);
}

/// A pod with inbound capture and the agent's own image, whose application has these resources.
fn with_agent_image(resources: &Value) -> Value {
    let pod = json!({"metadata": {}, "spec": {"containers": [{"name": "app", "resources": resources}]}});
    let inbound = InboundCapturePlan::of(&pod, PortSet::All, &[], TOKEN).unwrap();
    let settings = SidecarSettings { is_agent_image: true, ..settings() };
    patched(
        &pod,
        &inject(&pod, &inject_options(), (CapturePlan::Redirect(&[], Some(&inbound)), None), &settings),
    )
}

#[test]
fn the_last_injected_container_holds_the_application_back() {
    let pod = with_agent_image(&json!({}));
    assert_eq!(names(&pod, "initContainers"), [PROXY_CONTAINER, CAPTURE_CONTAINER]);
    assert_eq!(args(&pod, 1).last(), Some(&"--wait-for-admin-port=15020"));
    assert_eq!(args(&pod, 0).last(), Some(&"--wait-for-capture"));
    let sidecar = &pod["spec"]["initContainers"][0];
    assert_eq!(
        (&sidecar["startupProbe"], &sidecar["readinessProbe"]["httpGet"]),
        (&Value::Null, &admin_get("/readyz?wait"))
    );
    // Another image may be older, and the capture container cannot run within this limit.
    for pod in [captured(), with_agent_image(&json!({"limits": {"memory": "8Mi"}}))] {
        assert_eq!(names(&pod, "initContainers"), [CAPTURE_CONTAINER, PROXY_CONTAINER]);
        assert!(!args(&pod, 0).concat().contains("--wait"));
        assert_eq!(pod["spec"]["initContainers"][1]["startupProbe"]["httpGet"], admin_get("/readyz"));
    }
}

#[test]
fn the_capture_container_needs_no_more_than_the_application_or_the_sidecar() {
    let pod =
        with_agent_image(&json!({"requests": {"cpu": "2", "memory": "16Mi"}, "limits": {"memory": "32Mi"}}));
    let expected = json!({"requests": {"cpu": "10m", "memory": "16Mi"}, "limits": {"memory": "32Mi"}});
    assert_eq!(pod["spec"]["initContainers"][1]["resources"], expected);
    assert!(
        with_agent_image(&json!({}))["spec"]["initContainers"][1]["resources"]["requests"]["cpu"].is_null()
    );
}

#[test]
fn reinvocation_keeps_the_sidecar_before_the_container_that_waits_for_it() {
    let mut pod = with_agent_image(&json!({}));
    let added = json!({"name": "early", "restartPolicy": "Always", "startupProbe": {"grpc": {"port": 83}}});
    pod["spec"]["initContainers"].as_array_mut().unwrap().insert(0, added);
    let done = patched(&pod, &reinvocation_patch(&pod, TOKEN).0);
    assert_eq!(names(&done, "initContainers"), [PROXY_CONTAINER, CAPTURE_CONTAINER, "early"]);
}
