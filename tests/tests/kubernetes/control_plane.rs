//! Tests that the control plane on loopback behaves like a real one in the ways that the agent's tests rely on.

use sealane_demo::harness::wait::until_true;
use sealane_tests::control_plane::{ControlPlane, Shape};
use sealane_tests::{WAIT_TIMEOUT, in_lab, skip, tools};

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
