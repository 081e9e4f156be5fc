//! Hand-written EgressPolicies, for a pod with a sidecar and for one in node mode.

use super::super::pod;
use super::super::workloads::{caller, deploy_in};
use super::suggested::wait_for_suggestion;
use super::with_account;
use crate::clusters::POD_START_TIMEOUT;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::layout::HUB;
use sealane_tests::clusters::{Environment, PodNetwork, export};
use sealane_tests::outside::{OutsideClient, OutsideReply, policy};
use serde_json::{Value, json};
use std::net::{IpAddr, UdpSocket};

/// Each pod is named after its mode.
const MODES: [&str; 2] = ["sidecar", "node"];
const ALLOWED_UDP_PORT: u16 = 123;

fn selector() -> Value {
    json!({"matchExpressions": [{"key": "app", "operator": "In", "values": MODES}]})
}

fn object(kind: &str, name: &str, spec: &Value) -> String {
    let metadata = json!({"name": name, "namespace": "shop"});
    json!({"apiVersion": "sealane.dev/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec})
        .to_string()
}

pub(super) async fn rules_and_exits(
    environment: &Environment,
    client: &OutsideClient,
    roots: &str,
) -> Result<()> {
    environment.apply("east", &policy::manifest(&selector().to_string())).await?;
    let udp = json!({"addresses": [format!("{HUB}/32")], "ports": [ALLOWED_UDP_PORT], "protocol": "UDP"});
    let strict =
        json!({"podSelector": selector(), "strict": ["ServiceEndpoints", "PrivateUDP"], "rules": [udp]});
    environment.apply("east", &object("EgressPolicy", "strict", &strict)).await?;
    environment
        .kubectl(
            "east",
            &["wait", "-nshop", "--for=condition=Accepted", "egresspolicy/listed", "egresspolicy/strict"],
        )
        .await?;
    let objects = MODES.into_iter().flat_map(|mode| with_account(caller(mode, mode)));
    deploy_in(environment, "east", None, objects.collect()).await?;
    let mut pods = Vec::new();
    for mode in MODES {
        let network = pod(environment, "east", mode).await?.network()?;
        network.within(|| check_rules(client)).context(mode)?;
        pods.push(network);
    }
    environment
        .kubectl("east", &["wait", "-nshop", "--for=condition=Enforced", "egresspolicy/listed"])
        .await?;
    let unselected = pod(environment, "east", "web").await?.network()?;
    unselected
        .within(|| OutsideClient::udp((HUB, 443).into(), b"QUIC"))
        .context("UDP of an older sidecar")?;
    strict_checks(environment, client, &pods, &unselected).await.context("strict")?;
    exits(environment, client, roots, &pods).await.context("exits")?;
    let agents =
        async |args: &[&str]| environment.kubectl("east", &[&["-nsealane-system"], args].concat()).await;
    // Only the proxy of `web` could report its caller again.
    environment.kubectl("east", &["delete", "-nshop", "pod/web"]).await?;
    agents(&["scale", "statefulset/sealane-agent", "--replicas=0"]).await?;
    agents(&["wait", "--for=delete", "pod/sealane-agent-0", "--timeout=50s"]).await?;
    pods.iter().try_for_each(|pod| pod.within(|| check_rules(client))).context("without an agent")?;
    agents(&["scale", "statefulset/sealane-agent", "--replicas=1"]).await?;
    wait_for_suggestion(environment, "east", &["sa/shopper"]).await.context("after a scale to zero")
}

fn check_rules(client: &OutsideClient) -> Result<()> {
    policy::check(client)?;
    (0..5)
        .try_for_each(|_| client.database("rotating"))
        .context("a name whose address changes with each query")?;
    ensure!(OutsideClient::udp((HUB, 443).into(), b"QUIC").is_err(), "UDP leaves the cluster");
    Ok(())
}

/// Private UDP and a Service with an outside endpoint are refused and reported, but not for the pod that no policy selects.
async fn strict_checks(
    environment: &Environment,
    client: &OutsideClient,
    pods: &[PodNetwork],
    unselected: &PodNetwork,
) -> Result<()> {
    let host = unselected.within(|| client.resolve("other"))?;
    let metadata =
        json!({"name": "legacy", "namespace": "shop", "labels": {"kubernetes.io/service-name": "legacy"}});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 443}]}});
    let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata, "addressType": "IPv4",
        "ports": [{"name": "", "port": 443}], "endpoints": [{"addresses": [host]}]});
    environment.apply("east", &format!("{service}\n{slice}")).await?;
    let cluster_ip: IpAddr = environment
        .kubectl("east", &["get", "-nshop", "service/legacy", "-ojsonpath={.spec.clusterIP}"])
        .await?
        .trim()
        .parse()?;
    let is_reached = async || Ok(unselected.within(|| client.https_at(cluster_ip, "other"))?.server == host);
    until_true("the Service leads to the outside host", POD_START_TIMEOUT, is_reached).await?;
    let node = environment.plans().next().context("no cluster")?.first().address();
    for (pod, mode) in pods.iter().zip(MODES) {
        let is_sent =
            |to: (_, u16)| pod.within(|| Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(b"x", to).is_ok()));
        ensure!(
            is_sent((HUB, ALLOWED_UDP_PORT))? && is_sent((node, 8125))?,
            "{mode}: allowed UDP is rejected"
        );
        ensure!(!is_sent((HUB, 8443))?, "{mode}: private UDP leaves the cluster");
        ensure!(
            pod.within(|| client.https_at(cluster_ip, "other")).is_err(),
            "{mode}: the outside endpoint is reached"
        );
    }
    let is_reported = async || {
        let stat: Value =
            serde_json::from_str(&environment.sealane("east", &["stat", "--by=host", "-ojson"]).await?)?;
        let rows = stat["egress"]["rows"].as_array().context("no rows")?;
        for mode in MODES {
            let verdicts = |host: String, port: u16| {
                let matching = rows.iter().filter(|row| {
                    row["from_workload"] == format!("shop/{mode}")
                        && row["host"] == host
                        && row["port"] == port
                });
                Vec::from_iter(
                    matching.map(|row| format!("{} {}", row["protocol"], row["verdict"]).replace('"', "")),
                )
            };
            let found = [
                (HUB.to_string(), ALLOWED_UDP_PORT),
                (HUB.to_string(), 8443),
                (host.to_string(), 443),
                (node.to_string(), 8125),
            ];
            let found = found.map(|(host, port)| verdicts(host, port).join(","));
            ensure!(
                found == ["UDP allowed", "UDP refused", "TCP refused", ""],
                "{mode}: {found:?} in {stat}"
            );
        }
        Ok(true)
    };
    until_true("stat lists the datagrams and the endpoint", POD_START_TIMEOUT, is_reported).await.map(drop)
}

/// Both clusters have the exits. The hosts see which node a connection comes from.
async fn exits(
    environment: &Environment,
    client: &OutsideClient,
    roots: &str,
    pods: &[PodNetwork],
) -> Result<()> {
    let access = |name: &str, accounts: &[&str]| {
        let identities: Vec<_> = accounts.iter().map(|account| format!("*/ns/shop/sa/{account}")).collect();
        let target = json!({"group": "sealane.dev", "kind": "ForeignService", "name": name});
        object("AccessPolicy", name, &json!({"targetRef": target, "rules": [{"identities": identities}]}))
    };
    let bank = json!({"type": "External", "host": "bank.outside.test", "ports": [80], "tls": {"port": 443, "roots": roots}});
    let files = json!({"type": "External", "host": "*.files.outside.test", "ports": [443]});
    let mut rules = Vec::new();
    for (name, spec) in [("bank", bank), ("files", files)] {
        let objects = [object("ForeignService", name, &spec), export(name).to_string(), access(name, &MODES)];
        for cluster in ["east", "west"] {
            environment.apply(cluster, &objects.join("\n")).await?;
        }
        let via = json!({"service": name, "clusters": ["west", "east"]});
        rules.push(json!({"hosts": [spec["host"]], "ports": spec["ports"], "via": via}));
    }
    environment
        .apply("east", &object("EgressPolicy", "exits", &json!({"podSelector": selector(), "rules": rules})))
        .await?;
    let leaves_from = async |cluster: &str, call: &(dyn Fn() -> Result<OutsideReply> + Sync)| {
        let node =
            environment.plans().find(|plan| plan.name == cluster).context("no cluster")?.first().address();
        for pod in pods {
            let is_there = async || Ok(pod.within(call)?.client == node);
            until_true(&format!("connections leave from {cluster}"), POD_START_TIMEOUT, is_there).await?;
        }
        anyhow::Ok(())
    };
    leaves_from("west", &|| client.https("bucket.files")).await.context("a wildcard")?;
    leaves_from("west", &|| client.http("bank")).await.context("TLS origination")?;
    environment.node("west", &["ip", "route", "add", "unreachable", "198.51.100.0/24"]).await?;
    leaves_from("east", &|| client.http("bank")).await.context("the second exit")?;
    environment.apply("east", &access("bank", &MODES[..1])).await?;
    let is_refused = async || Ok(pods[1].within(|| client.http("bank")).is_err());
    until_true(
        "the exit refuses an identity, which does not connect directly",
        POD_START_TIMEOUT,
        is_refused,
    )
    .await?;
    pods[0].within(|| client.http("bank")).context("the allowed identity")?;
    environment.kubectl("east", &["delete", "-nshop", "egresspolicy/exits"]).await.map(drop)
}
