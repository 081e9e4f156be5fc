use super::objects::{WorkloadKind, WorkloadSpec};
use super::programmed::WorkloadStatus;
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_ingress::output::Infrastructure;
use serde_json::{Value, from_value, json};

fn object(kind: WorkloadKind, infrastructure: Infrastructure) -> Value {
    let gateway = ObjectName { namespace: "shop".to_owned(), name: "a".repeat(64) };
    let spec = WorkloadSpec { gateway, infrastructure, ports: [443].into(), has_invalid_secret: false };
    spec.object(kind, &json!({"containers": [{"args": []}]}), &json!({"spec": {"replicas": 7}}))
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
        let live = json!({"status": {"readyReplicas": ready}});
        let deployment = spec.object(WorkloadKind::Deployment, &json!({"containers": [{}]}), &live);
        assert_eq!(deployment["spec"]["paused"].as_bool(), paused);
    }
}
