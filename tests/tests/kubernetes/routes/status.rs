//! The status of routes and TrafficPolicies on a real API server, with only the chart's permissions.

use super::install_crds_args;
use crate::member::MemberCluster;
use crate::rbac::{AGENT, grant, grant_for};
use crate::sink::object;
use anyhow::{Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_demo::harness::{LocalFederation, LocalLab};
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::charts::root;
use sealane_tests::control_plane::{ControlPlane, Shape, with_plane};
use serde_json::{Value, json};

const CONTROLLER: &str = "sealane.dev/mesh";
const ACCEPTED: [&str; 2] = ["Accepted=True Accepted", "ResolvedRefs=True ResolvedRefs"];

fn gateway_object(kind: &str, namespace: &str, spec: &Value) -> Value {
    json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": kind,
        "metadata": {"name": "r", "namespace": namespace}, "spec": spec})
}

/// A route on the Service `parent` and on another controller's Gateway. The backend is the Service `cart` of a namespace.
fn route(kind: &str, parent: &str, backend_namespace: &str) -> String {
    let mut spec = json!({
        "parentRefs": [{"group": "", "kind": "Service", "name": parent}, {"name": "edge"}],
        "rules": [{"backendRefs": [{"name": "cart", "namespace": backend_namespace, "port": 80}]}],
    });
    if kind == "TLSRoute" {
        spec["hostnames"] = json!(["cart.example.org"]);
    }
    gateway_object(kind, "shop", &spec).to_string()
}

fn policy(mut spec: Value) -> String {
    spec["targetRef"] = json!({"group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": "cart"});
    json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "TrafficPolicy",
        "metadata": {"name": "r", "namespace": "shop"}, "spec": spec})
    .to_string()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Waits until the agent's conditions on the object `r` of a kind are exactly these, for its current generation.
async fn expect_conditions(plane: &ControlPlane, kind: &str, expected: &[&str]) -> Result<()> {
    let check = async || {
        let object = object(plane, &format!("{kind}/r")).await?;
        let ours = items(&object["status"]["parents"]).filter(|entry| entry["controllerName"] == CONTROLLER);
        let conditions = ours.chain([&object["status"]]).flat_map(|entry| items(&entry["conditions"]));
        let summary = |c: &Value| {
            let stale =
                if c["observedGeneration"] == object["metadata"]["generation"] { "" } else { " stale" };
            format!("{}={} {}{stale}", c["type"], c["status"], c["reason"]).replace('"', "")
        };
        // The conditions that are not Gateway API's have a prefix. The agent's unit tests cover them.
        let conditions = conditions.filter(|c| !c["type"].to_string().contains("sealane.dev/"));
        ensure!(conditions.map(summary).eq(expected.iter().copied()), "the status is {}", object["status"]);
        Ok(true)
    };
    until_true(&format!("the {kind} has {expected:?}"), WAIT_TIMEOUT, check).await.map(drop)
}

#[test]
fn routes_get_their_conditions_when_the_crds_appear_later() {
    with_plane("routes_get_their_conditions_when_the_crds_appear_later", async |lab| {
        let install_crds = install_crds_args()?;
        let federation = LocalFederation::of(lab, 1).await?;
        let mut east = MemberCluster::enrol(&federation, lab, Shape::new("east", 1), 1).await?;
        grant(&east.plane).await?;
        let kubeconfig = east.plane.kubeconfig_of(AGENT, "")?;
        east.start("a", Some(&kubeconfig)).await?;
        for service in ["cart", "grpc", "tcp", "tls"] {
            east.serve(service, 80, "10.1.0.1").await?;
        }
        east.export("cart").await?;
        east.wait_for_import("cart", &["10.1.0.1"]).await?;

        east.plane.kubectl(&install_crds.iter().map(String::as_str).collect::<Vec<_>>()).await?;
        east.plane.wait_for_crds().await?;
        let kinds = [("HTTPRoute", "cart"), ("GRPCRoute", "grpc"), ("TCPRoute", "tcp"), ("TLSRoute", "tls")];
        for (kind, parent) in kinds {
            east.plane.apply(&route(kind, parent, "shop")).await?;
        }
        for (kind, _) in kinds {
            expect_conditions(&east.plane, kind, &ACCEPTED).await?;
        }
        let foreign = add_foreign_status(&east.plane).await?;
        backend_in_another_namespace_needs_a_grant(&east.plane).await?;
        east.plane.apply(&route("TCPRoute", "cart", "shop")).await?;
        expect_conditions(&east.plane, "TCPRoute", &["Accepted=False Conflicted", ACCEPTED[1]]).await?;
        invalid_policy_is_rejected_or_gets_a_condition(&east.plane).await?;

        converted_objects_are_valid(lab, &east.plane).await?;

        east.agents.clear();
        grant_for(&east.plane, true).await?;
        lab.launcher().run(&["uninstall", "--kubeconfig", &kubeconfig.to_string_lossy(), "--yes"]).await?;
        for kind in ["HTTPRoute", "GRPCRoute", "TCPRoute", "TLSRoute", "TrafficPolicy"] {
            expect_conditions(&east.plane, kind, &[]).await?;
        }
        let left = object(&east.plane, "HTTPRoute/r").await?;
        ensure!(left["status"]["parents"] == json!([foreign]), "{}", left["status"]);
        Ok(())
    });
}

/// Adds another controller's entry to the HTTPRoute's status, and returns it.
async fn add_foreign_status(plane: &ControlPlane) -> Result<Value> {
    let entry = json!({
        "controllerName": "example.org/gateway",
        "parentRef": {"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "edge"},
        "conditions": [{"type": "Accepted", "status": "True", "reason": "Accepted", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z"}],
    });
    let patch = format!("--patch={}", json!([{"op": "add", "path": "/status/parents/-", "value": entry}]));
    plane
        .kubectl(&["patch", "HTTPRoute/r", "--namespace=shop", "--subresource=status", "--type=json", &patch])
        .await?;
    Ok(entry)
}

async fn backend_in_another_namespace_needs_a_grant(plane: &ControlPlane) -> Result<()> {
    plane.apply(&route("HTTPRoute", "cart", "default")).await?;
    expect_conditions(plane, "HTTPRoute", &[ACCEPTED[0], "ResolvedRefs=False RefNotPermitted"]).await?;
    let spec = json!({"from": [{"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": "shop"}],
        "to": [{"group": "", "kind": "Service"}]});
    plane.apply(&gateway_object("ReferenceGrant", "default", &spec).to_string()).await?;
    expect_conditions(plane, "HTTPRoute", &[ACCEPTED[0], "ResolvedRefs=False BackendNotFound"]).await?;
    plane.kubectl(&["create", "service", "clusterip", "cart", "--tcp=80", "--namespace=default"]).await?;
    expect_conditions(plane, "HTTPRoute", &ACCEPTED).await
}

async fn invalid_policy_is_rejected_or_gets_a_condition(plane: &ControlPlane) -> Result<()> {
    let every_field = json!({
        "clusters": [{"name": "local"}, {"region": "north", "priority": 1, "weight": 20}],
        "spillBelowHealthyPercent": 70,
        "failoverOnErrors": false,
        "affinity": {"sessionCookie": {"name": "pod", "maxAgeSeconds": 60, "secure": true}},
        "retries": {"budgetPercent": 20, "minPerSecond": 1, "grpcCodes": ["UNAVAILABLE"], "grpcAttempts": 10},
        "circuitBreaker": {"maxRequests": 10, "maxPending": 1, "consecutiveErrors": 5},
        "rateLimit": {"requestsPerSecond": 500, "perCaller": 100},
        "faults": {"rules": ["test"], "delay": {"percent": 10, "duration": "2s"}, "abort": {"percent": 1, "status": 503, "grpcCode": "INTERNAL"}},
    });
    plane.apply(&policy(every_field)).await?;
    expect_conditions(plane, "TrafficPolicy", &ACCEPTED[..1]).await?;
    for (spec, message) in [
        (json!({"retry": {}}), "has an unknown field"),
        (json!({"clusters": [{"name": "west", "wieght": 1}]}), "has an unknown field"),
        (json!({"spillBelowHealthyPercent": 101}), "less than or equal to 100"),
        (json!({"affinity": {"cookie": "a", "header": "b"}}), "exactly one of"),
        (json!({"affinity": {"cookie": "a", "sessionCookie": {"name": "b"}}}), "exactly one of"),
        (json!({"affinity": {"sessionCookie": {"name": "a", "httpOnly": false}}}), "has an unknown field"),
    ] {
        let result = plane.apply(&policy(spec)).await;
        ensure!(result.as_ref().is_err_and(|error| format!("{error:#}").contains(message)), "{result:?}");
    }
    plane.apply(&policy(json!({"clusters": [{"name": "west"}, {"name": "west"}]}))).await?;
    expect_conditions(plane, "TrafficPolicy", &["Accepted=False UnsupportedValue"]).await
}

/// The API server checks the output of `sealane convert` against the served versions, the schemas and their CEL rules.
async fn converted_objects_are_valid(lab: &LocalLab, plane: &ControlPlane) -> Result<()> {
    for mesh in ["istio", "linkerd", "consul", "smi"] {
        let (input, output) =
            (root().join(format!("tests/convert/{mesh}.yaml")), lab.path().join("converted.yaml"));
        let converted = lab
            .launcher()
            .output(&[
                "convert",
                "--gateways",
                "--egress",
                "--allow-wider-access",
                "-f",
                &input.to_string_lossy(),
            ])
            .await?;
        ensure!(converted.status.success(), "{mesh}: {}", String::from_utf8_lossy(&converted.stderr));
        std::fs::write(&output, converted.stdout)?;
        let applied = plane
            .kubectl(&["apply", "--dry-run=server", "--validate=strict", "-f", &output.to_string_lossy()])
            .await?;
        ensure!(applied.contains("httproute") && applied.contains("accesspolicy"), "{mesh}: {applied}");
    }
    Ok(())
}
