//! Follows outside requests in the access log, a trace, `stat` and the graph.

use anyhow::{Context, Result, ensure};
use sealane_api::requests::Requests;
use sealane_demo::harness::ingress::{HOST, HTTP_PORT, LocalIngress};
use sealane_demo::harness::{LocalFederation, LocalLab, wait};
use sealane_lab::WAIT_TIMEOUT;
use sealane_lab::fixtures::telemetry::{SpanReceiver, attribute};
use sealane_lab::ui_session::UiSession;
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

const CLIENT_TRACE: &str = "0123456789abcdef0123456789abcdef";
const WORKLOAD: &str = "shop/sealane-ingress-public";

/// Also returns the agent's options that log and trace every request.
pub(super) async fn start_receiver(lab: &LocalLab) -> Result<(SpanReceiver, Vec<String>)> {
    let address = lab.socket(8, 101, 4318);
    let options = format!("--access-log all --otlp-endpoint http://{address} --trace-percent 100");
    Ok((SpanReceiver::start(address).await?, options.split(' ').map(str::to_owned).collect()))
}

/// The client claims another address, and a trace of its own.
pub(super) async fn check_log_and_trace(gateway: &LocalIngress, receiver: &SpanReceiver) -> Result<()> {
    let mut stream = TcpStream::connect(gateway.socket(HTTP_PORT)).await?;
    let client = stream.local_addr()?.ip().to_string();
    let claims = format!("X-Forwarded-For: 192.0.2.7\r\ntraceparent: 00-{CLIENT_TRACE}-00000000000000ff-01");
    stream
        .write_all(format!("GET /observed HTTP/1.1\r\nHost: {HOST}\r\n{claims}\r\n\r\n").as_bytes())
        .await?;
    let proxy = gateway.proxy.as_ref().context("the proxy runs")?;
    let is_logged = async || {
        Ok(proxy
            .log_text()
            .lines()
            .filter(|line| line.contains("/observed"))
            .find_map(|line| serde_json::from_str::<Value>(line).ok()))
    };
    let (line, _) = wait::until("the request is in the access log", WAIT_TIMEOUT, is_logged).await?;
    let fields = ["client", "host", "backend"].map(|key| line[key].as_str().unwrap_or_default());
    ensure!(fields == [client.as_str(), HOST, "shop/cart-v2"] && line["trace_id"] != CLIENT_TRACE, "{line}");
    wait::until_true("the trace has the ingress and the called proxy", WAIT_TIMEOUT, async || {
        let mut spans = receiver.spans();
        spans.retain(|(_, span)| span["traceId"] == line["trace_id"]);
        let of = |name: &str| spans.iter().find(|(cluster, _)| cluster == name).map(|(_, span)| span);
        let (ingress, called) = of("east").zip(of("west")).with_context(|| format!("{spans:?}"))?;
        let expected = [client.clone(), format!("http://{HOST}:{HTTP_PORT}/observed")];
        ensure!(["client.address", "url.full"].map(|key| attribute(ingress, key)) == expected, "{ingress}");
        Ok(called["parentSpanId"] == ingress["spanId"])
    })
    .await
    .map(drop)
}

pub(super) async fn check_stat_and_graph(lab: &LocalLab, federation: &LocalFederation) -> Result<()> {
    let ui = UiSession::open(lab, federation).await?;
    wait::until_true("stat and the graph have the ingress as a caller", WAIT_TIMEOUT, async || {
        let output = federation.sealane(&["stat", "shop/cart-v2", "--by", "caller", "-o", "json"]).await?;
        let stat: Requests = serde_json::from_str(&output)?;
        let row = stat.rows.iter().find(|row| row.labels.from_workload.as_deref() == Some(WORKLOAD));
        ensure!(row.is_some_and(|row| row.encrypted && row.stats.success_rate > 0.0), "{output}");
        let page = ui.get("/ui/graph").await?;
        let mut edges = page.split("class=\"edge").skip(1).filter_map(|rest| rest.split("</title>").next());
        ensure!(edges.any(|edge| edge.contains(WORKLOAD) && edge.contains("shop/cart-v2")), "{page}");
        Ok(true)
    })
    .await
    .map(drop)
}
