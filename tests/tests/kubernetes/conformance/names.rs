//! Specs for DNS names: rows O4 to O9 of the MCS API conformance suite. The clusterset zone is queried at both the cluster's
//! DNS server and Sealane's own.

use super::cluster::SpecCluster;
use super::fixture::{SpecFixture, addresses, imported, pods};
use super::objects::{self, HELLO, PORT, REQUEST};
use super::slices::sliced;
use super::traffic::request;
use super::wait::{SLICE_TIMEOUT, consistently_during, eventually, in_a_row};
use anyhow::{Context, Result, ensure};
use sealane_tests::clusters::ObjectKind;
use sealane_tests::third_party::nslookup::{self, SrvRecord};
use serde_json::Value;
use std::collections::BTreeSet;

/// The number of consecutive correct DNS answers required.
const CONSECUTIVE_SUCCESSES: u32 = 3;

/// The Service's DNS name in a zone.
pub(crate) fn name(cluster: &SpecCluster, zone: &str) -> String {
    format!("{HELLO}.{}.svc.{zone}", cluster.namespace)
}

fn texts(list: &Value) -> BTreeSet<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// The nslookup arguments to query a name at the pod's default DNS server, and at each of Sealane's DNS servers. Sealane's
/// serve only `clusterset.local`, so they get the absolute name without the pod's search list.
async fn nslookup_queries(cluster: &SpecCluster, name: &str) -> Result<Vec<String>> {
    let mut questions = vec![name.to_owned()];
    if name.ends_with("clusterset.local") {
        let servers = texts(&cluster.sealane_dns().await?["spec"]["clusterIPs"]);
        questions.extend(servers.iter().map(|server| format!("{name}. {server}")));
        ensure!(questions.len() > 1, "sealane-dns of {} has no address", cluster.name);
    }
    Ok(questions)
}

/// Waits until a name resolves to exactly these addresses.
async fn wait_for_addresses(cluster: &SpecCluster, name: &str, addresses: &BTreeSet<String>) -> Result<()> {
    ensure!(!addresses.is_empty(), "nothing is expected of {name}");
    for question in nslookup_queries(cluster, name).await? {
        in_a_row(
            &format!("{question} is {addresses:?} in {}", cluster.name),
            CONSECUTIVE_SUCCESSES,
            async || {
                let output = cluster.shell(&format!("nslookup {question}")).await?;
                let found = nslookup::addresses(&output);
                ensure!(found == *addresses, "it is {found:?}: {output}");
                Ok(())
            },
        )
        .await?;
    }
    Ok(())
}

/// Waits until a name has the expected SRV records.
async fn wait_for_srv(
    cluster: &SpecCluster,
    name: &str,
    expected: impl Fn(&[SrvRecord]) -> bool,
) -> Result<()> {
    for question in nslookup_queries(cluster, name).await? {
        in_a_row(
            &format!("{question} has its SRV records in {}", cluster.name),
            CONSECUTIVE_SUCCESSES,
            async || {
                let output = cluster.shell(&format!("nslookup -type=SRV {question}")).await?;
                let found = nslookup::srv_records(&output);
                ensure!(expected(&found), "they are {found:?}: {output}");
                Ok(())
            },
        )
        .await?;
    }
    Ok(())
}

fn addressed(import: &Value) -> Result<()> {
    let (ips, families) = (texts(&import["spec"]["ips"]), texts(&import["spec"]["ipFamilies"]));
    ensure!(!ips.is_empty() && ips.len() == families.len(), "it has no address yet");
    Ok(())
}

/// O4: the clusterset name resolves to the import's address.
pub(crate) async fn o4_name_is_the_clusterset_address(stage: &SpecFixture) -> Result<()> {
    stage.hello().await?;
    stage.export().await?;
    for cluster in &stage.clusters {
        let import = imported(cluster, "has an address", addressed).await?;
        wait_for_addresses(cluster, &name(cluster, "clusterset.local"), &texts(&import["spec"]["ips"]))
            .await?;
        let version = "dns-version.clusterset.local";
        // Query only Sealane's DNS servers, because the cluster's own need not have the DNS version record.
        for question in &nslookup_queries(cluster, version).await?[1..] {
            let output = cluster.shell(&format!("nslookup -type=TXT {question}")).await?;
            ensure!(output.contains("text = \"1.0.0\""), "{question} in {}: {output}", cluster.name);
        }
    }
    Ok(())
}

/// O5: the clusterset name has one SRV record, because both ports have the same number.
pub(crate) async fn o5_name_has_one_srv_record(stage: &SpecFixture) -> Result<()> {
    stage.hello().await?;
    stage.export().await?;
    for cluster in &stage.clusters {
        let name = name(cluster, "clusterset.local");
        let expected = [SrvRecord { port: PORT, target: name.clone() }];
        wait_for_srv(cluster, &name, |found| found == expected).await?;
    }
    Ok(())
}

/// O6: the `cluster.local` name of an exported Service still resolves to the Service's own cluster IP.
pub(crate) async fn o6_local_name_is_the_local_address(stage: &SpecFixture) -> Result<()> {
    stage.hello().await?;
    stage.export().await?;
    let east = stage.east();
    let import = imported(east, "has an address", addressed).await?;
    let local = texts(&east.get(ObjectKind::Service, HELLO).await?["spec"]["clusterIPs"]);
    ensure!(local.is_disjoint(&texts(&import["spec"]["ips"])), "both are {local:?}");
    // Wait until the clusterset name resolves too, so that its address can be told apart from the local name's.
    wait_for_addresses(east, &name(east, "clusterset.local"), &texts(&import["spec"]["ips"])).await?;
    wait_for_addresses(east, &name(east, "cluster.local"), &local).await
}

/// O7: the clusterset name of a headless Service resolves to the addresses of its ready pods.
pub(crate) async fn o7_headless_name_is_all_ready_pods(stage: &SpecFixture) -> Result<()> {
    stage.deploy(&[objects::deployment(2), objects::headless()]).await?;
    let expected = addresses(&pods(stage.east(), 2).await?);
    stage.export().await?;
    for cluster in &stage.clusters {
        wait_for_addresses(cluster, &name(cluster, "clusterset.local"), &expected).await?;
    }
    Ok(())
}

/// O7 on separate networks, where pod addresses may overlap: the name never resolves to a remote pod's address. It resolves
/// to one local address per ready pod, which forwards to that pod.
pub(crate) async fn o7_headless_name_leads_to_all_ready_pods(stage: &SpecFixture) -> Result<()> {
    stage.deploy(&[objects::deployment(2), objects::headless()]).await?;
    let (west, pods) = (stage.west(), pods(stage.east(), 2).await?);
    let (name, foreign) = (name(west, "clusterset.local"), addresses(&pods));
    let arrives = async {
        stage.export().await?;
        sliced(west, "IPv4", pods.len()).await.map(drop)
    };
    consistently_during(&format!("{name} is none of {foreign:?}"), arrives, async || {
        let output = west.shell_in(REQUEST, &format!("nslookup {name}"), SLICE_TIMEOUT).await?;
        let found = nslookup::addresses(&output);
        ensure!(found.is_disjoint(&foreign), "it is {found:?}");
        Ok(())
    })
    .await?;
    let (_, ready) = sliced(west, "IPv4", pods.len()).await?;
    let own: BTreeSet<String> = ready.iter().flat_map(|endpoint| texts(&endpoint["addresses"])).collect();
    ensure!(own.len() == pods.len() && own.is_disjoint(&foreign), "{own:?} are not for {foreign:?}");
    wait_for_addresses(west, &name, &own).await?;
    for pod in &pods {
        let host = dash(pod["status"]["podIP"].as_str().context("a pod without an address")?);
        wait_until_answered_by(west, endpoint_address(&ready, &host)?, pod).await?;
    }
    wait_for_addresses(stage.east(), &name, &foreign).await
}

/// The address of the endpoint with this hostname.
fn endpoint_address<'a>(endpoints: &'a [Value], host: &str) -> Result<&'a str> {
    let named = endpoints.iter().find(|endpoint| endpoint["hostname"] == host);
    let named = named.with_context(|| format!("no endpoint is called {host}: {endpoints:?}"))?;
    named["addresses"][0].as_str().context("an endpoint without an address")
}

/// Waits until a pod answers at this address.
async fn wait_until_answered_by(cluster: &SpecCluster, address: &str, pod: &Value) -> Result<()> {
    let pod = pod["status"]["podIP"].as_str().context("a pod without an address")?;
    in_a_row(&format!("{address} leads to {pod} in {}", cluster.name), CONSECUTIVE_SUCCESSES, async || {
        let output = cluster.shell(&request(address, PORT)).await?;
        ensure!(output.trim() == format!("pod ip {pod}"), "{output:?} was said");
        Ok(())
    })
    .await
}

fn dash(ip: &str) -> String {
    ip.replace(['.', ':'], "-")
}

/// O8: each pod of a headless StatefulSet has a DNS name under its cluster's name, in every cluster.
pub(crate) async fn o8_each_stateful_pod_has_a_name(stage: &SpecFixture) -> Result<()> {
    stage.deploy(&[objects::stateful_set(2), objects::headless()]).await?;
    let pods = pods(stage.east(), 2).await?;
    stage.export().await?;
    for cluster in &stage.clusters {
        let (source, ready) = sliced(cluster, "IPv4", 2).await?;
        for pod in &pods {
            let host = pod["metadata"]["name"].as_str().context("a pod without a name")?;
            let address = endpoint_address(&ready, host)?;
            let below = format!("{host}.{source}.{}", name(cluster, "clusterset.local"));
            if stage.is_direct(cluster) {
                let own = &pod["status"]["podIP"];
                ensure!(*own == address, "{host} is at {address}, not at {own}");
                wait_for_addresses(cluster, &below, &addresses(std::slice::from_ref(pod))).await?;
            } else {
                wait_for_addresses(cluster, &below, &BTreeSet::from([address.to_owned()])).await?;
                wait_until_answered_by(cluster, address, pod).await?;
            }
        }
    }
    Ok(())
}

/// O9: the clusterset name of a headless Service has SRV records for each endpoint, whose target begins with the pod's
/// name or with its address.
pub(crate) async fn o9_headless_has_an_srv_record_for_each_endpoint(stage: &SpecFixture) -> Result<()> {
    stage.deploy(&[objects::stateful_set(2), objects::headless()]).await?;
    let pods = pods(stage.east(), 2).await?;
    let hosts: BTreeSet<String> =
        pods.iter().filter_map(|pod| pod["metadata"]["name"].as_str()).map(str::to_owned).collect();
    stage.export().await?;
    for cluster in &stage.clusters {
        let (source, _) = sliced(cluster, "IPv4", 2).await?;
        let name = name(cluster, "clusterset.local");
        let expected: Vec<SrvRecord> = hosts
            .iter()
            .map(|host| SrvRecord { port: PORT, target: format!("{host}.{source}.{name}") })
            .collect();
        wait_for_srv(cluster, &name, |found| found == expected).await?;
    }
    stage.east().delete(ObjectKind::StatefulSet, HELLO).await?;
    dashed(stage).await
}

/// Checks the SRV records of pods without a hostname, which are named by their address with dashes.
async fn dashed(stage: &SpecFixture) -> Result<()> {
    eventually("the named pods are gone", SLICE_TIMEOUT, async || {
        let left = stage.east().list(ObjectKind::Pod, &format!("app={HELLO}")).await?;
        ensure!(left.is_empty(), "{} are there", left.len());
        Ok(())
    })
    .await?;
    stage.east().create(&objects::deployment(2)).await?;
    let pods = pods(stage.east(), 2).await?;
    let dashed: BTreeSet<String> = addresses(&pods).iter().map(|ip| dash(ip)).collect();
    for cluster in &stage.clusters {
        wait_for_srv(cluster, &name(cluster, "clusterset.local"), |found| {
            let first = |s: &SrvRecord| s.target.split('.').next().unwrap_or_default().to_owned();
            let targets: BTreeSet<String> = found.iter().map(first).collect();
            targets == dashed && found.len() == dashed.len() && found.iter().all(|s| s.port == PORT)
        })
        .await?;
    }
    Ok(())
}
