//! Tests routes and TrafficPolicies from the manifest to the caller. `gateway_ports/canary.rs` tests callers without a sidecar.

mod findings;

use anyhow::Result;
use sealane_demo::harness::canary;
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, manifests};
use sealane_lab::fixtures::canary::{VERSIONS, export_versions, open_meter, wait_for_status};
use sealane_lab::fixtures::route_commands::expect;
use sealane_lab::in_lab;
use std::net::SocketAddr;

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

#[test]
fn a_canary_travels_to_an_open_connection_in_another_cluster() {
    in_lab(async |lab| {
        let (federation, east, mut west, address) = start(lab).await?;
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
        meter.wait_for_share("west/cart-v2", 0).await?;
        findings::check(lab, &federation, &west, address).await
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
        // `status` waits for a rollout to reach all clusters before it reports copies that differ.
        expect(
            lab,
            &federation,
            "wait httproute/shop/cart --cluster east --timeout 1s",
            4,
            &["Conflicted", "west"],
        )
        .await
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
