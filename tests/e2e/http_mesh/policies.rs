//! Tests access rules with methods and paths, and rate limits, from the manifest to the called sidecar.

use anyhow::ensure;
use sealane_demo::harness::{LocalPodSpec, http, wait};
use sealane_lab::fixtures::http_mesh::{self as fixture, allow_paths, wait_for_status};
use sealane_lab::grpc::EchoClient;
use sealane_lab::{WAIT_TIMEOUT, in_lab};

#[test]
fn called_sidecar_enforces_paths_and_rate_limits_for_an_unmeshed_caller() {
    in_lab(async |lab| {
        let (_federation, mut east, mut west) = fixture::start_clusters(lab).await?;
        let caller = LocalPodSpec::client("caller", "caller", lab.address(1, 110), 15_008);
        east.start_pod(caller.calling("cart", 80, 18_001)).await?;
        let pod = fixture::server_pod(lab, &west, "cart", 1);
        let _server = fixture::start_echo_pod(&mut west, "cart", pod).await?;
        fixture::export(&west, "cart")?;
        let address = fixture::wait_until_callable(east.pod("caller")?, "cart").await?;

        allow_paths(&west, "/public/*")?;
        wait_for_status(address, "/admin", 403).await?;
        for (path, expected) in [("/public/a%2Fb", 200), ("/public/%2e%2e/admin", 403)] {
            let status = http::get(address, path).await?.status;
            ensure!(status == expected, "{path} gets {status}");
        }
        let grpc = EchoClient::connect(address).await?;
        let refusal = grpc.clone().unary(b"denied").await.err().map(|error| format!("{error:#}"));
        ensure!(refusal.as_ref().is_some_and(|text| text.contains("AccessPolicies")), "{refusal:?}");

        allow_paths(&west, "/public/*, /sealane.test.Echo/Unary")?;
        let passes = async || Ok(grpc.clone().unary(b"allowed").await? == "cart-1");
        wait::until_true("the open connection gets the new rule", WAIT_TIMEOUT, passes).await?;

        let limit = "apiVersion: sealane.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {name: cart, namespace: shop}\n\
                     spec:\n  targetRef: {group: multicluster.x-k8s.io, kind: ServiceImport, name: cart}\n  \
                     rateLimit: {perCaller: 1}\n";
        west.apply("shop.cart.limit", limit)?;
        wait_for_status(address, "/public/a", 429).await?;
        wait_for_status(address, "/public/a", 200).await
    });
}
