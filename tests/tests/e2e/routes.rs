//! Tests routes and TrafficPolicies from the manifest to the caller. `gateway_ports/canary.rs` tests callers without a sidecar.

use anyhow::{Result, ensure};
use sealane_demo::harness::canary::{self, ShareMeter};
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, http, manifests, wait,
};
use sealane_tests::{WAIT_TIMEOUT, beside_others, in_lab, namespace};
use std::net::{Ipv4Addr, SocketAddr};

const VERSIONS: [&str; 2] = ["cart-v1", "cart-v2"];
const STATUS_FILE: &str = "routes/shop.cart.httproute.yaml";

/// Starts `east` and `west` in separate networks. `east` has a meshed caller of `shop/cart`, whose address is returned.
async fn start(lab: &LocalLab) -> Result<(LocalFederation, LabCluster, LabCluster, SocketAddr)> {
    let federation = LocalFederation::of(lab, 1).await?;
    let enrol = |name, block| LabCluster::enrol(&federation, lab, LabClusterSpec::new(name, block));
    let (mut east, west) = tokio::try_join!(enrol("east", 1), enrol("west", 3))?;
    let client = LocalPodSpec::client("client", "client", lab.address(8, 100), 15_008);
    east.start_pod(client.meshed().calling("cart", 80, 18_001)).await?;
    let address = east.pod("client")?.calls("shop/cart:80")?;
    Ok((federation, east, west, address))
}

/// Starts one pod for each version, and exports `cart` with the stable pod, and both versions.
pub(crate) async fn export_versions(lab: &LocalLab, cluster: &mut LabCluster) -> Result<()> {
    for (host, version) in (1..).zip(VERSIONS) {
        cluster.serve("shop", version, 80)?;
        let pod = LocalPodSpec::server(version, "cart", lab.address(9, host), 8080, 15_008);
        cluster.start_pod(pod.of(version)).await?;
        cluster.export("shop", version)?;
    }
    cluster.serve("shop", "cart", 80)?;
    cluster.add_endpoint("cart", VERSIONS[0], 8080)?;
    cluster.export("shop", "cart")
}

async fn open_meter(address: SocketAddr) -> Result<ShareMeter> {
    let responds = async || Ok(http::get(address, "/").await?.status == 200);
    wait::until_true("shop/cart responds", WAIT_TIMEOUT, responds).await?;
    ShareMeter::open(address).await
}

async fn wait_for_status(cluster: &LabCluster, text: &str) -> Result<()> {
    wait::until_true(&format!("the route's status has {text}"), WAIT_TIMEOUT, async || {
        let status = std::fs::read_to_string(cluster.out().join(STATUS_FILE))?;
        ensure!(status.contains(text), "{status}");
        Ok(true)
    })
    .await
    .map(drop)
}

#[test]
fn a_canary_travels_to_an_open_connection_in_another_cluster() {
    in_lab(async |lab| {
        let (_federation, east, mut west, address) = start(lab).await?;
        export_versions(lab, &mut west).await?;
        let mut meter = open_meter(address).await?;
        for percent in [0, 10, 50, 100] {
            west.apply("route", &canary::route("cart", VERSIONS, percent, true))?;
            meter.wait_for_share("west/cart-v2", percent).await?;
        }
        wait_for_status(&west, "reason: Federated").await?;
        wait_for_status(&west, "reason: AllCallers").await?;

        let refusing = manifests::namespace("shop") + "  labels: {sealane.dev/federated-routes: disabled}\n";
        for (namespace, percent, condition) in [
            (refusing, 0, "In east, local objects"),
            (manifests::namespace("shop"), 100, "reason: AllCallers"),
        ] {
            east.apply("shop.namespace", &namespace)?;
            meter.wait_for_share("west/cart-v2", percent).await?;
            wait_for_status(&west, condition).await?;
        }
        west.remove("route")?;
        meter.wait_for_share("west/cart-v2", 0).await.map(drop)
    });
}

#[test]
fn a_younger_export_cannot_divert_calls() {
    in_lab(async |lab| {
        let (federation, mut east, mut west, address) = start(lab).await?;
        export_versions(lab, &mut west).await?;
        west.apply("route", &canary::route("cart", VERSIONS, 100, true))?;
        let mut meter = open_meter(address).await?;
        meter.wait_for_share("west/cart-v2", 100).await?;

        east.serve("shop", "cart", 80)?;
        east.start_pod(LocalPodSpec::server("sink", "sink", lab.address(8, 1), 8080, 15_008).of("cart"))
            .await?;
        east.export("shop", "cart")?;
        east.apply("route", &canary::route("cart", ["cart", "cart"], 50, true))?;
        wait_for_status(&east, "reason: Conflicted").await?;
        meter.wait_for_share("west/cart-v2", 100).await?;
        wait::until_true("sealane status shows the conflict", WAIT_TIMEOUT, async || {
            let status = federation.sealane(&["status"]).await.unwrap_or_else(|error| format!("{error:#}"));
            ensure!(status.contains("HTTPRoute shop/cart") && status.contains("oldest"), "{status}");
            Ok(true)
        })
        .await
        .map(drop)
    });
}

#[test]
fn a_policy_spills_to_the_next_cluster_and_returns() {
    const POLICY: &str = "apiVersion: sealane.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {name: cart, namespace: shop}\n\
        spec:\n  targetRef: {group: multicluster.x-k8s.io, kind: ServiceImport, name: cart}\n  \
        clusters: [{name: local, priority: 0}, {name: west, priority: 1}]\n  spillBelowHealthyPercent: 50\n";
    in_lab(async |lab| {
        let (_federation, mut east, mut west, address) = start(lab).await?;
        export_versions(lab, &mut west).await?;
        east.serve("shop", "cart", 80)?;
        for host in 1..=4 {
            let pod =
                LocalPodSpec::server(&format!("cart-{host}"), "cart", lab.address(8, host), 8080, 15_008);
            east.start_pod(pod.of("cart")).await?;
        }
        east.export("shop", "cart")?;
        east.apply("policy", POLICY)?;
        let mut meter = open_meter(address).await?;
        // One ready pod of four is half of the threshold, so half of the requests spill.
        for (ready_pods, percent) in [(4, 0), (1, 50), (0, 100), (2, 0)] {
            for host in 1..=4 {
                let pod = format!("cart-{host}");
                let slice = manifests::slice("east", "shop", "cart", &pod, lab.address(8, host), 8080);
                let slice = slice.replace("ready: true", &format!("ready: {}", host <= ready_pods));
                east.apply(&format!("shop.cart.{pod}.slice"), &slice)?;
            }
            meter.wait_for_share("west/", percent).await?;
        }
        Ok(())
    });
}

/// The cluster IP of `shop/cart`. Nothing listens on it, so only the sidecar can take a connection.
const CLUSTER_IP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 50);

/// Gives `shop/cart` a cluster IP, and starts a meshed pod whose sidecar gets the connections to it.
pub(crate) async fn start_capturing_caller(
    lab: &LocalLab,
    cluster: &mut LabCluster,
    cluster_ip: Ipv4Addr,
) -> Result<()> {
    cluster
        .apply("cart", &(manifests::service("shop", "cart", 80) + &format!("  clusterIP: {cluster_ip}\n")))?;
    let mut caller = LocalPodSpec::client("caller", "caller", lab.address(8, 100), 15_008).meshed();
    caller.options = vec!["--capture=127.0.0.1:15001".to_owned()];
    cluster.start_pod(caller).await?;
    namespace::apply_nft_rules(&format!(
        "table ip capture {{
           chain output {{
             type nat hook output priority -100;
             meta mark 0x5ea1 return
             ip daddr {cluster_ip} meta l4proto tcp redirect to :15001
           }}
         }}"
    ))
}

/// Runs `inside_the_namespace` in its own network namespace, where it can redirect the cluster IP to the sidecar.
#[test]
fn a_route_splits_the_calls_to_a_cluster_ip() {
    beside_others(async || {
        let add_address = format!("address add {CLUSTER_IP} dev lo");
        namespace::run(
            "a_route_splits_the_calls_to_a_cluster_ip",
            "routes::inside_the_namespace",
            &[&add_address],
        );
        Ok(())
    });
}

#[test]
#[ignore = "only inside the namespace that the test above makes"]
fn inside_the_namespace() {
    in_lab(async |lab| {
        let federation = LocalFederation::of(lab, 1).await?;
        let spec = LabClusterSpec::new("east", 1).without_gateway();
        let mut east = LabCluster::enrol(&federation, lab, spec).await?;
        for (host, name) in (50..).zip(["cart", VERSIONS[0], VERSIONS[1]]) {
            east.apply(
                name,
                &(manifests::service("shop", name, 80) + &format!("  clusterIP: 10.96.0.{host}\n")),
            )?;
            let pod = LocalPodSpec::server(name, "cart", lab.address(8, host), 8080, 15_008);
            east.start_pod(pod.meshed().of(name)).await?;
        }
        start_capturing_caller(lab, &mut east, CLUSTER_IP).await?;
        let mut meter = open_meter((CLUSTER_IP, 80).into()).await?;
        for percent in [50, 100] {
            east.apply("route", &canary::route("cart", VERSIONS, percent, false))?;
            meter.wait_for_share("east/cart-v2", percent).await?;
        }
        wait_for_status(&east, "reason: Accepted").await?;
        // The caller never dials the backend's own address, but follows its endpoints.
        east.add_endpoint("cart-v2", "cart-v1", 8080)?;
        east.remove("shop.cart-v2.cart-v2.slice")?;
        meter.wait_for_share("east/cart-v1", 100).await.map(drop)
    });
}
