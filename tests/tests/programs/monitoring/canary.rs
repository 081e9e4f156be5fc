//! Failing backends behind a route, judged by the metrics of real proxies.
//!
//! `shop/pay-canary` answers a third of its requests, drops a third, and hangs on a third. `shop/pay` hangs on all that match
//! its rule. The mesh refuses the others.

use super::found;
use super::rollouts::RolloutQueries;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{http, wait};
use sealane_demo::topology::DemoEnvironment;
use sealane_lab::fixtures::http_mesh::{self as fixture, APP_PORT};
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::third_party::prometheus::PrometheusServer;
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

const ROUTE: &str = "apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: pay, namespace: shop}
spec:
  parentRefs: [&pay {group: multicluster.x-k8s.io, kind: ServiceImport, name: pay, port: 80}]
  rules:
    - matches: [{path: {value: /canary}}]
      backendRefs: [{group: multicluster.x-k8s.io, kind: ServiceImport, name: pay-canary, port: 80}]
    - matches: [{path: {value: /hang}}]
      backendRefs: [*pay]
";
/// The client cancels a request that hangs after this time.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(400);

/// The applications in `west`, and their caller in `east`.
pub(super) struct FailingCanary {
    /// The caller's listener for `shop/pay`.
    address: SocketAddr,
    _applications: JoinSet<()>,
}

/// Serves one request as its path says.
async fn respond(stream: TcpStream) -> std::io::Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut head).await? > "\r\n".len() {}
    if head.contains("/hang ") {
        stream.fill_buf().await?;
    } else if head.contains("/ok ") {
        stream.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").await?;
    }
    Ok(())
}

impl FailingCanary {
    pub(super) async fn deploy(world: &mut DemoEnvironment) -> Result<Self> {
        let mut applications = JoinSet::new();
        for (number, service) in (41..).zip(["pay", "pay-canary"]) {
            let pod = fixture::server_pod(&world.lab, &world.west, service, number);
            let (name, listener) = (pod.name.clone(), TcpListener::bind((pod.address, APP_PORT)).await?);
            applications.spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(respond(stream));
                }
            });
            world.west.start_pod(pod).await?;
            world.west.add_endpoint(service, &name, APP_PORT)?;
            fixture::export(&world.west, service)?;
        }
        fixture::start_caller(&world.lab, &mut world.east, &["pay"]).await?;
        world.east.apply("shop.pay.route", ROUTE)?;
        world.federation.sealane(&["wait", "httproute/shop/pay"]).await?;
        let address = world.east.pod("caller")?.calls("shop/pay:80")?;
        Ok(FailingCanary { address, _applications: applications })
    }

    /// Sends requests until the result is dropped.
    pub(super) fn call_steadily(&self) -> JoinSet<()> {
        let address = self.address;
        let call = move |path: &'static str| {
            let limit = if path.ends_with("/hang") { CLIENT_TIMEOUT } else { http::REQUEST_TIMEOUT };
            // A proxy may resend a dropped GET, which the called proxy would then count twice.
            timeout(limit, http::post(address, path))
        };
        JoinSet::from_iter([async move {
            loop {
                let paths = ["/canary/ok", "/canary/drop", "/canary/hang", "/hang", "/no-rule"];
                futures::future::join_all(paths.map(call)).await;
            }
        }])
    }
}

/// Checks that the templates, the alerts and `stat` agree.
pub(super) async fn check_verdicts(world: &DemoEnvironment, prometheus: &PrometheusServer) -> Result<()> {
    for RolloutQueries { success, completion, .. } in RolloutQueries::of_both("shop/pay-canary")? {
        // A cluster's Prometheus may scrape only one end.
        for direction in ["inbound", "outbound"] {
            let checks = [format!("({success}) > 40 < 60"), format!("({completion}) > 55 < 80")];
            let selector = format!(r#"{{direction="{direction}","#);
            found(prometheus, checks.map(|query| query.replace('{', &selector)).into()).await?;
        }
    }
    for RolloutQueries { success, completion, .. } in RolloutQueries::of_both("shop/pay")? {
        found(prometheus, [format!("({completion}) == 0 unless ({success})")].into()).await?;
    }
    let alerts = [
        r#"ALERTS{alertname="SealaneServiceErrorRate",backend="shop/pay-canary"}"#,
        r#"ALERTS{alertname="SealaneServiceRefusalRate",backend="shop/pay"}"#,
    ];
    found(prometheus, alerts.map(str::to_owned).into()).await?;
    wait::until_true("stat has the templates' success rate", WAIT_TIMEOUT, async || {
        let stat =
            world.federation.sealane(&["stat", "shop/pay-canary", "--by", "route", "-o", "json"]).await?;
        let stat: Value = serde_json::from_str(&stat)?;
        let rate = stat["rows"][0]["success_rate"].as_f64().with_context(|| format!("no rate in {stat}"))?;
        ensure!((0.4..0.6).contains(&rate), "{stat}");
        Ok(true)
    })
    .await
    .map(drop)
}
