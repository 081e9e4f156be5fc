//! Tests access rules with methods and paths, and rate limits, from the manifest to the called sidecar.

use super::fixture::{self, APP_PORT};
use anyhow::{Result, ensure};
use sealane_demo::harness::{LabCluster, LocalPodSpec, http, wait};
use sealane_tests::previous_release::{self, ReleaseChoice};
use sealane_tests::third_party::grpc::EchoClient;
use sealane_tests::{WAIT_TIMEOUT, in_lab, skip};
use std::net::SocketAddr;

/// Allows the caller only these paths, at all pods of `shop`.
fn allow(site: &LabCluster, paths: &str) -> Result<()> {
    let rule = format!("{{http: {{clusters: [east], ports: [{APP_PORT}], paths: [{paths}]}}}}");
    let header =
        "apiVersion: sealane.dev/v1alpha1\nkind: AccessPolicy\nmetadata: {name: paths, namespace: shop}";
    site.apply("shop.paths.policy", &format!("{header}\nspec: {{rules: [{rule}]}}\n"))
}

async fn wait_for_status(address: SocketAddr, path: &str, expected: u16) -> Result<()> {
    wait::until_true(&format!("{path} gets {expected}"), WAIT_TIMEOUT, async || {
        let status = http::get(address, path).await?.status;
        ensure!(status == expected, "it gets {status}");
        Ok(true)
    })
    .await?;
    Ok(())
}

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

        allow(&west, "/public/*")?;
        wait_for_status(address, "/admin", 403).await?;
        for (path, expected) in [("/public/a%2Fb", 200), ("/public/%2e%2e/admin", 403)] {
            let status = http::get(address, path).await?.status;
            ensure!(status == expected, "{path} gets {status}");
        }
        let grpc = EchoClient::connect(address).await?;
        let refusal = grpc.clone().unary(b"denied").await.err().map(|error| format!("{error:#}"));
        ensure!(refusal.as_ref().is_some_and(|text| text.contains("AccessPolicies")), "{refusal:?}");

        allow(&west, "/public/*, /sealane.test.Echo/Unary")?;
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

#[test]
fn released_sidecar_refuses_a_service_with_path_rules() {
    if let Some(reason) = previous_release::missing(ReleaseChoice::Latest) {
        return skip("released_sidecar_refuses_a_service_with_path_rules", &reason);
    }
    in_lab(async |lab| {
        let release = tokio::task::spawn_blocking(|| previous_release::find(ReleaseChoice::Latest)).await??;
        let (federation, mut east, mut west) = fixture::start_clusters(lab).await?;
        fixture::start_caller(lab, &mut east, &["cart"]).await?;
        let pod = LocalPodSpec { binary: Some(release.binary), ..fixture::server_pod(lab, &west, "cart", 1) };
        let _server = fixture::start_echo_pod(&mut west, "cart", pod).await?;
        fixture::export(&west, "cart")?;
        let address = fixture::wait_until_callable(east.pod("caller")?, "cart").await?;
        allow(&west, "/public/*")?;
        wait_for_status(address, "/public/a", 403).await?;
        wait::until_true("explain names the sidecar", WAIT_TIMEOUT, async || {
            let text = federation.sealane(&["explain", "shop/cart", "--from", "east"]).await?;
            ensure!(text.contains("the proxies of shop/cart-1 are too old"), "{text}");
            Ok(true)
        })
        .await?;
        Ok(())
    });
}
