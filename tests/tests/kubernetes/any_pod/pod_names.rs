//! The names of a headless Service's pods mean the same in both clusters. `west` has the pods: `db-0` without a proxy, and `db-1`
//! with a sidecar.

use super::{delete_pod, sidecars, wait_for_pod};
use crate::clusters::POD_START_TIMEOUT;
use crate::upgrade::IMAGE;
use anyhow::{Result, ensure};
use sealane_demo::harness::wait::{until, until_true};
use sealane_tests::clusters::{Environment, ObjectKind, cpu_request, export};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const PODS: [&str; 2] = ["db-0", "db-1"];
const NAME: &str = "db.shop.svc.clusterset.local.";
const SERVICE_PORT: u16 = 7001;
const TARGET_PORT: u16 = 7002;
/// The pod condition by which the test decides whether a pod is ready.
const READINESS_GATE: &str = "sealane.test/ready";

pub(crate) async fn a_pods_name_means_the_same_in_both_clusters(environment: &Environment) -> Result<()> {
    environment.apply("west", &objects().to_string()).await?;
    set_ready(environment, true).await?;
    let has_pods =
        async || Ok(dig(environment, "west", "db.shop.svc.cluster.local. A").await?.len() == PODS.len());
    until_true("west resolves its own name", POD_START_TIMEOUT, has_pods).await?;
    let before = own_answers(environment).await?;

    environment.apply("west", &export("db").to_string()).await?;
    let (_, addresses) = tokio::try_join!(resolve(environment, "west"), resolve(environment, "east"))?;
    let after = own_answers(environment).await?;
    // CoreDNS repeats each PTR record for the import's slice, in other case (ADR 79).
    let repeated =
        before.iter().filter(|record| record.contains("PTR")).map(|ptr| ptr.replace(".db.", ".DB."));
    let expected = BTreeSet::from_iter(before.iter().cloned().chain(repeated));
    ensure!(after == expected, "the export changed the answers {before:#?} to {after:#?}");

    let srv = format!("_db._tcp.{NAME} SRV");
    let (own, remote) = tokio::try_join!(dig(environment, "west", &srv), dig(environment, "east", &srv))?;
    ensure!(own.len() == PODS.len() && own == remote, "west has {own:?}, and east {remote:?}");
    for port in [TARGET_PORT, SERVICE_PORT] {
        let answer = async || call_all(environment, &addresses, port).await.map(|()| true);
        until_true(&format!("the pods answer at {port}"), POD_START_TIMEOUT, answer).await?;
    }

    set_ready(environment, false).await?;
    let is_gone = async || Ok(dig(environment, "east", &format!("{NAME} A")).await?.is_empty());
    until_true("the pods have left DNS", POD_START_TIMEOUT, is_gone).await?;
    call_all(environment, &addresses, TARGET_PORT).await?;
    set_ready(environment, true).await?;
    let again = resolve(environment, "east").await?;
    ensure!(again == addresses, "the pods had {addresses:?}, and now have {again:?}");

    environment.kubectl("west", &["delete", "--namespace=shop", "serviceexport/db"]).await?;
    tokio::try_join!(delete_pod(environment, "west", PODS[0]), delete_pod(environment, "west", PODS[1]))
        .map(drop)
}

fn objects() -> Value {
    let pod = |name: &str| {
        let args =
            ["serve".to_owned(), format!("--listen=0.0.0.0:{TARGET_PORT}"), format!("--text=here is {name}")];
        let container = json!({"name": "db", "image": IMAGE, "imagePullPolicy": "IfNotPresent", "args": args, "resources": cpu_request()});
        json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop", "labels": {"app": "db"}},
            "spec": {
                "hostname": name, "subdomain": "db", "terminationGracePeriodSeconds": 0, "containers": [container],
                "readinessGates": [{"conditionType": READINESS_GATE}],
            },
        })
    };
    let [plain, mut with_sidecar] = PODS.map(pod);
    with_sidecar["metadata"]["labels"][sidecars::LABEL] = json!("enabled");
    let ports = json!([{"name": "db", "port": SERVICE_PORT, "targetPort": TARGET_PORT}]);
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "db", "namespace": "shop"},
        "spec": {"clusterIP": "None", "selector": {"app": "db"}, "ports": ports},
    });
    json!({"apiVersion": "v1", "kind": "List", "items": [service, plain, with_sidecar]})
}

async fn set_ready(environment: &Environment, is_ready: bool) -> Result<()> {
    let condition = json!({"type": READINESS_GATE, "status": if is_ready { "True" } else { "False" }});
    let patch = format!("--patch={}", json!({"status": {"conditions": [condition]}}));
    let args = ["patch", "--namespace=shop", "--subresource=status", "pod", PODS[0], PODS[1], &patch];
    environment.kubectl("west", &args).await?;
    for pod in PODS.into_iter().filter(|_| is_ready) {
        wait_for_pod(environment, "west", pod).await?;
    }
    Ok(())
}

/// The records that a cluster's DNS server answers. Fails without a response.
async fn dig(environment: &Environment, cluster: &str, queries: &str) -> Result<BTreeSet<String>> {
    let output = environment.shell(cluster, &format!("dig +noall +answer +nottlid {queries}")).await?;
    ensure!(!output.contains(";;"), "{queries}: {output}");
    Ok(output.lines().map(str::to_owned).collect())
}

/// All that the DNS server of `west` answers about the Service and its pods in its own zones.
async fn own_answers(environment: &Environment) -> Result<BTreeSet<String>> {
    let names =
        ["db", "db-0.db", "db-1.db", "_db._tcp.db"].map(|name| format!("{name}.shop.svc.cluster.local."));
    let queries = names
        .iter()
        .flat_map(|name| ["A", "AAAA", "SRV", "TXT", "CNAME"].map(|kind| format!("{name} {kind}")));
    let addresses =
        environment.namespace("west", "shop").fields(ObjectKind::Pod, "app=db", "/status/podIP").await?;
    let queries = Vec::from_iter(queries.chain(addresses.iter().map(|address| format!("-x {address}"))));
    let answers = dig(environment, "west", &queries.join(" ")).await?;
    ensure!(answers.iter().filter(|record| record.contains("PTR")).count() >= PODS.len(), "{answers:#?}");
    Ok(answers)
}

/// Waits until each pod's name has an address in a cluster.
async fn resolve(environment: &Environment, cluster: &str) -> Result<Vec<String>> {
    let queries = PODS.map(|pod| format!("{pod}.west.{NAME} A")).join(" ");
    let what = format!("{cluster} resolves each pod");
    let resolved = until(&what, POD_START_TIMEOUT, async || {
        let records = dig(environment, cluster, &queries).await?;
        let addresses =
            Vec::from_iter(records.iter().filter_map(|it| Some(it.split_whitespace().last()?.to_owned())));
        Ok((addresses.len() == PODS.len()).then_some(addresses))
    });
    Ok(resolved.await?.0)
}

/// Calls each pod from `east`.
async fn call_all(environment: &Environment, addresses: &[String], port: u16) -> Result<()> {
    for (pod, address) in PODS.iter().zip(addresses) {
        let output = environment.shell("east", &format!("nc -w 20 {address} {port} </dev/null")).await?;
        ensure!(output.trim() == format!("here is {pod}"), "{address}:{port} says {output:?}");
    }
    Ok(())
}
