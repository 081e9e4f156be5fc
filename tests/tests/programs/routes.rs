//! Tests a route for the calls that a sidecar captures on their way to a cluster IP.

use anyhow::Result;
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, canary, manifests,
};
use sealane_lab::fixtures::canary::{VERSIONS, open_meter, wait_for_status};
use sealane_tests::{beside_others, in_lab, namespace};
use std::net::Ipv4Addr;

/// The cluster IP of `shop/cart`. Nothing listens on it, so only the sidecar can take a connection.
const CLUSTER_IP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 50);

/// Gives `shop/cart` a cluster IP, and starts a meshed pod whose sidecar gets the connections to it. The Service has the type
/// `LoadBalancer`, because routes apply to every Service that has a cluster IP.
pub(crate) async fn start_capturing_caller(
    lab: &LocalLab,
    cluster: &mut LabCluster,
    cluster_ip: Ipv4Addr,
) -> Result<()> {
    let service = manifests::service("shop", "cart", 80).replace("type: ClusterIP", "type: LoadBalancer");
    cluster.apply("cart", &format!("{service}  clusterIP: {cluster_ip}\n"))?;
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
