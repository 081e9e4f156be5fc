use super::*;
use crate::reinvocation::complete;
use crate::resources::Resources;

fn settings() -> Settings {
    Settings {
        image: "sealane:1".to_owned(),
        pull_policy: None,
        agent: "sealane-agent.sealane-system.svc:7450".to_owned(),
        audience: "sealane.dev/east.test".to_owned(),
        resources: Resources::default(),
    }
}

fn wish() -> Wish {
    Wish {
        excluded_ports: vec!["3306".parse().unwrap()],
        excluded_ranges: vec!["10.96.7.0/24".parse().unwrap()],
        resources: Resources { requests: "cpu=10m".parse().unwrap(), limits: "memory=64Mi".parse().unwrap() },
        ..Wish::default()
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
fn the_sidecar_is_before_all_other_containers_and_the_rules_before_it() {
    let ranges = ["10.96.0.0/12".parse().unwrap()];
    let bare = json!({"metadata": {}, "spec": {"containers": [{"name": "app"}]}});
    let full = json!({"metadata": {"annotations": {"a": "b"}}, "spec": {"containers": [{"name": "app"}],
        "initContainers": [{"name": "first"}], "volumes": [{"name": "data"}]}});
    for (pod, first, data) in [(bare, None, None), (full, Some("first"), Some("data"))] {
        let done =
            patched(&pod, &inject(&pod, &wish(), (Capture::Redirect(&ranges, None), None), &settings()));
        let containers: Vec<&str> = [RULES, PROXY].into_iter().chain(first).collect();
        assert_eq!(names(&done, "initContainers"), containers);
        let volumes: Vec<&str> = [VOLUME, STATE].into_iter().chain(data).collect();
        assert_eq!(names(&done, "volumes"), volumes);
        assert_eq!(done["metadata"]["annotations"][INBOUND_PORT], "15008");
        assert_eq!(done["metadata"]["annotations"][INBOUND_CAPTURE], "false");
        assert_eq!(done["metadata"]["annotations"][STATUS], "injected");
        assert_eq!(done["metadata"]["annotations"]["a"], pod["metadata"]["annotations"]["a"]);
        assert!(is_done(&done) && !is_done(&pod));
    }
}

#[test]
fn the_rules_leave_out_what_the_pod_excludes_and_the_sidecar_itself() {
    let ranges = ["10.96.0.0/12".parse().unwrap(), "fd00:1::/108".parse().unwrap()];
    let [rules, proxy] = &containers(&wish(), Capture::Redirect(&ranges, None), &settings())[..] else {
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
fn where_a_policy_minds_open_ports_the_sidecar_stands_before_them_and_answers_the_kubelet() {
    let ranges = ["10.96.0.0/12".parse().unwrap()];
    let pod = json!({"metadata": {}, "spec": {"initContainers": [{"name": "first"}], "containers": [
        {"name": "app", "readinessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 5}}]}});
    let wish = Wish { open_ports: vec!["9090".parse().unwrap(), "9091".parse().unwrap()], ..wish() };
    let inbound = Inbound::of(&pod, &wish.open_ports).unwrap();
    let capture = Capture::Redirect(&ranges, Some(&inbound));
    let done = patched(&pod, &inject(&pod, &wish, (capture, None), &settings()));
    assert_eq!(done["metadata"]["annotations"][INBOUND_CAPTURE], "true");
    assert_eq!(done["metadata"]["annotations"][OPEN_PORTS], "9090,9091");
    assert_eq!(names(&done, "initContainers"), [RULES, PROXY, "first"]);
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
    let wish = Wish { open_ports: vec!["9090".parse().unwrap()], ..wish() };
    let inbound = Inbound::of(&pod, &wish.open_ports).unwrap();
    patched(&pod, &inject(&pod, &wish, (Capture::Redirect(&ranges, Some(&inbound)), None), &settings()))
}

/// The arguments of the init container at this index.
fn args(pod: &Value, at: usize) -> Vec<&str> {
    let args = pod["spec"]["initContainers"][at]["args"].as_array().unwrap();
    args.iter().map(|arg| arg.as_str().unwrap()).collect()
}

#[test]
fn the_sidecar_also_answers_the_probes_of_containers_that_another_webhook_adds_later() {
    let first = captured();
    assert_eq!(complete(&first), (vec![], None), "what is done stays");
    let mut later = first.clone();
    let containers = later["spec"]["containers"].as_array_mut().unwrap();
    containers[0]["readinessProbe"] = json!({"tcpSocket": {"port": 81}});
    containers.insert(0, json!({"name": "added", "livenessProbe": {"httpGet": {"path": "/up", "port": 82}}}));
    // A third-party sidecar, before Sealane's.
    let added = json!({"name": "early", "restartPolicy": "Always", "startupProbe": {"grpc": {"port": 83}}});
    later["spec"]["initContainers"].as_array_mut().unwrap().insert(0, added);

    let (changes, note) = complete(&later);
    let done = patched(&later, &changes);
    assert_eq!((complete(&done), note), ((vec![], None), None));
    let led = |name: &str| json!({"httpGet": {"path": format!("/app-health/{name}"), "port": 15021}});
    assert_eq!(
        names(&done, "initContainers"),
        [RULES, PROXY, "early"],
        "it would wait for the sidecar for ever"
    );
    assert_eq!(done["spec"]["initContainers"][2]["startupProbe"], led("early/startup"));
    assert_eq!(done["spec"]["containers"][0]["livenessProbe"], led("added/liveness"));
    assert_eq!(done["spec"]["containers"][1]["readinessProbe"], led("app/readiness"));
    assert_eq!(done["spec"]["containers"][1]["livenessProbe"], json!({"httpGet": {"port": 9090}}));
    let (before, after) = (args(&first, 1), args(&done, 1));
    let (known, probes) = after.split_at(after.len() - 3);
    assert_eq!(known, &before[..before.len() - 1]);
    let expected = [
        r#"--app-probe=early/startup={"grpc":{"port":83}}"#,
        r#"--app-probe=added/liveness={"httpGet":{"path":"/up","port":82}}"#,
        r#"--app-probe=app/readiness={"tcpSocket":{"port":81}}"#,
    ];
    assert_eq!(probes, expected);
    assert_eq!(args(&done, 0), args(&first, 0), "the rules stay");
}

#[test]
fn where_the_kubelet_has_to_reach_a_container_that_is_added_later_the_ports_are_open_and_the_pod_says_so() {
    let mut later = captured();
    let hook = json!({"name": "added", "lifecycle": {"preStop": {"httpGet": {"port": 82}}}});
    later["spec"]["containers"].as_array_mut().unwrap().push(hook);
    let (changes, note) = complete(&later);
    let done = patched(&later, &changes);
    assert!(note.unwrap().contains("the hook preStop of the container added"));
    assert_eq!(done["metadata"]["annotations"][INBOUND_CAPTURE], "false");
    assert!(
        done["metadata"]["annotations"][STATUS].as_str().unwrap().contains("whatever its AccessPolicy says")
    );
    let told = done["spec"]["initContainers"].to_string();
    assert!(!told.contains("inbound-") && !told.contains("--capture-inbound"), "{told}");
    assert_eq!(args(&done, 1).last(), args(&later, 1).last(), "the sidecar answers the probes that it has");
    assert_eq!(complete(&done), (vec![], None));

    let ranges = ["10.96.0.0/12".parse().unwrap()];
    let pod = json!({"metadata": {}, "spec": {"containers": [{"name": "app"}]}});
    let open = patched(&pod, &inject(&pod, &wish(), (Capture::Redirect(&ranges, None), None), &settings()));
    assert_eq!(complete(&open), (vec![], None), "nothing was captured");
}

#[test]
fn without_capture_nothing_in_the_pod_has_a_right() {
    let [proxy] = &containers(&wish(), Capture::Explicit, &settings())[..] else {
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
fn what_the_sidecar_keeps_is_in_the_pods_memory_and_mounted_by_nobody_else() {
    let pod = json!({"metadata": {}, "spec": {"containers": [{"name": "app"}]}});
    let ranges = ["10.96.0.0/12".parse().unwrap()];
    let done = patched(&pod, &inject(&pod, &wish(), (Capture::Redirect(&ranges, None), None), &settings()));
    assert_eq!(done["spec"]["volumes"][1]["emptyDir"], json!({"medium": "Memory", "sizeLimit": "64Mi"}));
    let containers = ["initContainers", "containers"].map(|list| done["spec"][list].as_array().unwrap());
    let mounts = |container: &&Value| container["volumeMounts"].to_string().contains(STATE);
    let who: Vec<&Value> = containers.into_iter().flatten().filter(mounts).map(|c| &c["name"]).collect();
    assert_eq!(who, [PROXY]);
}

#[test]
fn a_pod_that_is_left_alone_says_why_and_is_changed_in_nothing_else() {
    let pod = json!({"metadata": {"name": "web"}, "spec": {"hostNetwork": true}});
    let expected = json!({"metadata": {"name": "web", "annotations": {STATUS: "not injected: so"}},
        "spec": {"hostNetwork": true}});
    assert_eq!(patched(&pod, &refuse(&pod, "so")), expected);
}
