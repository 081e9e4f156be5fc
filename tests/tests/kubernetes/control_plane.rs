//! Tests that the control plane on loopback behaves like a real one in the ways that the agent's tests rely on.

use crate::sink::crds;
use anyhow::Result;
use sealane_demo::harness::wait::until_true;
use sealane_tests::control_plane::{ControlPlane, PooledControlPlane, Shape, with_plane};
use sealane_tests::{WAIT_TIMEOUT, in_lab, skip, tools};

/// Set in the child process of a test that reruns itself.
const CHILD_ENV_VAR: &str = "SEALANE_POOL_TEST_CHILD";

#[test]
fn api_server_keeps_its_data_and_enforces_rbac() {
    let needed = [&tools::ETCD, &tools::API_SERVER, &tools::CONTROLLERS, &tools::KUBECTL];
    if let Some(reason) = tools::missing(&needed) {
        return skip("api_server_keeps_its_data_and_enforces_rbac", &reason);
    }
    in_lab(async |lab| {
        let mut east = ControlPlane::start(lab, Shape::new("east", 1).with_controllers()).await?;
        east.kubectl(&["create", "namespace", "shop"]).await?;
        let version = "--output=jsonpath={.metadata.resourceVersion}";
        let before = east.kubectl(&["get", "namespace/shop", version]).await?;
        east.apply(
            r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "namespace": "shop"}}"#,
        )
        .await?;

        east.kill_server();
        assert!(east.server().is_none() && east.kubectl(&["get", "namespaces"]).await.is_err());
        east.restart_server().await?;
        assert_eq!(
            east.kubectl(&["get", "--namespace=shop", "configmap/a", "--output=name"]).await?,
            "configmap/a\n"
        );

        // Only a second API server without a watch cache can replay the events from before the restart.
        let since =
            format!("/api/v1/namespaces/shop/configmaps?watch=1&timeoutSeconds=6&resourceVersion={before}");
        let live = east.kubectl(&["get", "--raw", &since]).await;
        assert!(!live.is_ok_and(|live| live.contains(r#""name":"a""#)));
        let archive = east.archive(lab).await?;
        let archived = archive.kubectl(&["get", "--raw", &since]).await?;
        assert!(archived.contains(r#""type":"ADDED""#) && archived.contains(r#""name":"a""#), "{archived}");
        drop(archive);

        let tenant = east.kubeconfig_of("tenant", "")?.display().to_string();
        let refused =
            east.kubectl(&["--kubeconfig", &tenant, "get", "secrets"]).await.unwrap_err().to_string();
        assert!(refused.contains(r#"User "tenant" cannot list resource "secrets""#), "{refused}");

        // Check that the controller manager runs: only it finishes deleting a namespace.
        east.kubectl(&["delete", "namespace", "shop", "--wait=false"]).await?;
        until_true("the namespace is gone", WAIT_TIMEOUT, async || {
            Ok(!east.kubectl(&["get", "namespaces", "--output=name"]).await?.contains("namespace/shop"))
        })
        .await?;
        Ok(())
    });
}

/// Lists the objects of the kinds that `pooled_control_plane_is_reset_between_tests` changes, with their UIDs and labels.
async fn inventory(plane: &ControlPlane) -> Result<String> {
    let kinds = "namespaces,services,ipaddresses,crds,apiservices,clusterroles,clusterrolebindings";
    let fields =
        "--output=custom-columns=KIND:.kind,NAME:.metadata.name,UID:.metadata.uid,LABELS:.metadata.labels";
    plane.kubectl(&["get", kinds, "--all-namespaces", fields]).await
}

/// Creates, changes and deletes objects. Fails if an earlier call left an object, a cluster IP or a node port behind.
async fn modify(plane: &ControlPlane) -> Result<()> {
    crds(plane).await?;
    assert_eq!(plane.kubectl(&["get", "serviceexports", "--all-namespaces", "--output=name"]).await?, "");
    for command in [
        "create namespace shop",
        "create service clusterip cart --namespace=shop --tcp=80 --clusterip=10.96.0.53",
        "create service nodeport web --namespace=shop --tcp=80 --node-port=30080",
        "create clusterrolebinding tenant --clusterrole=cluster-admin --user=tenant",
        "label namespace kube-system changed=true",
        "delete clusterrole system:heapster",
    ] {
        plane.kubectl(&command.split(' ').collect::<Vec<_>>()).await?;
    }
    plane.apply(&sealane_tests::clusters::export("cart").to_string()).await
}

#[test]
fn pooled_control_plane_is_reset_between_tests() {
    let name = "pooled_control_plane_is_reset_between_tests";
    // Each step must get the control plane of the step before, so rerun this test in a process with a pool of its own.
    if std::env::var_os(CHILD_ENV_VAR).is_none() {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", &format!("control_plane::{name}")]).env(CHILD_ENV_VAR, "1");
        let output = child.output().unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        return assert!(report.contains("test result: ok. 1 passed"), "{report}");
    }
    let mut first = None;
    with_plane(name, async |lab| {
        let plane = PooledControlPlane::acquire(lab, Shape::new("east", 1)).await?;
        first = Some((plane.address(), inventory(&plane).await?));
        modify(&plane).await
    });
    let Some((address, objects)) = first else { return };
    with_plane(name, async |lab| {
        let mut plane = PooledControlPlane::acquire(lab, Shape::new("west", 2)).await?;
        assert_eq!(plane.address(), address);
        assert_eq!(plane.kubectl(&["config", "current-context"]).await?, "west\n");
        assert_eq!(inventory(&plane).await?, objects);
        assert!(plane.kubectl(&["get", "serviceexports"]).await.is_err());
        let tenant = plane.kubeconfig_of("tenant", "")?.display().to_string();
        let refused = plane.kubectl(&["--kubeconfig", &tenant, "get", "secrets"]).await.unwrap_err();
        assert!(refused.to_string().contains("cannot list"), "{refused}");
        modify(&plane).await?;
        plane.kill_server();
        Ok(())
    });
    with_plane(name, async |lab| {
        let plane = PooledControlPlane::acquire(lab, Shape::new("east", 1)).await?;
        assert_ne!(inventory(&plane).await?, objects, "a killed API server was reused");
        Ok(())
    });
}
