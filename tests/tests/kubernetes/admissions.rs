//! Tests Admission objects against a real API server with the chart's RBAC: the federation servers admit clusters as the
//! objects specify.

use crate::enter::hub;
use anyhow::{Result, ensure};
use sealane_demo::harness::LocalFederation;
use sealane_demo::harness::wait::until_true;
use sealane_tests::charts::{NAMESPACE, WITHOUT_JOB, render};
use sealane_tests::{WAIT_TIMEOUT, in_lab, skip, tools};
use serde_json::{Value, json};

fn admission(spec: &Value) -> String {
    let metadata = json!({"name": "east", "namespace": NAMESPACE});
    json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "Admission", "metadata": metadata, "spec": spec})
        .to_string()
}

/// Waits until exactly this many clusters are admitted by Admission objects.
async fn admitted(federation: &LocalFederation, count: usize) -> Result<()> {
    until_true(&format!("{count} clusters may join"), WAIT_TIMEOUT, async || {
        let added = federation.client()?.clusters().await?.added;
        Ok(added.len() == count && added.iter().all(|added| added.declared))
    })
    .await?;
    Ok(())
}

#[test]
fn a_cluster_may_join_for_as_long_as_its_admission_says_so() {
    let needed = [&tools::ETCD, &tools::API_SERVER, &tools::KUBECTL, &tools::HELM];
    if let Some(reason) = tools::missing(&needed) {
        return skip("a_cluster_may_join_for_as_long_as_its_admission_says_so", &reason);
    }
    in_lab(async |lab| {
        let (plane, kubeconfig) = hub(lab).await?;
        plane.apply(&render("sealane-crds", None, &[WITHOUT_JOB])?).await?;
        let federation = LocalFederation::create(lab, &[]).await?;
        let server = &federation.servers[0];
        let args = [
            "kubernetes".to_owned(),
            "attend".to_owned(),
            format!("--server=server-0={},{}", server.grpc, server.status),
            "--pod=server-0".to_owned(),
            format!("--admin={}", federation.context.display()),
            format!("--kubeconfig={kubeconfig}"),
            format!("--namespace={NAMESPACE}"),
            "--secret=sealane-federation".to_owned(),
        ];
        let _attending = lab.launcher().start("attend", &args)?;

        let jwks = plane.kubectl(&["get", "--raw", "/openid/v1/jwks"]).await?;
        until_true("the kind is served", WAIT_TIMEOUT, async || {
            plane.apply(&admission(&json!({"jwks": jwks}))).await.map(|()| true)
        })
        .await?;
        let object = ["--namespace", NAMESPACE, "admission/east"];
        let accepted = ["--for=condition=Accepted", "--timeout=50s"];
        plane.kubectl(&[&["wait"], &object[..], &accepted].concat()).await?;
        admitted(&federation, 1).await?;
        let output = plane.kubectl(&[&["get"], &object[..], &["--output=json"]].concat()).await?;
        let output: Value = serde_json::from_str(&output)?;
        let id = federation.client()?.status().await?.federation;
        ensure!(
            output["status"]["federation"] == id && output["status"]["servers"][0].is_string(),
            "{output}"
        );

        plane.kubectl(&[&["delete"], &object[..]].concat()).await?;
        admitted(&federation, 0).await?;

        plane.apply(&admission(&json!({"jwks": jwks, "exports": ["shop"]}))).await?;
        admitted(&federation, 1).await?;
        for (field, value) in [("exports", json!(null)), ("exports", json!([])), ("import", json!(["shop"]))]
        {
            let mut spec = json!({"jwks": jwks, "exports": ["shop"]});
            spec[field] = value;
            let refused = plane.apply(&admission(&spec)).await.err().map(|error| format!("{error:#}"));
            ensure!(refused.as_ref().is_some_and(|why| why.contains(field)), "{field}: {refused:?}");
        }
        plane.apply(&admission(&json!({"jwks": jwks, "removed": true}))).await?;
        admitted(&federation, 0).await
    });
}
