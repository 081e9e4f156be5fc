//! Pods with and without sidecars on both sides: every combination works, and the called side knows the caller's identity.

use crate::clusters::POD_START_TIMEOUT;
use crate::port_forward::get_via_port_forward;
use crate::upgrade::IMAGE;
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use sealane_core::labels::MESH_LABEL;
use sealane_demo::harness::wait::until_true;
use sealane_tests::charts::NAMESPACE;
use sealane_tests::clusters::{Environment, ObjectKind, export, shop};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The label that requests a sidecar.
pub(super) const LABEL: &str = "sealane.dev/inject";
/// The name of a Service whose pod has a sidecar.
pub(super) const GUARDED: &str = "guarded.shop.svc.clusterset.local.";
/// The SPIFFE ID of the pod `guest`, which has a sidecar.
pub(super) const GUEST: &str = "spiffe://east.sealane.local/ns/shop/sa/guest";
/// The SPIFFE ID of the pod `client`, which has no sidecar. Its cluster's gateway attests the identity.
pub(super) const CLIENT: &str = "spiffe://east.sealane.local/sealane/gateway/ns/shop/sa/default";
/// The admin ports of sidecars and gateways, which list recent callers.
const ADMIN: [u16; 2] = [15_020, 15_100];

/// Waits until a new pod would get this sidecar injection status. An empty status means that no webhook ran.
pub(super) async fn wait_for_injection_status(
    environment: &Environment,
    cluster: &str,
    status: &str,
) -> Result<()> {
    until_true(&format!("a new pod of {cluster} has the status {status:?}"), POD_START_TIMEOUT, async || {
        let actual = environment.injection(cluster, "shop").await?;
        ensure!(actual == status, "it has {actual:?}");
        Ok(true)
    })
    .await
    .map(drop)
}

/// A pod in `west` with a sidecar. Port 80 sends a greeting and keeps the connection open; port 81 sends a greeting and
/// closes it.
pub(super) fn guarded() -> Value {
    let mut pod = shop("west")["items"][1].clone();
    pod["metadata"]["name"] = json!("guarded");
    pod["metadata"]["labels"] = json!({"app": "guarded", LABEL: "enabled"});
    let mut keeps = pod["spec"]["containers"][0].clone();
    keeps["name"] = json!("guarded");
    keeps["resources"] = sealane_tests::clusters::cpu_request();
    // Give socat a longer timeout (`-t 5`): the server's greeting may come late on a busy machine.
    keeps["args"] = json!(["-t", "5", "TCP-LISTEN:8080,reuseaddr,fork", "SYSTEM:echo here is guarded; cat"]);
    let ends = json!({
        "name": "ends", "image": IMAGE, "imagePullPolicy": "IfNotPresent",
        "args": ["serve", "--listen=0.0.0.0:8081", "--text=here is guarded"],
    });
    pod["spec"]["containers"] = json!([keeps, ends]);
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "guarded", "namespace": "shop"},
        "spec": {"selector": {"app": "guarded"}, "ports": [
            {"name": "keeps", "port": 80, "targetPort": 8080},
            {"name": "ends", "port": 81, "targetPort": 8081},
        ]},
    });
    json!({"apiVersion": "v1", "kind": "List", "items": [pod, service, export("guarded")]})
}

/// A pod of `east` with a sidecar and its own ServiceAccount. It keeps a connection to `guarded`, and logs the received data
/// and the disconnect.
pub(super) fn guest() -> Value {
    let account = json!({
        "apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "guest", "namespace": "shop"},
    });
    let mut pod = shop("east")["items"][2].clone();
    pod["metadata"]["name"] = json!("guest");
    pod["metadata"]["labels"] = json!({"app": "guest", LABEL: "enabled"});
    pod["spec"]["serviceAccountName"] = json!("guest");
    let script = format!("while :; do nc -d {GUARDED} 80 2>/dev/null; echo over; sleep 1; done");
    let container = &mut pod["spec"]["containers"][0];
    container["name"] = json!("guest");
    container["args"] = json!(["/bin/sh", "-c", script]);
    json!({"apiVersion": "v1", "kind": "List", "items": [account, pod]})
}

/// The response that a pod of `east` gets from a service of `west`. Empty if it is denied.
pub(super) async fn call_service(environment: &Environment, pod: &str, service: &str) -> Result<String> {
    let ask = format!("nc -N -w 3 {service}.shop.svc.clusterset.local. 80 </dev/null || true");
    environment.namespace("east", "shop").shell(pod, pod, &ask).await
}

pub(crate) async fn the_called_side_knows_who_calls(environment: &Environment) -> Result<()> {
    for (pod, identity) in [("client", CLIENT), ("guest", GUEST)] {
        for service in ["echo", "guarded"] {
            until_true(&format!("{service} knows {pod}"), POD_START_TIMEOUT, async || {
                let response = call_service(environment, pod, service).await?;
                ensure!(response.starts_with(&format!("here is {service}")), "{pod} hears {response:?}");
                let callers = callers(environment, service).await?;
                ensure!(callers.contains(identity), "the callers are {callers:?}");
                Ok(true)
            })
            .await?;
        }
    }
    Ok(())
}

/// A pod of `east` without traffic capture calls `guarded` through an explicit local port from its annotation.
pub(crate) async fn a_port_of_the_pod_leads_to_an_import(environment: &Environment) -> Result<()> {
    let mut pod = shop("east")["items"][2].clone();
    pod["metadata"]["name"] = json!("explicit");
    pod["metadata"]["labels"] = json!({"app": "explicit", LABEL: "enabled"});
    pod["metadata"]["annotations"] =
        json!({"sealane.dev/capture": "explicit", "sealane.dev/outbound": "shop/guarded:80=18080"});
    environment.apply("east", &pod.to_string()).await?;
    super::wait_for_pod(environment, "east", "explicit").await?;
    let ask = "nc -N -w 3 127.0.0.1 18080 </dev/null || true";
    until_true("guarded answers at the pod's own port", POD_START_TIMEOUT, async || {
        let output = environment.namespace("east", "shop").shell("explicit", "client", ask).await?;
        ensure!(output == "here is guarded\n", "it says {output:?}");
        Ok(true)
    })
    .await?;
    let names = "--output=jsonpath={.spec.initContainers[*].name}";
    let names = environment.kubectl("east", &["get", "--namespace=shop", "pod/explicit", names]).await?;
    ensure!(names == "sealane-proxy", "the pod has {names}");
    super::delete_pod(environment, "east", "explicit").await
}

/// The agent's name has two dots, and needs a search domain. With `ndots: 2`, musl's resolver would not try one.
pub(crate) async fn a_meshed_pod_with_ndots_2_starts_and_calls(environment: &Environment) -> Result<()> {
    let mut pod = shop("east")["items"][2].clone();
    pod["metadata"]["name"] = json!("ndots");
    pod["metadata"]["labels"] = json!({"app": "ndots", MESH_LABEL: "sidecar"});
    pod["spec"]["dnsConfig"] = json!({"options": [{"name": "ndots", "value": "2"}]});
    environment.apply("east", &pod.to_string()).await?;
    super::wait_for_pod(environment, "east", "ndots").await?;
    let shell =
        async |script: &str| environment.namespace("east", "shop").shell("ndots", "client", script).await;
    let resolver = shell("cat /etc/resolv.conf").await?;
    ensure!(resolver.contains("ndots:2"), "the pod has {resolver}");
    until_true("the pod calls through its sidecar", POD_START_TIMEOUT, async || {
        let response = shell("nc -d -w 5 echo.shop.svc.clusterset.local 80").await?;
        ensure!(response.starts_with("here is echo-"), "the response is {response:?}");
        let connections = shell(&format!("curl -sS -m 5 127.0.0.1:{}/connections", ADMIN[0])).await?;
        ensure!(connections.contains("shop/echo"), "the sidecar has {connections}");
        Ok(true)
    })
    .await?;
    super::delete_pod(environment, "east", "ndots").await
}

/// In each sandbox of a pod, the application starts after the sidecar is ready. The sidecar gets ready only with capture rules.
pub(crate) async fn no_sandbox_is_ready_without_capture(environment: &Environment) -> Result<()> {
    let mut pod = shop("east")["items"][2].clone();
    pod["metadata"]["name"] = json!("restarted");
    pod["metadata"]["labels"] = json!({"app": "restarted", LABEL: "enabled"});
    let ask = r"printf 'GET /readyz HTTP/1.0\r\n\r\n' | nc 127.0.0.1 15020";
    let script = format!("{ask}; exec sleep 3600");
    pod["spec"]["containers"][0]["args"] = json!(["/bin/sh", "-c", script]);
    environment.apply("east", &pod.to_string()).await?;
    let east = environment.namespace("east", "shop");
    let running = async || environment.pods("east", "shop", "app=restarted").await?.pop().context("no pod");
    for restarts in ["0", "1"] {
        until_true("the application finds a ready sidecar", POD_START_TIMEOUT, async || {
            let count =
                east.field(ObjectKind::Pod, "restarted", "/status/containerStatuses/0/restartCount").await?;
            let log = east.log("restarted", "client", "").await?;
            ensure!(count == restarts && log.contains(" 200 OK"), "after {count} restarts it logs {log:?}");
            Ok(true)
        })
        .await?;
        if restarts == "0" {
            kill(running().await?.process_with_argument("/pause").context("no sandbox")?)?;
        }
    }
    let pod = running().await?;
    let flushed = pod
        .network()?
        .within(|| Ok(std::process::Command::new("nft").args(["flush", "ruleset"]).status()?))?;
    ensure!(flushed.success(), "nft ended with {flushed}");
    kill(pod.process("sealane-proxy")?)?;
    until_true("the sidecar misses the rules", POD_START_TIMEOUT, async || {
        let reason = east.shell("restarted", "client", ask).await?;
        let sidecar = &east.get(ObjectKind::Pod, "restarted").await?["status"]["initContainerStatuses"][0];
        let state = format!("{} {}", sidecar["started"], sidecar["ready"]);
        ensure!(
            reason.contains("no capture rules") && state == "true false",
            "started, ready: {state}; {reason}"
        );
        Ok(true)
    })
    .await?;
    super::delete_pod(environment, "east", "restarted").await
}

fn kill(process: u32) -> Result<()> {
    Ok(kill_process(Pid::from_raw(process.cast_signed()).context("no PID")?, Signal::KILL)?)
}

/// The callers of a service of `west`, from its sidecar or from the gateways that terminate TLS for it.
async fn callers(environment: &Environment, service: &str) -> Result<BTreeSet<String>> {
    let labels = "app.kubernetes.io/component=gateway";
    let gateways =
        environment.namespace("west", NAMESPACE).fields(ObjectKind::Pod, labels, "/metadata/name").await?;
    let proxies: Vec<(&str, &str, u16)> = match service {
        "guarded" => vec![("shop", service, ADMIN[0])],
        _ => gateways.iter().map(|gateway| (NAMESPACE, gateway.as_str(), ADMIN[1])).collect(),
    };
    let service = format!("shop/{service}");
    let mut callers = BTreeSet::new();
    for (namespace, pod, port) in proxies {
        let record =
            get_via_port_forward(environment, ("west", namespace, pod, port), "/connections").await?;
        let record = record.as_array().context("no record of connections")?;
        let of_service = record.iter().filter(|connection| connection["service"] == service.as_str());
        callers.extend(of_service.filter_map(|of| of["peer_identity"].as_str().map(str::to_owned)));
    }
    Ok(callers)
}
