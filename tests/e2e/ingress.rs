//! Tests a Gateway from its manifests to an HTTPS client. Its backends are in another network.

mod access;
mod listeners;
mod pipeline;
mod route_policies;
mod telemetry;

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::http::{self, Greeting, KeepAliveConnection};
use sealane_demo::harness::ingress::{self, HEALTH_PORT, HOST, HTTP_PORT, HTTPS_PORT, LocalIngress};
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalPodSpec, wait};
use sealane_lab::fixtures::canary::{export_versions, open_meter};
use sealane_lab::{WAIT_TIMEOUT, in_lab};
use sealane_trust::pem::encode_certificates;
use std::path::Path;

/// Its name sorts before that of the Gateway's first route, so it wins.
const CANARY: &str = "apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: canary, namespace: shop}
spec:
  parentRefs: [{name: public}, {group: multicluster.x-k8s.io, kind: ServiceImport, name: cart}]
  rules:
  - backendRefs: [{group: multicluster.x-k8s.io, kind: ServiceImport, name: cart-v2, port: 80}]
";

async fn responder(connection: &mut KeepAliveConnection) -> Result<String> {
    Ok(connection.get_with_marker("ingress").await?.json::<Greeting>()?.name)
}

async fn wait_for_output(federation: &LocalFederation, command: &[&str], text: &str) -> Result<()> {
    wait::until_true(&format!("sealane {command:?} prints {text}"), WAIT_TIMEOUT, async || {
        let output = federation.sealane(command).await.unwrap_or_else(|error| format!("{error:#}"));
        ensure!(output.contains(text), "{output}");
        Ok(true)
    })
    .await
    .map(drop)
}

async fn check_connection_follows_canary_and_renewal(
    open: &mut KeepAliveConnection,
    gateway: &mut LocalIngress,
    east: &LabCluster,
) -> Result<()> {
    let is_canary = async || Ok(responder(open).await? == "west/cart-v2");
    wait::until_true("the open connection reaches the canary", WAIT_TIMEOUT, is_canary).await?;
    gateway.renew_certificate(east)?;
    let is_renewed = async || gateway.connect().await.map(|_| true);
    wait::until_true("the new certificate is served", WAIT_TIMEOUT, is_renewed).await?;
    ensure!(responder(open).await? == "west/cart-v2", "the open connection still works");
    Ok(())
}

async fn commands_see_the_gateway(
    federation: &LocalFederation,
    gateway: &LocalIngress,
    ca_file: &Path,
) -> Result<()> {
    let (url, address) = (format!("https://{HOST}:{HTTPS_PORT}/"), gateway.socket(HTTPS_PORT).to_string());
    federation.sealane(&["wait", "httproute/shop/canary", "httproute/shop/public"]).await?;
    wait_for_output(federation, &["explain", &url], "HTTPRoute shop/canary rules[0] matches").await?;
    wait_for_output(federation, &["routes"], "Gateway shop/public").await?;
    wait_for_output(federation, &["history"], "HTTPRoute shop/public").await?;
    std::fs::write(ca_file, encode_certificates(std::slice::from_ref(&gateway.certificate)))?;
    let ca_file = ca_file.to_string_lossy();
    let check = async |url: &str| {
        federation.sealane(&["check", url, "--address", &address, "--ca-file", &ca_file]).await
    };
    let passed = check(&url).await?;
    ensure!(passed.contains("got 200 OK"), "{passed}");
    ensure!(check(&url.replace(HOST, "other.test")).await.is_err(), "the certificate lacks this name");
    Ok(())
}

#[test]
fn a_gateway_follows_its_routes_and_certificates() {
    in_lab(async |lab| {
        let federation = LocalFederation::of(lab, 1).await?;
        let (receiver, options) = telemetry::start_receiver(lab).await?;
        let spec =
            |name, block| LabClusterSpec { agent: options.clone(), ..LabClusterSpec::new(name, block) };
        let enrol = |name, block| LabCluster::enrol(&federation, lab, spec(name, block));
        let (mut east, mut west) = tokio::try_join!(enrol("east", 1), enrol("west", 3))?;
        let client = LocalPodSpec::client("client", "client", lab.address(8, 100), 15_008);
        let client = client.meshed().calling("cart", 80, 18_001);
        tokio::try_join!(east.start_pod(client), export_versions(lab, &mut west))?;
        let mut gateway = LocalIngress::start(&east, lab.address(8, 101), "cart").await?;
        open_meter(gateway.socket(HTTP_PORT)).await?.wait_for_share("west/cart-v1", 100).await?;
        pipeline::check_previews(&federation, &lab.path().join("route.yaml")).await?;
        pipeline::check_wait(&federation, &east, &lab.path().join("route.yaml")).await?;
        pipeline::check_foreign_routes_are_refused(&federation, &east, &lab.path().join("route.yaml"))
            .await?;

        // These connections open only now, and are used at the same time, so that none reaches an idle timeout.
        let mut inside = open_meter(east.pod("client")?.calls("shop/cart:80")?).await?;
        let mut outside = open_meter(gateway.socket(HTTP_PORT)).await?;
        tokio::try_join!(
            inside.wait_for_share("west/cart-v1", 100),
            outside.wait_for_share("west/cart-v1", 100)
        )?;
        let mut open = gateway.connect().await?;
        ensure!(responder(&mut open).await? == "west/cart-v1");

        east.apply("canary", CANARY)?;
        tokio::try_join!(
            inside.wait_for_share("west/cart-v2", 100),
            outside.wait_for_share("west/cart-v2", 100),
            check_connection_follows_canary_and_renewal(&mut open, &mut gateway, &east)
        )?;

        commands_see_the_gateway(&federation, &gateway, &lab.path().join("ca.crt")).await?;
        telemetry::check_log_and_trace(&gateway, &receiver).await?;
        telemetry::check_stat_and_graph(lab, &federation).await?;
        east.apply(ingress::SECRET_MANIFEST, &ingress::secret("truncated", "truncated"))?;
        wait_for_output(&federation, &["status"], "shop/shop-tls").await?;
        gateway.connect().await.context("a bad renewal keeps the last good certificate")?;

        east.kill_agent();
        gateway.proxy.take().context("the proxy runs")?.kill();
        gateway.run_proxy(&east, &[]).await?;
        ensure!(responder(&mut gateway.connect().await?).await? == "west/cart-v2", "without the agent");

        east.start_agent().await?;
        wait_for_output(&federation, &["status"], "only proxies that still have").await?;
        gateway.connect().await.context("the certificate outlives a restart of the agent")?;

        east.kill_agent();
        let missing =
            "  infrastructure: {parametersRef: {group: '', kind: ConfigMap, name: missing}}\n  listeners:";
        east.apply(
            "shop.public.gateway",
            &ingress::gateway_and_route("cart").replace("  listeners:", missing),
        )?;
        east.remove(ingress::SECRET_MANIFEST)?;
        let health = async || http::get(gateway.socket(HEALTH_PORT), &format!("/healthz?host={HOST}")).await;
        ensure!(health().await?.status == 200);
        east.start_agent().await?;
        let is_removed = async || Ok(gateway.connect().await.is_err());
        wait::until_true("the deleted certificate is removed", WAIT_TIMEOUT, is_removed).await?;
        ensure!(http::get(gateway.socket(HTTP_PORT), "/").await?.status == 200, "the other listener works");
        ensure!(health().await?.status == 503);
        listeners::check_shared_port(lab, &federation, &mut east, &mut gateway).await?;
        access::check_who_may_enter(&federation, &east, &gateway).await?;
        route_policies::check_policies_of_routes(&east, &gateway).await
    });
}
