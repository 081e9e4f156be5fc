//! The objects and the status of a Gateway on a real API server, with only the chart's permissions. No pod runs.

use crate::member::MemberCluster;
use crate::rbac::{AGENT, grant_for};
use crate::sink::object;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_demo::harness::{LocalFederation, LocalLab};
use sealane_tests::charts::{objects, render};
use sealane_tests::control_plane::{ControlPlane, Shape, with_plane};
use sealane_tests::{WAIT_TIMEOUT, tools};
use serde_json::{Value, json};

const GATEWAY: &str = "gateway/public";
const DEPLOYMENT: &str = "deployment/sealane-ingress-public";
const SERVICE: &str = "service/sealane-ingress-public";
const ACCOUNT: &str = "serviceaccount/sealane-ingress-public";
const AGENT_ARGS: [&str; 3] = [
    "--ingress-namespaces=shop",
    "--ingress-image=sealane:1",
    "--ingress-load-balancer-annotation=scheme=a=b",
];
const BUDGET: &str = "poddisruptionbudget/sealane-ingress-public";
const PROGRAMMED: &str = "{.status.conditions[?(@.type=='Programmed')].reason}";
const MANIFESTS: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: another}
spec: {controllerName: example.org/gateway}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: sealane-ingress-public, namespace: shop}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public, namespace: shop}
spec:
  gatewayClassName: sealane
  listeners: [{name: http, port: 80, protocol: HTTP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: cart, namespace: shop}
spec:
  parentRefs: [{name: public}]
  rules: [{backendRefs: [{name: cart, port: 80}]}]
";

#[test]
fn gateway_gets_its_objects_and_its_status() {
    with_plane("gateway_gets_its_objects_and_its_status", async |lab| {
        let federation = LocalFederation::of(lab, 1).await?;
        let mut east = MemberCluster::enrol(&federation, lab, Shape::new("east", 1), 1).await?;
        install(&east.plane).await?;
        east.serve("cart", 80, "10.1.0.1").await?;
        let kubeconfig = east.plane.kubeconfig_of(AGENT, "")?;
        east.start_with("a", Some(&kubeconfig), &AGENT_ARGS).await?;
        is_programmed_once_it_has_a_name_an_address_and_a_pod(&east.plane).await?;
        pod_is_restricted_and_gets_the_roots(lab, &east.plane).await?;
        drift_is_repaired_and_listeners_restart_no_pod(&east.plane).await?;
        defaults_yield_to_the_owner(&east.plane).await?;
        route_has_an_entry_for_each_parent(&east.plane).await?;
        invalid_secret_pauses_the_deployment(&east.plane).await?;

        let plane = &east.plane;
        patch(plane, GATEWAY, json!({"spec": {"gatewayClassName": "another"}})).await?;
        expect_no_objects(plane).await?;
        patch(plane, GATEWAY, json!({"spec": {"gatewayClassName": "sealane"}})).await?;
        expect(plane, GATEWAY, PROGRAMMED, "AddressNotAssigned").await?;

        // A new agent has never seen valid parameters, and must still keep the Service.
        east.agents.clear();
        let missing = json!({"group": "", "kind": "ConfigMap", "name": "missing"});
        patch(&east.plane, GATEWAY, json!({"spec": {"infrastructure": {"parametersRef": missing}}})).await?;
        east.start_with("a", Some(&kubeconfig), &AGENT_ARGS).await?;
        expect(
            &east.plane,
            GATEWAY,
            "{.status.conditions[?(@.type=='Accepted')].reason}",
            "InvalidParameters",
        )
        .await?;
        grant_for(&east.plane, true).await?;
        object(&east.plane, SERVICE).await?;

        east.agents.clear();
        lab.launcher().run(&["uninstall", "--kubeconfig", &kubeconfig.to_string_lossy(), "--yes"]).await?;
        expect_no_objects(&east.plane).await?;
        expect(&east.plane, GATEWAY, PROGRAMMED, "").await
    });
}

async fn install(plane: &ControlPlane) -> Result<()> {
    let files: Vec<String> =
        tools::gateway_api_crds()?.iter().map(|file| file.display().to_string()).collect();
    plane.kubectl(&["apply", "--server-side", "--validate=false", "--filename", &files.join(",")]).await?;
    plane.wait_for_crds().await?;
    let values = ["ingress.namespaces={shop}", "ingress.parameters.service.annotations.tier=public"];
    let kinds = [
        "Role",
        "RoleBinding",
        "ClusterRole",
        "ClusterRoleBinding",
        "ConfigMap",
        "GatewayClass",
        "NetworkPolicy",
    ];
    let mut items = objects(&render("sealane-cluster", None, &values)?)?;
    items.retain(|item| kinds.iter().any(|kind| item["kind"] == *kind));
    plane.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string()).await?;
    plane.kubectl(&["label", "namespace/shop", "pod-security.kubernetes.io/enforce=restricted"]).await?;
    plane.apply(MANIFESTS).await
}

/// Waits until a JSONPath of an object prints this text. A missing object prints nothing.
async fn expect(plane: &ControlPlane, what: &str, path: &str, expected: &str) -> Result<()> {
    let output = format!("--output=jsonpath={path}");
    let check = async || {
        let found = plane.kubectl(&["get", what, "--namespace=shop", "--ignore-not-found", &output]).await?;
        ensure!(found == expected, "it is {found:?}");
        Ok(true)
    };
    until_true(&format!("{path} of {what} is {expected:?}"), WAIT_TIMEOUT, check).await.map(drop)
}

async fn expect_no_objects(plane: &ControlPlane) -> Result<()> {
    for what in [SERVICE, DEPLOYMENT, ACCOUNT, BUDGET] {
        expect(plane, what, "{.kind}", "").await?;
    }
    Ok(())
}

async fn patch(plane: &ControlPlane, what: &str, change: Value) -> Result<()> {
    let body = change.to_string();
    let mut args = vec!["patch", what, "--namespace=shop", "--type=merge", "--patch", &body];
    args.extend(change.get("status").map(|_| "--subresource=status"));
    plane.kubectl(&args).await.map(drop)
}

async fn is_programmed_once_it_has_a_name_an_address_and_a_pod(plane: &ControlPlane) -> Result<()> {
    expect(plane, GATEWAY, PROGRAMMED, "NoResources").await?;
    expect(plane, DEPLOYMENT, "{.kind}", "").await?;
    plane.kubectl(&["delete", ACCOUNT, "--namespace=shop"]).await?;
    expect(plane, GATEWAY, PROGRAMMED, "AddressNotAssigned").await?;
    expect(
        plane,
        SERVICE,
        "{.metadata.annotations.tier} {.metadata.ownerReferences[*].name}",
        "public public",
    )
    .await?;
    patch(plane, SERVICE, json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}})).await?;
    expect(plane, GATEWAY, &format!("{PROGRAMMED} {{.status.addresses[*].value}}"), "Pending 192.0.2.1")
        .await?;
    patch(plane, DEPLOYMENT, json!({"status": {"replicas": 1, "readyReplicas": 1}})).await?;
    expect(plane, GATEWAY, PROGRAMMED, "Programmed").await?;
    expect(plane, "gatewayclass/sealane", "{.status.supportedFeatures[?(@.name=='Gateway')].name}", "Gateway")
        .await
}

async fn pod_is_restricted_and_gets_the_roots(lab: &LocalLab, plane: &ControlPlane) -> Result<()> {
    let spec = object(plane, DEPLOYMENT).await?["spec"]["template"]["spec"].take();
    let args =
        spec["containers"][0]["args"].as_array().context("no arguments")?.iter().filter_map(Value::as_str);
    // The program checks the flags and their values before it reaches `--help`. Only the kubelet expands variables.
    let line: Vec<&str> = args.filter(|arg| !arg.contains("$(")).chain(["--help"]).collect();
    lab.launcher().run(&line).await?;
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "namespace": "shop"}, "spec": spec});
    plane.apply(&pod.to_string()).await?;
    expect(plane, "configmap/sealane-roots", "{.kind}", "ConfigMap").await
}

async fn defaults_yield_to_the_owner(plane: &ControlPlane) -> Result<()> {
    expect(plane, SERVICE, "{.metadata.annotations.scheme}", "a=b").await?;
    expect(plane, BUDGET, "{.spec.maxUnavailable}", "1").await?;
    plane
        .kubectl(&[
            "create",
            "pdb",
            "own",
            "--namespace=shop",
            "--selector=sealane.dev/ingress",
            "--min-available=1",
        ])
        .await?;
    patch(plane, DEPLOYMENT, json!({"spec": {"template": {"spec": {"nodeSelector": {"pool": "edge"}}}}}))
        .await?;
    expect(plane, BUDGET, "{.kind}", "").await?;
    expect(plane, DEPLOYMENT, "{.spec.template.spec.nodeSelector.pool}", "edge").await?;
    plane.kubectl(&["delete", "pdb/own", "--namespace=shop"]).await.map(drop)
}

async fn drift_is_repaired_and_listeners_restart_no_pod(plane: &ControlPlane) -> Result<()> {
    let listeners = json!([{"name": "http", "port": 8080, "protocol": "HTTP"}]);
    patch(plane, GATEWAY, json!({"spec": {"listeners": listeners}})).await?;
    expect(plane, SERVICE, "{.spec.ports[*].port}", "15021 8080").await?;
    patch(plane, SERVICE, json!({"spec": {"ports": [{"name": "tcp-8080", "port": 99}]}})).await?;
    expect(plane, SERVICE, "{.spec.ports[*].port}", "15021 8080").await?;
    expect(plane, DEPLOYMENT, "{.metadata.generation}", "1").await?;
    patch(plane, DEPLOYMENT, json!({"spec": {"replicas": 7, "minReadySeconds": 1}})).await?;
    expect(plane, DEPLOYMENT, "{.spec.replicas} {.spec.minReadySeconds}", "7 30").await?;
    plane.kubectl(&["delete", DEPLOYMENT, "--namespace=shop"]).await?;
    expect(plane, DEPLOYMENT, "{.spec.replicas}", "2").await
}

async fn invalid_secret_pauses_the_deployment(plane: &ControlPlane) -> Result<()> {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "cut", "namespace": "shop"},
        "stringData": {"tls.crt": "cut", "tls.key": "cut"}});
    plane.apply(&secret.to_string()).await?;
    let before = object(plane, GATEWAY).await?["spec"].take();
    let https = json!({"name": "https", "port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "cut"}]}});
    patch(plane, GATEWAY, json!({"spec": {"listeners": [https]}})).await?;
    patch(plane, DEPLOYMENT, json!({"status": {"replicas": 1, "readyReplicas": 1}})).await?;
    expect(plane, DEPLOYMENT, "paused={.spec.paused}", "paused=true").await?;
    plane.kubectl(&["delete", "secret/cut", "--namespace=shop"]).await?;
    expect(plane, DEPLOYMENT, "paused={.spec.paused}", "paused=").await?;
    patch(plane, GATEWAY, json!({"spec": before})).await
}

async fn route_has_an_entry_for_each_parent(plane: &ControlPlane) -> Result<()> {
    let (gateway, service) =
        (json!({"name": "public"}), json!({"group": "", "kind": "Service", "name": "cart"}));
    for (parents, controllers) in [
        (json!([gateway]), "sealane.dev/ingress"),
        (json!([gateway, service]), "sealane.dev/ingress sealane.dev/mesh"),
        (json!([service]), "sealane.dev/mesh"),
    ] {
        patch(plane, "httproute/cart", json!({"spec": {"parentRefs": parents}})).await?;
        expect(plane, "httproute/cart", "{.status.parents[*].controllerName}", controllers).await?;
    }
    Ok(())
}
