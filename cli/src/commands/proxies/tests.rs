use super::*;
use serde_json::json;

fn workload_of(kind: &str, name: &str, image: &str, args: &[&str]) -> Value {
    let spec = json!({"containers": [{"name": "one", "image": image, "args": args}]});
    json!({"kind": kind, "metadata": {"name": name}, "spec": {"template": {"spec": spec}}})
}

fn images(sidecar: Option<&str>, gateway: Option<&str>) -> ProxyImages {
    ProxyImages { sidecar: sidecar.map(str::to_owned), gateway: gateway.map(str::to_owned), worker: None }
}

/// A pod in the namespace `shop` whose sidecar has this image.
fn injected(name: &str, image: &str, owner: &Value) -> Value {
    json!({
        "metadata": {"name": name, "namespace": "shop", "ownerReferences": [owner],
            "labels": {"pod-template-hash": "5d8f"}},
        "spec": {"containers": [{"name": "app", "image": "app:1"}],
            "initContainers": [{"name": "sealane-capture", "image": image}, {"name": "sealane-proxy", "image": image}]},
    })
}

fn owner(api: &str, kind: &str, name: &str) -> Value {
    json!({"apiVersion": api, "kind": kind, "name": name, "controller": true})
}

fn found(new: ProxyImages, pods: &[Value]) -> ProxyInventory {
    let pods: KubectlPodList = serde_json::from_value(json!({"items": pods})).unwrap();
    ProxyInventory::of(new, &pods.items, &["asking", "kube-system"].into(), "east")
}

#[test]
fn current_images_are_read_from_workloads() {
    let agent = |args: &[&str]| workload_of("StatefulSet", "sealane-agent", "sealane:2", args);
    let read = |items: &[Value]| ProxyImages::of(&json!({"items": items}));
    let legacy = workload_of("StatefulSet", "sealane-gateway", "sealane:1", &[]);
    let gateway = workload_of("Deployment", "sealane-gateway", "sealane:2", &[]);
    let configured = agent(&["agent", "run", "--sidecar-image=sealane:2", "--sidecar-pull-policy=Always"]);
    assert_eq!(
        read(&[configured, legacy.clone(), gateway]),
        Some(images(Some("sealane:2"), Some("sealane:2")))
    );
    assert_eq!(read(&[agent(&["agent", "run"]), legacy]), Some(images(None, Some("sealane:1"))));
    assert_eq!(read(&[agent(&[])]), Some(images(None, None)));
    assert_eq!(read(&[]), None);
}

#[test]
fn each_proxy_is_compared_with_what_a_new_pod_gets() {
    let labels = json!({"app.kubernetes.io/name": "sealane", "app.kubernetes.io/component": "gateway"});
    let metadata = json!({"name": "sealane-gateway-a", "namespace": "sealane-system", "labels": labels});
    let containers = json!([{"name": "gateway", "image": "sealane:1"}]);
    let gateway = json!({"metadata": metadata, "spec": {"containers": containers}});
    let plain =
        json!({"metadata": {"name": "plain", "namespace": "shop"}, "spec": {"containers": containers}});
    let deployment = owner("apps/v1", "ReplicaSet", "web-5d8f");
    let mut ends = injected("ends", "sealane:1", &deployment);
    ends["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    let pods = [
        gateway,
        plain,
        injected("web-old", "sealane:1", &deployment),
        injected("web-new", "mirror.test/x/sealane:2", &deployment),
        ends,
    ];
    let proxy = |role, namespace: &str, pod: &str, image: &str, command: Option<&str>| ProxyEntry {
        role,
        namespace: namespace.to_owned(),
        pod: pod.to_owned(),
        image: Some(image.to_owned()),
        current: Some(command.is_none()),
        command: command.map(str::to_owned),
    };
    let status =
        "kubectl --context east --namespace sealane-system rollout status deployment/sealane-gateway";
    let restart = "kubectl --context east --namespace shop rollout restart deployment/web";
    let new = images(Some("example.test/sealane:2"), Some("example.test/sealane:2"));
    let expected = vec![
        proxy(ProxyKind::Gateway, "sealane-system", "sealane-gateway-a", "sealane:1", Some(status)),
        proxy(ProxyKind::Sidecar, "shop", "web-old", "sealane:1", Some(restart)),
        proxy(ProxyKind::Sidecar, "shop", "web-new", "mirror.test/x/sealane:2", None),
    ];
    assert_eq!(found(new.clone(), &pods), ProxyInventory { new, proxies: expected });
}

#[test]
fn a_worker_has_the_image_of_the_oldest_supervisor_on_its_node() {
    let supervisor = |node: &str, image: &str| {
        json!({"metadata": {"name": "s", "namespace": "sealane-node"},
            "spec": {"nodeName": node, "containers": [{"name": "supervisor", "image": image}]}})
    };
    let enrolled = |node: &str| {
        json!({"metadata": {"name": node, "namespace": "shop", "annotations": {WORKER_ANNOTATION: "required"}},
            "spec": {"nodeName": node, "containers": []}, "status": {"conditions": [{"type": WORKER_CONDITION, "status": "True"}]}})
    };
    let mut pods =
        vec![supervisor("a", "sealane:2"), supervisor("b", "sealane:2"), supervisor("b", "sealane:1")];
    pods.extend(["a", "b", "a"].map(enrolled));
    pods[5]["status"]["conditions"][0]["message"] = json!("the worker ended");
    let new = ProxyImages { worker: Some("sealane:2".to_owned()), ..images(Some("sealane:2"), None) };
    let proxies = found(new, &pods).proxies;
    let rows: Vec<_> =
        proxies.iter().map(|it| (it.role, it.image.as_deref(), it.command.as_deref())).collect();
    let status =
        Some("kubectl --context east --namespace sealane-node rollout status daemonset/sealane-node");
    let worker = ProxyKind::Worker;
    assert_eq!(
        rows,
        [(worker, Some("sealane:2"), None), (worker, Some("sealane:1"), status), (worker, None, None)]
    );
}

#[test]
fn replace_command_names_owning_workload() {
    let command = |owner: Value| {
        let new = images(Some("sealane:2"), None);
        let command = found(new, &[injected("a", "sealane:1", &owner)]).proxies.remove(0).command;
        command.map(|command| command.rsplit(' ').next().unwrap_or_default().to_owned())
    };
    let is = |workload: &str| Some(workload.to_owned());
    assert_eq!(command(owner("apps/v1", "StatefulSet", "db")), is("statefulset/db"));
    assert_eq!(command(owner("apps/v1", "DaemonSet", "log")), is("daemonset/log"));
    assert_eq!(command(owner("apps/v1", "ReplicaSet", "alone")), None);
    assert_eq!(command(owner("batch/v1", "Job", "once")), None);
    assert_eq!(command(owner("other.test/v1", "StatefulSet", "db")), None);
}

#[test]
fn pod_with_missing_sidecar_is_listed_with_replace_command() {
    let pod = |name: &str, namespace: &str, label: Option<&str>, annotations: Value| {
        let mut labels = json!({"pod-template-hash": "5d8f"});
        if let Some(label) = label {
            labels["sealane.dev/inject"] = json!(label);
        }
        let owners = [owner("apps/v1", "ReplicaSet", "web-5d8f")];
        json!({"metadata": {"name": name, "namespace": namespace, "labels": labels, "annotations": annotations,
            "ownerReferences": owners}, "spec": {"containers": [{"name": "app", "image": "app:1"}]}})
    };
    let pods = [
        pod("by-namespace", "asking", None, json!({})),
        pod("by-itself", "shop", Some("enabled"), json!({})),
        pod("not-asked", "shop", None, json!({})),
        pod("refuses", "asking", Some("disabled"), json!({})),
        pod(
            "has-a-reason",
            "asking",
            None,
            json!({"sealane.dev/inject-status": "not injected: hostNetwork"}),
        ),
        pod("never", "kube-system", None, json!({})),
    ];
    let listed = found(images(Some("sealane:2"), None), &pods);
    let names: Vec<&str> = listed.proxies.iter().map(|proxy| proxy.pod.as_str()).collect();
    assert_eq!(names, ["by-namespace", "by-itself"]);
    assert!(listed.proxies.iter().all(|proxy| proxy.current == Some(false) && proxy.image.is_none()));
    let command = "\n  kubectl --context east --namespace asking rollout restart deployment/web";
    assert!(text(&listed, false).contains(command));
    // If the agent injects no sidecars, pods without a sidecar are not listed: a new pod would have none either.
    assert!(found(images(None, None), &pods).proxies.is_empty());
}

#[test]
fn replace_command_is_printed_once_per_workload() {
    let web = owner("apps/v1", "ReplicaSet", "web-5d8f");
    let pods = [injected("web-a", "sealane:1", &web), injected("web-b", "sealane:1", &web)];
    let expected = "new pods get\n  sidecar  sealane:2\n  gateway  none\n\n\
                    PROXY    NAMESPACE  POD    IMAGE      CURRENT\n\
                    sidecar  shop       web-a  sealane:1  no\n\
                    sidecar  shop       web-b  sealane:1  no\n\n\
                    to replace the pods that are not current\n  \
                    kubectl --context east --namespace shop rollout restart deployment/web";
    assert_eq!(text(&found(images(Some("sealane:2"), None), &pods), true), expected);
    let nobody = |outdated| text(&found(images(None, None), &[]), outdated);
    assert!(nobody(true).ends_with("no proxy is outdated"), "{}", nobody(true));
    assert!(nobody(false).ends_with("no proxy runs in a pod"), "{}", nobody(false));
    // If the agent injects no sidecars, there is no advice to replace the old pods.
    let unasked = found(images(None, None), &pods);
    assert!(unasked.proxies.iter().all(|proxy| (proxy.current, &proxy.command) == (None, &None)));
}

#[test]
fn context_name_is_shell_quoted() {
    assert_eq!(quoted("arn:aws:eks:eu-west-1:1:cluster/east"), "arn:aws:eks:eu-west-1:1:cluster/east");
    assert_eq!(quoted("it's east"), r"'it'\''s east'");
}
