//! Access rules and rate limits for each pair of a calling and a called role, and a worker's lookups of imports.

use super::load::HttpConnection;
use super::workloads::service;
use super::{CALLERS, connect, import_address, pod};
use crate::clusters::POD_START_TIMEOUT;
use anyhow::{Result, ensure};
use sealane_core::net::ports::SIDECAR_ADMIN_PORT;
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::{Environment, ObjectKind, export};
use serde_json::{Value, json};
use std::net::Ipv4Addr;

/// The called imports: with a sidecar, in node mode, and with neither, so that a gateway enforces its policies.
const CALLED: [&str; 3] = ["cart-primary", "cart-canary", "bare"];

/// Reads a page of the admin endpoint of a caller's proxy.
pub(super) async fn admin_page(environment: &Environment, caller: &str, path: &str) -> Result<Value> {
    let network = pod(environment, "east", caller).await?.network()?;
    let (_, page) = HttpConnection::open(&network, (Ipv4Addr::LOCALHOST, SIDECAR_ADMIN_PORT).into())?
        .request(path, "")?;
    Ok(serde_json::from_str(&page)?)
}

/// Whether the worker of the pod `enrolled` holds an import.
async fn worker_has(environment: &Environment, import: &str) -> Result<bool> {
    Ok(admin_page(environment, "enrolled", "/config").await?["outbound"]
        .to_string()
        .contains(&format!("shop/{import}")))
}

pub(crate) async fn check_reaches_an_import_from_a_worker(environment: &Environment) -> Result<()> {
    ensure!(!worker_has(environment, "bare").await?, "the worker holds an import that its pod never called");
    let check = ["check", "shop/bare", "--from=east", "--proxy=shop/enrolled", "--http=/"];
    environment.sealane("east", &check).await?;
    ensure!(worker_has(environment, "bare").await?, "another proxy made the test call");
    Ok(())
}

pub(crate) async fn access_rules_and_rate_limits_hold_between_all_roles(
    environment: &Environment,
) -> Result<()> {
    let mut pairs = Vec::new();
    for (caller, called) in CALLERS.into_iter().flat_map(|caller| CALLED.map(|called| (caller, called))) {
        connect(environment, caller, called).await?;
        let network = pod(environment, "east", caller).await?.network()?;
        pairs.push((format!("{caller} calls {called}"), network, import_address(environment, called).await?));
    }
    let expect = async |path: &str, expected: u16| {
        for (pair, network, address) in &pairs {
            until_true(&format!("{pair} at {path}, and gets {expected}"), POD_START_TIMEOUT, async || {
                let mut connection = HttpConnection::open(network, *address)?;
                let statuses =
                    (0..4).map(|_| Ok(connection.request(path, "")?.0)).collect::<Result<Vec<_>>>()?;
                ensure!(statuses.contains(&expected), "it gets {statuses:?}");
                Ok(true)
            })
            .await?;
        }
        anyhow::Ok(())
    };
    let apply = async |kind: &str, name: &str, spec: Value| {
        let metadata = json!({"name": name, "namespace": "shop"});
        let object =
            json!({"apiVersion": "sealane.dev/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec});
        environment.apply("west", &object.to_string()).await
    };
    let rule = |account: &str, path: &str| json!({"http": {"identities": [format!("*/ns/shop/sa/{account}")], "ports": [8080], "paths": [path]}});
    apply("AccessPolicy", "paths", json!({"rules": [rule("default", "/public/*"), rule("other", "/admin")]}))
        .await?;
    expect("/admin", 403).await?;
    expect("/public/%2e%2e/admin", 403).await?;
    expect("/public/a", 200).await?;
    environment.kubectl("west", &["delete", "-nshop", "accesspolicy/paths"]).await?;
    for name in CALLED {
        let target = json!({"group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": name});
        apply("TrafficPolicy", name, json!({"targetRef": target, "rateLimit": {"perCaller": 1}})).await?;
    }
    expect("/", 429).await
}

/// Stops the agent of `east`.
async fn stop_agent(environment: &Environment) -> Result<()> {
    scale_agent(environment, "--replicas=0").await?;
    let system = environment.namespace("east", "sealane-system");
    let is_gone = async || Ok(system.find(ObjectKind::Pod, "sealane-agent-0").await?.is_none());
    until_true("the agent is gone", POD_START_TIMEOUT, is_gone).await.map(drop)
}

async fn scale_agent(environment: &Environment, replicas: &str) -> Result<()> {
    environment
        .kubectl("east", &["-nsealane-system", "scale", "statefulset/sealane-agent", replicas])
        .await
        .map(drop)
}

/// The agent runs again at the end, also after a failure.
pub(crate) async fn a_worker_calls_a_new_import_without_an_agent(environment: &Environment) -> Result<()> {
    stop_agent(environment).await?;
    call_late_import(environment).await.and(scale_agent(environment, "--replicas=1").await)?;
    environment.rolled_out("east", "statefulset/sealane-agent").await
}

async fn call_late_import(environment: &Environment) -> Result<()> {
    ensure!(!worker_has(environment, "late").await?, "the worker holds an import that its pod never called");
    let network = pod(environment, "east", "enrolled").await?.network()?;
    ensure!(
        HttpConnection::open(&network, import_address(environment, "late").await?)?.get("")? == "west/stock"
    );
    ensure!(worker_has(environment, "late").await?, "the call bypassed the worker");
    Ok(())
}

pub(crate) async fn an_export_during_the_outage_is_not_called_in_plaintext(
    environment: &Environment,
) -> Result<()> {
    stop_agent(environment).await?;
    for object in [service("missed", "stock"), export("missed")] {
        environment.apply("west", &object.to_string()).await?;
    }
    scale_agent(environment, "--replicas=1").await?;
    let first_call = async |caller: &str| {
        connect(environment, caller, "missed").await?;
        let connections = admin_page(environment, caller, "/connections").await?.to_string();
        ensure!(
            connections.contains("shop/missed"),
            "the first call of {caller} passed through: {connections}"
        );
        Ok(())
    };
    tokio::try_join!(first_call("meshed"), first_call("enrolled")).map(drop)
}
