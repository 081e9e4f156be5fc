//! Which TLS server names (SNI) are routed and which are rejected.

use anyhow::{Context, Result, bail, ensure};
use sealane_demo::harness::mtls_client::{ALPN, DialRefusal, DirectCaller};
use sealane_demo::harness::{LabClusterSpec, LocalPodSpec, http, inspect, wait};
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, call, in_lab};
use sealane_trust::tls::{self, TrustDomainPolicy};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const ECHO: &str = "p80.echo.shop.svc.clusterset.local";
const LEDGER: &str = "p80.ledger.shop.svc.clusterset.local";
/// The TLS alert for an unknown server name.
const UNRECOGNIZED: &str = "UnrecognisedName";

/// Names that `west` must not route.
const UNROUTABLE_NAMES: [&str; 10] = [
    // The server name of a service that runs in `west`, but is never exported.
    LEDGER,
    // `shop/cart` is exported by east and only imported by west. West's gateway must not forward it to another cluster.
    "p80.cart.shop.svc.clusterset.local",
    "p81.echo.shop.svc.clusterset.local",
    "p8080.echo.shop.svc.clusterset.local",
    "p80.echo.other.svc.clusterset.local",
    "e-aaaaaaaaaaaaa.p80.echo.shop.svc.clusterset.local",
    "p80.echo.shop.svc.cluster.local",
    "echo.shop.svc.clusterset.local",
    "probe.east.sealane.internal",
    // A client that connects by IP address sends no SNI.
    "127.0.0.1",
];

/// Starts a TLS handshake without a client certificate. Returns the TLS alert that ends it, or else that the handshake
/// began.
async fn anonymous_handshake(address: SocketAddr, sni: &str, caller: &DirectCaller) -> Result<String> {
    let policy = TrustDomainPolicy::matching(caller.bundle.clone(), |_| true);
    let config = tls::client_config(None, Arc::new(policy), &[ALPN]);
    let stream = TcpStream::connect(address).await?;
    let connect = TlsConnector::from(config.preferred()).connect(sni.to_owned().try_into()?, stream);
    let read = async {
        let mut byte = [0];
        connect.await?.read_exact(&mut byte).await
    };
    let ended = tokio::time::timeout(WAIT_TIMEOUT, read).await.context("no answer")?;
    let error = ended.err().context("a stranger without a certificate is served")?;
    match error.get_ref().and_then(|e| e.downcast_ref::<sealane_trust::rustls::Error>()) {
        Some(sealane_trust::rustls::Error::AlertReceived(alert)) => Ok(format!("{alert:?}")),
        _ => bail!("no alert: {error}"),
    }
}

/// Starts the two clusters. `west` also runs `shop/ledger` without exporting it, and `east` exports `shop/cart`.
async fn with_a_ledger(
    lab: &sealane_demo::harness::LocalLab,
    east: LabClusterSpec,
    west: LabClusterSpec,
) -> Result<ClusterPair> {
    let mut pair = ClusterPair::with(lab, 1, east, west).await?;
    pair.west.serve("shop", "ledger", 80)?;
    let ledger = LocalPodSpec::server("ledger-1", "ledger", lab.address(9, 20), 8080, 15_008).of("ledger");
    pair.west.start_pod(ledger).await?;
    pair.east.serve("shop", "cart", 80)?;
    let cart = LocalPodSpec::server("cart-1", "cart", lab.address(8, 30), 8080, 15_008).of("cart");
    pair.east.start_pod(cart).await?;
    pair.east.export("shop", "cart")?;
    let imported = pair.west.out().join("serviceimports/shop.cart.yaml");
    wait::until_true("west imports shop/cart", WAIT_TIMEOUT, async || Ok(imported.exists())).await?;
    Ok(pair)
}

#[test]
fn gateway_routes_only_to_its_own_clusters_exports() {
    in_lab(async |lab| {
        let pair = with_a_ledger(lab, LabClusterSpec::new("east", 1), LabClusterSpec::new("west", 3)).await?;
        let east = DirectCaller::enrol(&pair.east, "shop", "client").await?;
        let west = DirectCaller::enrol(&pair.west, "shop", "other").await?;
        let gateway = pair.west.gateway_listen();
        let addresses = [gateway, pair.west.pod("echo-1")?.inbound(), pair.west.pod("ledger-1")?.inbound()];
        for name in UNROUTABLE_NAMES {
            for address in addresses {
                for caller in [&east, &west] {
                    let answer = caller.dial(address, name, &west.bundle).await?;
                    let alert = matches!(&answer, Err(DialRefusal::Alert(alert)) if alert == UNRECOGNIZED);
                    ensure!(alert, "{name} at {address}: {answer:?}");
                }
                let alert = anonymous_handshake(address, name, &west)
                    .await
                    .with_context(|| format!("{name} at {address}"))?;
                ensure!(alert == UNRECOGNIZED, "{name} at {address}: {alert}");
            }
        }
        // The same callers succeed with the correct server name.
        for name in [ECHO, "P80.Echo.Shop.SVC.clusterset.local"] {
            let peer = east.dial(gateway, name, &west.bundle).await??;
            ensure!(peer == "spiffe://west.sealane.local/ns/shop/sa/echo", "{name}: {peer}");
            let alert = anonymous_handshake(gateway, name, &west).await?;
            ensure!(alert == "CertificateRequired", "{name}: {alert}");
        }
        for service in ["shop/ledger", "shop/cart"] {
            let labels = [("direction", "gateway"), ("service", service), ("verdict", "closed")];
            let led = inspect::metric(pair.west.gateway_admin(), "sealane_proxy_connections_total", &labels)
                .await?;
            ensure!(led == 0, "the gateway led {led} connections to {service}");
        }
        Ok(())
    });
}

#[test]
fn what_is_not_exported_is_refused_in_a_flat_network_too() {
    in_lab(async |lab| {
        let lan = |name: &str, block| LabClusterSpec::new(name, block).in_network("lan");
        let mut pair = with_a_ledger(lab, lan("east", 1), lan("west", 3)).await?;
        // Stop west's gateway, so that only the sidecars can refuse the call.
        if let Some(gateway) = pair.west.gateway.take() {
            gateway.kill();
        }
        let east = DirectCaller::enrol(&pair.east, "shop", "client").await?;
        let west = DirectCaller::enrol(&pair.west, "shop", "other").await?;
        let (echo, ledger) = (pair.west.pod("echo-1")?.inbound(), pair.west.pod("ledger-1")?.inbound());
        let entry = pair.east.pod("client")?.calls("shop/echo:80")?;
        let mut open = http::KeepAliveConnection::open(entry).await?;
        open.get_with_marker("before").await?;
        let last = inspect::connections(pair.east.pod("client")?.admin).await?;
        let direct = last.iter().rev().find(|c| c.direction == "outbound").map(|c| c.path.as_str());
        ensure!(direct == Some("direct"), "the network is not flat: {direct:?}");
        let refused = async |address, name, caller: &DirectCaller| match caller
            .dial(address, name, &west.bundle)
            .await?
        {
            Err(DialRefusal::Alert(alert)) if alert == UNRECOGNIZED => Ok(true),
            Ok(_) => Ok(false),
            other => bail!("{other:?}"),
        };
        ensure!(refused(ledger, LEDGER, &east).await?, "what was never exported is served");
        ensure!(!refused(echo, ECHO, &east).await?, "what is exported is refused");
        pair.west.unexport("shop", "echo")?;
        wait::until_true("the pod's own proxy refuses east", WAIT_TIMEOUT, async || {
            refused(echo, ECHO, &east).await
        })
        .await?;
        ensure!(refused(ledger, LEDGER, &east).await? && refused(echo, ECHO, &west).await?);
        wait::until_true("east's call fails", WAIT_TIMEOUT, async || {
            Ok(call(&pair.east, "echo").await.is_err())
        })
        .await?;
        // Open connections survive the unexport, and new ones work again after a re-export.
        open.get_with_marker("after").await.context("an open connection was cut by an un-export")?;
        pair.west.export("shop", "echo")?;
        pair.wait_for_answer("west/echo-1").await?;
        ensure!(!refused(echo, ECHO, &east).await?, "what is exported again is refused");
        Ok(())
    });
}
