use super::WorkloadDefaults;
use super::objects::{WorkloadKind, WorkloadSpec};
use super::programmed::WorkloadStatus;
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_ingress::output::Infrastructure;
use sealane_agent_k8s::object::LenientObject;
use serde_json::{Value, from_value, json};
use std::time::Duration;

const SCHEME: &str = "service.beta.kubernetes.io/aws-load-balancer-scheme";

fn workload(infrastructure: Infrastructure) -> WorkloadSpec {
    let gateway = ObjectName { namespace: "shop".to_owned(), name: "a".repeat(64) };
    WorkloadSpec { gateway, infrastructure, ports: [443].into(), has_invalid_secret: false }
}

fn defaults(scheme: &str) -> WorkloadDefaults {
    WorkloadDefaults {
        pod_spec: json!({"containers": [{"args": []}], "nodeSelector": {"kubernetes.io/os": "linux"}}),
        placement: from_value(
            json!({"nodeSelector": {"role": "gateway"}, "tolerations": [{"key": "gateway"}]}),
        )
        .unwrap(),
        load_balancer_delay: Duration::from_secs(30),
        load_balancer: from_value(json!({"annotations": {SCHEME: scheme}, "class": scheme})).unwrap(),
    }
}

fn object(kind: WorkloadKind, infrastructure: Infrastructure) -> Value {
    workload(infrastructure).object(kind, &defaults("internal"), &LenientObject::default())
}

fn requesting(addresses: &[&str]) -> Infrastructure {
    Infrastructure { addresses: from_value(json!(addresses)).unwrap(), ..Infrastructure::default() }
}

#[test]
fn gateway_cannot_give_its_pods_a_sidecar_or_an_invalid_label() {
    let infrastructure = Infrastructure {
        labels: from_value(json!({"team": "web", "sealane.dev/mesh": "node"})).unwrap(),
        annotations: from_value(json!({"team": "web", "sealane.dev/inbound-port": "443"})).unwrap(),
        ..Infrastructure::default()
    };
    let pod = &object(WorkloadKind::Deployment, infrastructure)["spec"]["template"]["metadata"];
    assert_eq!(pod["annotations"], json!({"team": "web"}));
    let labels = ["team", "sealane.dev/mesh", "gateway.networking.k8s.io/gateway-name"];
    assert_eq!(labels.map(|key| pod["labels"][key].as_str()), [Some("web"), Some("disabled"), None]);
}

#[test]
fn parameters_set_replicas_and_workers() {
    for (cpu, workers) in [("500m", None), ("2500m", Some("--workers=3")), ("4", Some("--workers=4"))] {
        let resources = from_value(json!({"requests": {"cpu": cpu}})).unwrap();
        let infrastructure = Infrastructure { replicas: Some(3), resources, ..Infrastructure::default() };
        let spec = &object(WorkloadKind::Deployment, infrastructure)["spec"];
        assert_eq!(spec["replicas"], 3);
        assert_eq!(spec["template"]["spec"]["containers"][0]["args"][2].as_str(), workers);
    }
}

#[test]
fn only_a_load_balancer_is_asked_for_an_address() {
    let fields = |service_type: Option<&str>| {
        let infrastructure =
            Infrastructure { service_type: service_type.map(str::to_owned), ..requesting(&["192.0.2.1"]) };
        let spec = &object(WorkloadKind::Service, infrastructure)["spec"];
        json!([spec["loadBalancerIP"], spec["externalTrafficPolicy"], spec["externalIPs"]])
    };
    assert_eq!(fields(None), json!(["192.0.2.1", "Local", null]));
    assert_eq!(fields(Some("ClusterIP")), json!([null, null, null]));
}

#[test]
fn programmed_needs_every_requested_address() {
    let status = |requested: &[&str], assigned: Value| {
        let service =
            json!({"spec": {"type": "LoadBalancer"}, "status": {"loadBalancer": {"ingress": assigned}}});
        WorkloadStatus::of(&requesting(requested), &json!({"status": {"readyReplicas": 1}}), &service)
    };
    let reason =
        |requested: &[&str], assigned| status(requested, assigned).problem.map(|problem| problem.reason);
    assert_eq!(reason(&["192.0.2.1"], json!([{"ip": "192.0.2.1"}])), None);
    assert_eq!(reason(&["192.0.2.1"], json!([])), Some("AddressNotAssigned"));
    assert_eq!(reason(&["192.0.2.1"], json!([{"ip": "192.0.2.2"}])), Some("AddressNotUsable"));
    assert_eq!(reason(&["192.0.2.1", "192.0.2.2"], json!([])), Some("AddressNotUsable"));
    let named = status(&[], json!([{"hostname": "lb.example.com"}])).addresses;
    assert_eq!(named, Some(vec![json!({"type": "Hostname", "value": "lb.example.com"})]));
}

#[test]
fn an_invalid_secret_pauses_a_deployment_with_ready_pods() {
    for (has_invalid_secret, ready, paused) in [(true, 1, Some(true)), (true, 0, None), (false, 1, None)] {
        let gateway = ObjectName { namespace: "shop".to_owned(), name: "public".to_owned() };
        let spec = WorkloadSpec {
            gateway,
            infrastructure: Infrastructure::default(),
            ports: [443].into(),
            has_invalid_secret,
        };
        let live = from_value(json!({"metadata": {}, "status": {"readyReplicas": ready}})).unwrap();
        let deployment = spec.object(WorkloadKind::Deployment, &defaults("internal"), &live);
        assert_eq!(deployment["spec"]["paused"].as_bool(), paused);
    }
}

#[test]
fn load_balancer_keeps_the_defaults_that_it_was_created_with() {
    let settings = |infrastructure, live| {
        let service = workload(infrastructure).object(
            WorkloadKind::Service,
            &defaults("public"),
            &from_value(live).unwrap(),
        );
        json!([service["metadata"]["annotations"][SCHEME], service["spec"]["loadBalancerClass"]])
    };
    let (none, plain) = (json!({"metadata": {}}), Infrastructure::default);
    assert_eq!(settings(plain(), none.clone()), json!(["public", "public"]));
    assert_eq!(
        settings(plain(), json!({"metadata": {}, "spec": {"type": "LoadBalancer"}})),
        json!([null, null])
    );
    assert_eq!(settings(plain(), object(WorkloadKind::Service, plain())), json!(["internal", "internal"]));
    let service_annotations = [(SCHEME.replace("scheme", "internal"), "true".to_owned())].into();
    assert_eq!(settings(Infrastructure { service_annotations, ..plain() }, none), json!([null, "public"]));
}

#[test]
fn patch_changes_ports_and_placement() {
    let patch = json!({
        "service": {"loadBalancerClass": "metallb", "ports": [{"port": 443, "nodePort": 30443}, {"port": 15020}]},
        "pod": {"nodeSelector": {"pool": "edge"}},
    });
    let patched = Infrastructure {
        patch: from_value(patch).unwrap(),
        health_port: Some(0),
        ..Infrastructure::default()
    };
    let service = &object(WorkloadKind::Service, patched.clone())["spec"];
    assert_eq!(service["loadBalancerClass"], "metallb");
    assert_eq!(
        service["ports"],
        json!([{"name": "tcp-443", "port": 443, "targetPort": 443, "nodePort": 30443, "protocol": "TCP"}])
    );
    let deployment = &object(WorkloadKind::Deployment, patched)["spec"];
    assert_eq!(
        deployment["template"]["spec"]["nodeSelector"],
        json!({"kubernetes.io/os": "linux", "pool": "edge"})
    );
    assert_eq!(deployment["template"]["spec"].get("tolerations"), None);
    assert_eq!(deployment["minReadySeconds"], 30);
    let pod = &object(WorkloadKind::Deployment, Infrastructure::default())["spec"]["template"]["spec"];
    assert_eq!([&pod["nodeSelector"]["role"], &pod["tolerations"][0]["key"]], ["gateway"; 2]);
}

#[test]
fn edited_node_selector_and_foreign_budget_replace_the_defaults() {
    let spec = workload(Infrastructure::default());
    let edit = json!({"manager": "kubectl-edit", "fieldsV1": {"f:spec": {"f:template": {"f:spec": {"f:nodeSelector": {}}}}}});
    let live = from_value(json!({"metadata": {"managedFields": [edit]}})).unwrap();
    let deployment = spec.object(WorkloadKind::Deployment, &defaults("public"), &live);
    assert_eq!(deployment["spec"]["template"]["spec"].get("nodeSelector"), None);

    let selects = |selector| {
        spec.is_selected_by(&from_value(json!({"metadata": {}, "spec": {"selector": selector}})).unwrap())
    };
    assert!(
        selects(json!({"matchLabels": {"app.kubernetes.io/component": "ingress"}})) && selects(json!({}))
    );
    assert!(!selects(json!({"matchLabels": {"app": "cart"}})) && !selects(Value::Null));
}
