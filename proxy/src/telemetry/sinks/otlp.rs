//! Sends spans to a collector, as OTLP over HTTP. A batch that fails is dropped.

use super::span::{Attributes, text, write_spans};
use super::{CompletedRequest, RequestSinks};
use anyhow::{Context, Result, ensure};
use http::header::{CONTENT_TYPE, HOST};
use http::{Request, Uri};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use sealane_core::identity::SpiffeId;
use sealane_runtime::egress::{Egress, EgressTarget};
use serde_json::json;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The most requests whose spans wait. Further ones are dropped.
const MAX_QUEUED_REQUESTS: usize = 1024;
/// How long a batch collects spans.
const BATCH_DELAY: Duration = Duration::from_millis(500);
/// Requests share the exporter's thread, and must not wait for a whole batch to be encoded.
const REQUESTS_PER_YIELD: usize = 16;
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The traced requests that wait for the exporter.
#[derive(Debug, Default)]
pub(super) struct SpanQueue {
    requests: Mutex<Vec<CompletedRequest>>,
    is_filled: Notify,
}

impl SpanQueue {
    /// Queues a request; false if it is dropped.
    pub(super) fn push(&self, request: CompletedRequest) -> bool {
        let mut requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
        if requests.is_empty() {
            self.is_filled.notify_one();
        }
        (requests.len() < MAX_QUEUED_REQUESTS).then(|| requests.push(request)).is_some()
    }

    async fn next_batch(&self) -> Vec<CompletedRequest> {
        self.is_filled.notified().await;
        sleep(BATCH_DELAY).await;
        std::mem::take(&mut *self.requests.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Exports the queued spans, forever. `mark` is the packet mark of the proxy's own connections.
pub(crate) async fn run_exporter(sinks: &RequestSinks, own_id: impl Fn() -> SpiffeId, mark: Option<u32>) {
    let mut is_failing = false;
    loop {
        let batch = sinks.spans.next_batch().await;
        let settings = sinks.settings.load_full();
        let endpoint = &settings.telemetry.otlp_endpoint;
        let id = own_id();
        let export = async { post(endpoint, encode(id, &settings.cluster, &batch).await?, mark).await };
        // Box the future, so that a proxy without traces does not keep its memory.
        let result = timeout(EXPORT_TIMEOUT, Box::pin(export)).await;
        let result = result.context("it did not answer in time").flatten();
        match &result {
            Ok(()) if is_failing => tracing::info!(endpoint, "the collector accepts spans again"),
            Ok(()) => {}
            Err(error) => {
                sinks.record_dropped("traces", batch.len());
                if !is_failing {
                    tracing::warn!(
                        endpoint,
                        error = format!("{error:#}"),
                        "cannot send spans to the collector: dropping them"
                    );
                }
            }
        }
        is_failing = result.is_err();
    }
}

async fn encode(id: SpiffeId, cluster: &str, batch: &[CompletedRequest]) -> Result<Bytes> {
    let (namespace, name) = id.workload_name().unwrap_or(("", "sealane-gateway"));
    let resource = json!({"attributes": Attributes(&[
        ("service.name", text(name)),
        ("service.namespace", text(namespace)),
        ("k8s.cluster.name", text(cluster)),
    ])});
    let scope = json!({"name": "sealane-proxy", "version": env!("CARGO_PKG_VERSION")});
    let mut body =
        format!(r#"{{"resourceSpans":[{{"resource":{resource},"scopeSpans":[{{"scope":{scope},"spans":["#)
            .into_bytes();
    for requests in batch.chunks(REQUESTS_PER_YIELD) {
        requests.iter().try_for_each(|request| write_spans(request, &mut body))?;
        tokio::task::yield_now().await;
    }
    body.extend(b"]}]}]}");
    Ok(body.into())
}

async fn post(endpoint: &str, body: Bytes, mark: Option<u32>) -> Result<()> {
    let uri: Uri = endpoint.parse()?;
    let target = EgressTarget::from_uri(&uri).context("the URL has no host")?;
    let stream = Egress::default().connect(&target, mark).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let request =
        Request::post(uri.path()).header(HOST, target.to_string()).header(CONTENT_TYPE, "application/json");
    let response = sender.send_request(request.body(Full::new(body))?);
    let response = tokio::select! {
        biased;
        response = response => response?,
        Err(error) = connection => return Err(error.into()),
    };
    ensure!(response.status().is_success(), "it answered {}", response.status());
    Ok(())
}
