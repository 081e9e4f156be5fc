//! `sealane uninstall` against a real API server, with the permissions that the chart gives the uninstall Job.

use anyhow::{Result, ensure};
use sealane_demo::harness::LocalLab;
use sealane_tests::charts::{NAMESPACE, RELEASE, WITHOUT_JOB, render};
use sealane_tests::control_plane::{ControlPlane, PooledControlPlane, Shape};
use sealane_tests::{in_lab, skip, tools};
use serde_json::{Value, json};
use std::path::Path;

const IMPORT: &str = "multicluster.x-k8s.io/v1beta1";
const POLICY: &str = "sealane.dev/v1alpha1";
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

fn import(name: &str, manager: &str) -> Value {
    json!({
        "apiVersion": IMPORT,
        "kind": "ServiceImport",
        "metadata": {"name": name, "namespace": "shop", "labels": {MANAGED_BY: manager}},
        "spec": {"type": "ClusterSetIP", "ports": [{"port": 80, "protocol": "TCP"}]},
    })
}

/// The Kubernetes objects that an agent would have written, for the uninstall to remove.
fn managed_objects() -> Vec<Value> {
    let of_shop = |name: &str, label: &str| json!({"name": name, "namespace": "shop", "labels": {label: "sealane-agent"}});
    let own =
        |name: &str| json!({"name": name, "namespace": NAMESPACE, "labels": {MANAGED_BY: "sealane-agent"}});
    let property = |name: &str| {
        let metadata = json!({"name": name, "labels": {MANAGED_BY: "sealane-agent"}});
        json!({"apiVersion": "about.k8s.io/v1beta1", "kind": "ClusterProperty", "metadata": metadata, "spec": {"value": "x"}})
    };
    let slice = of_shop("cart-west", "endpointslice.kubernetes.io/managed-by");
    vec![
        import("cart", "sealane-agent"),
        json!({
            "apiVersion": "v1", "kind": "Service", "metadata": of_shop("derived-cart", MANAGED_BY),
            "spec": {"ports": [{"port": 80}]},
        }),
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": slice, "addressType": "IPv4",
            "endpoints": [{"addresses": ["10.0.0.1"]}], "ports": [],
        }),
        property("clusterset.k8s.io"),
        property("cluster.clusterset.k8s.io"),
        json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": own("sealane-agent")}),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": own("sealane-agent-identity")}),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": own("sealane-agent-ca")}),
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": own("sealane-roots")}),
    ]
}

/// Kubernetes objects that Sealane did not write, some of which have Sealane's label.
fn foreign_objects() -> Vec<Value> {
    vec![
        import("forged", "sealane-agent"),
        import("theirs", "another"),
        json!({"apiVersion": IMPORT, "kind": "ServiceExport", "metadata": {"name": "cart", "namespace": "shop"}}),
        json!({"apiVersion": POLICY, "kind": "AccessPolicy", "metadata": {"name": "cart", "namespace": "shop"},
            "spec": {"mtls": "Strict"}}),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "sealane-join-token", "namespace": NAMESPACE}}),
    ]
}

/// Foreign objects that use the names of Sealane's objects in its namespace.
fn foreign_objects_with_managed_names() -> Vec<Value> {
    let own = |name: &str| json!({"name": name, "namespace": NAMESPACE, "labels": {MANAGED_BY: "another"}});
    let labels = json!({"app": "another"});
    let template =
        json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    let spec = json!({"serviceName": "a", "selector": {"matchLabels": labels}, "template": template});
    vec![
        json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": own("sealane-agent")}),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": own("sealane-agent-identity")}),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": own("sealane-agent-ca")}),
        json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": own("sealane-agent"), "spec": spec}),
    ]
}

async fn write(
    plane: &ControlPlane,
    directory: &Path,
    manager: &str,
    objects: Vec<Value>,
    more: &[&str],
) -> Result<()> {
    let file = directory.join("objects.json");
    let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
    std::fs::write(&file, list.to_string())?;
    let (filename, manager) =
        (format!("--filename={}", file.display()), format!("--field-manager={manager}"));
    let mut args = vec!["apply", "--server-side", "--force-conflicts", &filename, &manager];
    args.extend(more);
    plane.kubectl(&args).await.map(drop)
}

/// Checks that a refused uninstall or a dry run changes nothing.
async fn check_nothing_changes(lab: &LocalLab, plane: &ControlPlane, args: &[&str]) -> Result<()> {
    let all = "serviceimports,services,endpointslices,secrets,leases,statefulsets";
    // Leave kube-system out of the comparison, because the API server renews its own Lease there.
    let elsewhere = "--field-selector=metadata.namespace!=kube-system";
    let versions = "--output=jsonpath={.items[*].metadata.resourceVersion}";
    let get = ["get", all, "--all-namespaces", elsewhere, versions];
    let before = plane.kubectl(&get).await?;
    let output = lab.launcher().output(args).await?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let rows: Vec<Vec<&str>> = stdout.lines().skip(1).map(|l| l.split_whitespace().collect()).collect();
    ensure!(output.status.success() && stdout.starts_with("nothing was removed"), "{stdout}");
    ensure!(
        rows.contains(&vec!["ServiceImport", "1"]) && rows.contains(&vec!["StatefulSet", "sealane-agent"]),
        "{stdout}"
    );

    let labels = json!({"app.kubernetes.io/name": "sealane", "app.kubernetes.io/component": "agent"});
    let pod = json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "sealane-agent-0", "namespace": "shop", "labels": labels},
        "spec": {"containers": [{"name": "agent", "image": "sealane"}]}});
    plane.apply(&pod.to_string()).await?;
    for (more, reason) in [
        (["--yes"], "run in the namespace shop, not in sealane-system. Nothing was removed"),
        (["--context=east"], "(use --kube-context for the context of a kubeconfig)"),
    ] {
        let refused = lab.launcher().output(&[args, &more].concat()).await?;
        let stdout = String::from_utf8_lossy(&refused.stderr);
        ensure!(!refused.status.success() && stdout.contains(reason), "{stdout}");
    }
    plane
        .kubectl(&["delete", "pod/sealane-agent-0", "--namespace=shop", "--force", "--grace-period=0"])
        .await?;
    let after = plane.kubectl(&get).await?;
    ensure!(after == before, "{after} was {before}");
    Ok(())
}

#[test]
fn uninstall_removes_only_managed_objects() {
    let needed = [&tools::ETCD, &tools::API_SERVER, &tools::KUBECTL, &tools::HELM];
    if let Some(reason) = tools::missing(&needed) {
        return skip("uninstall_removes_only_managed_objects", &reason);
    }
    in_lab(async |lab| {
        let plane = PooledControlPlane::acquire(lab, Shape::new("leaving", 6)).await?;
        for namespace in [NAMESPACE, "shop"] {
            plane.kubectl(&["create", "namespace", namespace]).await?;
        }
        plane.apply(&render("sealane-crds", None, &[WITHOUT_JOB])?).await?;
        plane.wait_for_crds().await?;
        plane.apply(&render("sealane-cluster", None, &[RELEASE])?).await?;
        let directory = lab.directory("objects")?;
        write(&plane, &directory, "another", foreign_objects(), &[]).await?;
        write(&plane, &directory, "sealane-agent", managed_objects(), &[]).await?;
        let condition = json!({
            "type": "Valid", "status": "True", "reason": "Valid", "message": "",
            "lastTransitionTime": "2026-11-21T00:00:00Z",
        });
        let metadata = json!({"name": "cart", "namespace": "shop"});
        let says = |version: &str, kind: &str| {
            let status = json!({"conditions": [condition]});
            json!({"apiVersion": version, "kind": kind, "metadata": metadata, "status": status})
        };
        let statuses = vec![says(IMPORT, "ServiceExport"), says(POLICY, "AccessPolicy")];
        write(&plane, &directory, "sealane-agent", statuses, &["--subresource=status"]).await?;

        let account = format!("system:serviceaccount:{NAMESPACE}:sealane-agent");
        let kubeconfig = plane.kubeconfig_of(&account, "")?.display().to_string();
        let base_args = ["uninstall", "--namespace", NAMESPACE, "--kubeconfig", &kubeconfig];
        let args = [&base_args[..], &["--yes"]].concat();
        check_nothing_changes(lab, &plane, &base_args).await?;
        lab.launcher().run(&args).await?;

        let kinds = "serviceimports,serviceexports,services,endpointslices,secrets,leases,statefulsets";
        let name = "--output=name";
        let shop = plane.kubectl(&["get", kinds, "--namespace=shop", name]).await?;
        let mcs = "multicluster.x-k8s.io";
        let left =
            format!("serviceimport.{mcs}/forged\nserviceimport.{mcs}/theirs\nserviceexport.{mcs}/cart\n");
        ensure!(shop == left, "{shop}");
        let kinds = "configmaps,secrets,leases,statefulsets";
        let own = plane.kubectl(&["get", kinds, "--namespace", NAMESPACE, name]).await?;
        // The ConfigMap `sealane-agent-reports` stays: it belongs to the Helm chart, and is deleted with the release.
        ensure!(own == "configmap/sealane-agent-reports\nsecret/sealane-join-token\n", "{own}");
        let properties = plane.kubectl(&["get", "clusterproperties", name]).await?;
        ensure!(properties.is_empty(), "{properties}");
        for judged in ["serviceexport/cart", "accesspolicy/cart"] {
            let status = ["get", judged, "--namespace=shop", "--output=jsonpath={.status}"];
            let status = plane.kubectl(&status).await?;
            ensure!(!status.contains("Valid"), "{judged}: {status}");
        }

        // Run the uninstall again, when the only objects with Sealane's names belong to other writers.
        write(&plane, &directory, "another", foreign_objects_with_managed_names(), &[]).await?;
        let again = lab.launcher().output(&args).await?;
        let statuses = String::from_utf8_lossy(&again.stderr);
        ensure!(again.status.success(), "{statuses}");
        let own =
            plane.kubectl(&["get", "secrets,leases,statefulsets", "--namespace", NAMESPACE, name]).await?;
        let left = "secret/sealane-agent-ca\nsecret/sealane-agent-identity\nsecret/sealane-join-token\nlease.coordination.k8s.io/sealane-agent\nstatefulset.apps/sealane-agent\n";
        ensure!(own == left, "{own}");
        // Expect five skipped objects: the four foreign objects with Sealane's names, and the foreign import with Sealane's
        // label.
        ensure!(statuses.matches("left an object as it is").count() == 5, "{statuses}");
        Ok(())
    });
}
