//! Follows requests from a caller in one cluster to a pod in another: in `stat`, `tap`, `status`, the access log and traces.

use super::fixture::{self, APP_PORT};
use anyhow::{Context, Result, ensure};
use axum::body::Body;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use futures::{StreamExt, stream};
use sealane_api::CallSide;
use sealane_api::requests::{Requests, ServiceRequests, TappedRequest};
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab, http, wait};
use sealane_tests::third_party::debian::DebianProgram;
use sealane_tests::third_party::server;
use sealane_tests::{WAIT_TIMEOUT, in_lab, skip, tools};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

const ROUTE: &str = "apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: cart, namespace: shop}
spec:
  parentRefs: [&cart {group: multicluster.x-k8s.io, kind: ServiceImport, name: cart, port: 80}]
  rules: [{backendRefs: [*cart], retry: {attempts: 1, codes: [503]}}]
";

struct Mesh {
    federation: LocalFederation,
    east: LabCluster,
    west: LabCluster,
    address: SocketAddr,
    _application: AbortOnDropHandle<()>,
}

async fn serve(address: SocketAddr, router: Router) -> Result<AbortOnDropHandle<()>> {
    let listener = TcpListener::bind(address).await?;
    Ok(AbortOnDropHandle::new(tokio::spawn(async move { axum::serve(listener, router).await.unwrap() })))
}

impl Mesh {
    /// The application fails `/broken`, and every other request for `/flaky`. It breaks off the body of `/truncated`.
    async fn start(lab: &LocalLab, options: &[&str]) -> Result<Self> {
        let federation = LocalFederation::of(lab, 1).await?;
        let spec = |name, block| LabClusterSpec {
            agent: options.iter().map(ToString::to_string).collect(),
            ..LabClusterSpec::new(name, block)
        };
        let (mut east, mut west) = tokio::try_join!(
            LabCluster::enrol(&federation, lab, spec("east", 1).without_gateway()),
            LabCluster::enrol(&federation, lab, spec("west", 3)),
        )?;
        let (pod, works) = (fixture::server_pod(lab, &west, "cart", 1), Arc::new(AtomicBool::new(false)));
        let flaky = async move || {
            if works.fetch_not(Ordering::Relaxed) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
        };
        let router = Router::new().route("/", get(async || "ok")).route("/flaky", get(flaky));
        let router = router.route("/broken", get(async || StatusCode::INTERNAL_SERVER_ERROR));
        let truncated = async || {
            let failure = stream::once(sleep(Duration::from_millis(30))).map(|()| Err(std::fmt::Error));
            Body::from_stream(stream::iter([Ok("half")]).chain(failure))
        };
        let router = router.route("/truncated", get(truncated));
        let application = serve((pod.address, APP_PORT).into(), router).await?;
        tokio::try_join!(west.start_pod(pod), fixture::start_caller(lab, &mut east, &["cart"]))?;
        west.add_endpoint("cart", "cart-1", APP_PORT)?;
        fixture::export(&west, "cart")?;
        east.apply("shop.cart.route", ROUTE)?;
        let address = fixture::wait_until_callable(east.pod("caller")?, "cart").await?;
        federation.sealane(&["wait", "httproute/shop/cart"]).await?;
        Ok(Mesh { federation, east, west, address, _application: application })
    }

    /// Runs `sealane`, and returns whether it succeeded, and all that it printed.
    async fn run(&self, lab: &LocalLab, arguments: &[&str]) -> Result<(bool, String)> {
        let context = self.federation.context.to_string_lossy();
        let output = lab.launcher().output(&[&["--context", &context], arguments].concat()).await?;
        Ok((output.status.success(), String::from_utf8([output.stdout, output.stderr].concat())?))
    }

    fn call_steadily(&self, paths: [&'static str; 2]) -> AbortOnDropHandle<()> {
        let address = self.address;
        AbortOnDropHandle::new(tokio::spawn(async move {
            for path in paths.iter().cycle() {
                drop(http::get(address, path).await);
                sleep(Duration::from_millis(50)).await;
            }
        }))
    }

    async fn tap(&self, filters: &[&str]) -> Result<Vec<TappedRequest>> {
        let lines = self
            .federation
            .sealane(&[&["tap", "shop/cart", "-o", "json", "--duration", "30s"], filters].concat())
            .await?;
        ensure!(!lines.contains("secret"), "{lines}");
        lines.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
    }
}

#[test]
fn failing_requests_show_in_stat_tap_status_and_the_access_log() {
    in_lab(async |lab| {
        let mut mesh = Mesh::start(lab, &["--allow-tap", "--access-log", "failures"]).await?;
        let _traffic = mesh.call_steadily(["/", "/broken?token=secret"]);
        let tapped = mesh.tap(&["--failures", "--count", "30"]).await?;
        for side in [CallSide::Calling, CallSide::Called] {
            let one = tapped
                .iter()
                .find(|one| one.side == side)
                .with_context(|| format!("{side:?}: {tapped:?}"))?;
            let ends = [&one.from_cluster, &one.from_workload, &one.to_cluster, &one.backend];
            ensure!(ends == ["east", "shop/caller", "west", "shop/cart"] && one.encrypted, "{one:?}");
        }
        ensure!(tapped.iter().all(|one| one.path == "/broken" && one.status == Some(500)), "{tapped:?}");
        let history = mesh.federation.sealane(&["history", "--service", "shop/cart"]).await?;
        ensure!(history.contains("the requests of shop/cart were tapped"), "{history}");
        for pod in [mesh.east.pod("caller")?, mesh.west.pod("cart-1")?] {
            let log = pod.sidecar.as_ref().context("no sidecar")?.log_text();
            let lines: Vec<Value> = log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
            let is_logged = |path: &str| {
                lines.iter().any(|line| line["path"] == path && line["status"].as_u64() > Some(0))
            };
            ensure!(is_logged("/broken") && !log.contains("secret"), "{log}");
            ensure!(lines.iter().all(|line| line["status"] != 200), "{log}");
        }
        check_verdicts(lab, &mesh).await?;
        check_tap_rights(lab, &mut mesh).await
    });
}

#[test]
fn truncated_responses_fail_in_status_and_in_check() {
    in_lab(async |lab| {
        let mesh = Mesh::start(lab, &[]).await?;
        let _traffic = mesh.call_steadily(["/", "/truncated"]);
        wait::until_true("check has the verdict of status", WAIT_TIMEOUT, async || {
            let (is_success, text) = mesh.run(lab, &["check", "shop/cart", "--from", "east"]).await?;
            ensure!(!is_success && text.contains("high-error-rate"), "{text}");
            Ok(mesh.run(lab, &["status"]).await?.1.contains("a response that breaks"))
        })
        .await
        .map(drop)
    });
}

async fn check_verdicts(lab: &LocalLab, mesh: &Mesh) -> Result<()> {
    wait::until_true("every command has the verdict", WAIT_TIMEOUT, async || {
        let commands: [&[&str]; 4] = [
            &["status"],
            &["services"],
            &["explain", "shop/cart", "--from", "east"],
            &["check", "shop/cart", "--from", "east"],
        ];
        for command in commands {
            let (is_success, text) = mesh.run(lab, command).await?;
            ensure!(text.contains("high-error-rate") && text.contains("shop/cart-1 ("), "{text}");
            ensure!(!is_success || command[0] != "check", "{text}");
        }
        let stat: Requests =
            serde_json::from_str(&mesh.federation.sealane(&["stat", "--by", "route", "-o", "json"]).await?)?;
        let row = stat
            .rows
            .iter()
            .find(|row| row.labels.route.as_deref() == Some("shop/cart"))
            .context("no row")?;
        ensure!(row.encrypted && (0.4..0.6).contains(&row.stats.success_rate), "{row:?}");
        let details: ServiceRequests = mesh.federation.client()?.get("requests/shop/cart").await?;
        ensure!(details.routing_objects.len() == 1 && details.pods.len() == 1, "{details:?}");
        Ok(!details.points.is_empty())
    })
    .await?;
    Ok(())
}

async fn check_tap_rights(lab: &LocalLab, mesh: &mut Mesh) -> Result<()> {
    let reader = lab.path().join("reader").to_string_lossy().into_owned();
    mesh.federation.sealane(&["reader", "create", "anna", "--out", &reader]).await?;
    let refusal =
        lab.launcher().output(&["--context", &reader, "tap", "shop/cart", "--duration", "9s"]).await?;
    ensure!(String::from_utf8(refusal.stderr)?.contains("only administrators"), "a reader may tap");
    let policy = "apiVersion: sealane.dev/v1alpha1\nkind: AccessPolicy\nmetadata: {name: none, namespace: shop}\n\
                  spec: {rules: [{clusters: [west]}]}\n";
    mesh.west.apply("shop.none.policy", policy)?;
    wait::until_true("the tap has both ends' reasons", WAIT_TIMEOUT, async || {
        let tapped = mesh.tap(&["--failures", "--count", "40"]).await?;
        let has = |side, text: &str| tapped.iter().any(|one| one.side == side && one.reason.contains(text));
        ensure!(has(CallSide::Calling, "refuses") && has(CallSide::Called, "shop/none"), "{tapped:?}");
        let (_, text) = mesh.run(lab, &["check", "shop/cart", "--from", "east"]).await?;
        ensure!(text.contains("denied this caller") && text.contains("shop/none"), "{text}");
        Ok(true)
    })
    .await?;
    Ok(())
}

/// Sends a request that is retried once, and checks the spans that arrive at `receiver`.
async fn check_trace(lab: &LocalLab, endpoint: SocketAddr, receiver: SocketAddr) -> Result<()> {
    let batches = Arc::new(Mutex::new(Vec::<Value>::new()));
    let received = Arc::clone(&batches);
    let store = async move |Json(batch): Json<Value>| {
        received.lock().unwrap().push(batch);
        Json(json!({}))
    };
    let _receiver = serve(receiver, Router::new().route("/v1/traces", post(store))).await?;
    let mesh =
        Mesh::start(lab, &["--otlp-endpoint", &format!("http://{endpoint}"), "--trace-percent", "100"])
            .await?;
    let (is_success, refusal) = mesh.run(lab, &["tap", "shop/cart", "--duration", "9s"]).await?;
    ensure!(!is_success && refusal.contains("--allow-tap"), "taps are on by default: {refusal}");
    let history = mesh.federation.sealane(&["history", "--service", "shop/cart"]).await?;
    ensure!(!history.contains("were tapped"), "a refused tap is recorded: {history}");
    ensure!(http::get(mesh.address, "/flaky?token=secret").await?.status == 200, "the retry failed");
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let attribute = |of: &Value, key: &str| {
        let value =
            items(&of["attributes"]).into_iter().find(|one| one["key"] == key).unwrap_or_default()["value"]
                .take();
        value["stringValue"].as_str().or(value["intValue"].as_str()).unwrap_or_default().to_owned()
    };
    wait::until_true("the trace is complete", WAIT_TIMEOUT, async || {
        let mut spans = Vec::new();
        for resource in batches.lock().unwrap().iter().flat_map(|batch| items(&batch["resourceSpans"])) {
            let cluster = attribute(&resource["resource"], "k8s.cluster.name");
            let all = items(&resource["scopeSpans"]).into_iter().flat_map(|scope| items(&scope["spans"]));
            spans.extend(all.map(|span| (cluster.clone(), span)));
        }
        let flaky = spans
            .iter()
            .find(|(_, span)| attribute(span, "url.path") == "/flaky")
            .context("no span")?
            .1
            .clone();
        spans.retain(|(_, span)| span["traceId"] == flaky["traceId"]);
        let depth = |span: &Value| {
            let parent = |span: &&Value| {
                spans.iter().map(|(_, other)| other).find(|other| other["spanId"] == span["parentSpanId"])
            };
            std::iter::successors(parent(&span), parent).count()
        };
        let line = |(cluster, span): &(String, Value)| {
            format!("{} {cluster} {}", depth(span), attribute(span, "http.response.status_code"))
        };
        let mut lines: Vec<String> = spans.iter().map(line).collect();
        lines.sort();
        ensure!(
            lines == ["0 east 200", "1 east 200", "1 east 503", "1 west 200", "1 west 503"],
            "{lines:?} of {spans:?}"
        );
        ensure!(!format!("{spans:?}").contains("secret"), "{spans:?}");
        Ok(true)
    })
    .await?;
    Ok(())
}

#[test]
fn one_trace_has_the_caller_each_attempt_and_the_called_proxy() {
    in_lab(async |lab| {
        let receiver = lab.socket(5, 1, 4318);
        check_trace(lab, receiver, receiver).await
    });
}

/// The OpenTelemetry Collector parses the spans, and passes them on to the test.
#[test]
fn opentelemetry_collector_accepts_the_trace() {
    if let Some(reason) = tools::missing(&[&tools::OTEL_COLLECTOR]) {
        return skip("opentelemetry_collector_accepts_the_trace", &reason);
    }
    let program = DebianProgram { binary: tools::OTEL_COLLECTOR.path().unwrap(), environment: Vec::new() };
    in_lab(async |lab| {
        let [endpoint, receiver] = [1, 2].map(|host| lab.socket(5, host, 4318));
        let config = json!({
            "receivers": {"otlp": {"protocols": {"http": {"endpoint": endpoint}}}},
            "exporters": {"otlp_http": {"endpoint": format!("http://{receiver}"), "encoding": "json", "compression": "none"}},
            "service": {
                "telemetry": {"metrics": {"level": "none"}},
                "pipelines": {"traces": {"receivers": ["otlp"], "exporters": ["otlp_http"]}},
            },
        });
        let _collector =
            server::start(lab, &program, "otelcol", &["--config", &format!("yaml:{config}")], endpoint)
                .await?;
        check_trace(lab, endpoint, receiver).await
    });
}
