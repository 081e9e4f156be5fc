//! Pods with and without a sidecar call a ForeignService by its name. The foreign mesh is a go-spiffe workload on `east`'s
//! node, which follows the cluster's roots at the chart's bundle endpoint.

use super::sidecars::{CLIENT, GUEST, LABEL};
use crate::clusters::POD_START_TIMEOUT;
use crate::first_call::{CliUser, node};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::{until, until_true};
use sealane_tests::charts::NAMESPACE;
use sealane_tests::clusters::{Environment, Product, shop};
use sealane_tests::tools::SPIFFE_PEER;
use serde_json::{Value, json};
use std::process::Stdio;

/// Sends a request from a pod of `east`, and returns the response's body.
async fn get(environment: &Environment, pod: &str, (host, port): (&str, u16), path: &str) -> Result<String> {
    let call = format!("printf 'GET {path} HTTP/1.0\\r\\n\\r\\n' | nc -w 5 {host} {port}");
    let response = environment.namespace("east", "shop").shell(pod, pod, &call).await?;
    let (head, body) =
        response.split_once("\r\n\r\n").with_context(|| format!("the response is {response:?}"))?;
    ensure!(head.contains(" 200 "), "{response}");
    Ok(body.to_owned())
}

pub(crate) async fn pods_call_a_foreign_service(environment: &Environment, product: &Product) -> Result<()> {
    let (address, folder) = (node(environment, "east")?, tempfile::tempdir()?);
    let node_name = environment.plans().find(|plan| plan.name == "east").context("no east")?.first().name();
    let program = SPIFFE_PEER.ready().await?.display().to_string();
    let listeners = [("control", 9000), ("serve", 9001), ("bundle-listen", 9002)]
        .map(|(flag, port)| format!("-{flag}={address}:{port}"));
    let arguments = [&[program, "-domain=legacy.example".to_owned()][..], &listeners].concat();
    // The process ends with the node.
    let mut command = tokio::process::Command::from(environment.node_command(&node_name, &arguments)?);
    let _peer = command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let control = async |path: &str| {
        until(path, POD_START_TIMEOUT, async || {
            get(environment, "client", (&address, 9000), path).await.map(Some)
        })
        .await
    };

    let (user, roots) = (CliUser::new(environment, product), folder.path().join("roots.pem"));
    std::fs::write(&roots, control("/roots").await?.0)?;
    let options = [
        format!("--url=https://{address}:9002"),
        format!("--gateway={address}:9001"),
        format!("--roots={}", roots.display()),
    ];
    let add = [
        "mesh",
        "add",
        "legacy",
        "--trust-domain=legacy.example",
        "--endpoint-id=spiffe://legacy.example/bundle-endpoint",
        "--kube-context=east",
    ];
    user.json(&[&add[..], &options.each_ref().map(String::as_str)].concat()).await?;
    let spec = json!({"mesh": "legacy", "host": "ledger.bank", "ports": [80], "identities": ["spiffe://legacy.example/ns/bank/sa/ledger"]});
    let service = json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "ForeignService", "metadata": {"name": "ledger", "namespace": "shop"}, "spec": spec});
    environment.apply("east", &service.to_string()).await?;

    let find =
        ["get", "service/sealane-bundles", "--namespace", NAMESPACE, "--output=jsonpath={.spec.clusterIP}"];
    let url = format!("--bundle-url=https://{}:7447", environment.kubectl("east", &find).await?);
    let show = ["mesh", "show", "legacy", "--for=spire", "--federation-context=east", &url];
    let (setup, _) =
        until("the mesh is reported", POD_START_TIMEOUT, async || user.json(&show).await.map(Some)).await?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (cluster, endpoint) = (&setup["clusters"][0], &setup["endpoint"]);
    environment
        .node(&node_name, &["sh", "-c", r#"printf %s "$0" > /run/endpoint.pem"#, &text(&endpoint["roots"])])
        .await?;
    let (domain, url, id) =
        (text(&cluster["trust_domain"]), text(&cluster["bundle_url"]), text(&endpoint["id"]));
    control(&format!("/federate?domain={domain}&url={url}&id={id}&roots=/run/endpoint.pem")).await?;

    for (pod, identity) in [("client", CLIENT), ("guest", GUEST)] {
        until_true(&format!("{pod} calls the ForeignService"), POD_START_TIMEOUT, async || {
            let answer = get(environment, pod, ("ledger.shop", 80), "/").await?;
            ensure!(answer == format!("{identity} ledger.bank"), "{answer}");
            Ok(true)
        })
        .await?;
    }
    Ok(())
}

pub(crate) async fn injected_sidecar_serves_the_workload_api(environment: &Environment) -> Result<()> {
    let mut pod = shop("east")["items"][2].clone();
    pod["metadata"]["name"] = json!("own-tls");
    pod["metadata"]["labels"] = json!({"app": "own-tls", LABEL: "enabled"});
    pod["metadata"]["annotations"] = json!({"sealane.dev/workload-api-volume": "spiffe"});
    pod["spec"]["volumes"] = json!([{"name": "spiffe", "emptyDir": {}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "spiffe", "mountPath": "/spiffe"}]);
    environment.apply("east", &pod.to_string()).await?;
    super::wait_for_pod(environment, "east", "own-tls").await?;
    let connect =
        ["exec", "--namespace=shop", "own-tls", "--container=client", "--", "nc", "-zU", "/spiffe/socket"];
    environment.kubectl("east", &connect).await?;
    super::delete_pod(environment, "east", "own-tls").await
}
