//! The trace headers that an application gets from a caller's proxy that samples every request.

use super::*;
use sealane_proto::agent::v1::{ProxyWelcome, Telemetry};

const TRACE: &str = "0123456789abcdef0123456789abcdef";
const CALLER: &str = "00000000000000ff";

/// Sends each case's header lines, and compares those that arrive. `TRACE` and `CALLER` stand for the constants, `PROXY` for the
/// proxy's span id, and `NEW` for a trace id that the proxy made.
async fn assert_forwarded(cases: &[(&str, &str)]) {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let telemetry = Telemetry {
        otlp_endpoint: "http://127.0.0.1:1".to_owned(),
        trace_per_million: 1_000_000,
        ..Telemetry::default()
    };
    mesh.chain
        .client
        .context
        .metrics
        .sinks
        .configure(&ProxyWelcome { telemetry: Some(telemetry), ..ProxyWelcome::default() });
    for (sent, expected) in cases {
        let lines = sent.replace("TRACE", TRACE).replace("CALLER", CALLER);
        let _client = mesh.send(&format!("GET / HTTP/1.1|{lines}||")).await;
        let mut server = app.expect("GET / HTTP/1.1|").await;
        let head = within("the headers", server.read_head()).await.unwrap();
        let mut seen = head.trim_end().replace("\r\n", "|").replace(TRACE, "TRACE").replace(CALLER, "CALLER");
        if let Some((_, ids)) = head.split_once("traceparent: 00-") {
            seen = seen.replace(&ids[..32], "NEW").replace(&ids[33..49], "PROXY");
        }
        assert_eq!(seen, *expected, "{sent}");
        server.send("HTTP/1.1 204 No Content|Connection: close||").await;
    }
}

#[tokio::test]
async fn single_b3_header_is_continued() {
    assert_forwarded(&[
        ("b3: TRACE-CALLER-1", "traceparent: 00-TRACE-PROXY-01|b3: TRACE-PROXY-1-CALLER"),
        ("b3: TRACE-CALLER", "traceparent: 00-TRACE-PROXY-01|b3: TRACE-PROXY-1-CALLER"),
        ("b3: CALLER-CALLER-d", "traceparent: 00-0000000000000000CALLER-PROXY-01|b3: CALLER-PROXY-d-CALLER"),
        ("b3: 1", "traceparent: 00-NEW-PROXY-01|b3: NEW-PROXY-1"),
        ("b3: 0", "b3: 0"),
    ])
    .await;
}

#[tokio::test]
async fn multiple_b3_headers_are_continued() {
    assert_forwarded(&[
        (
            "X-B3-TraceId: TRACE|X-B3-SpanId: CALLER|X-B3-ParentSpanId: 0000000000000001|X-B3-Sampled: 1",
            "traceparent: 00-TRACE-PROXY-01|X-B3-TraceId: TRACE|X-B3-SpanId: PROXY|X-B3-ParentSpanId: CALLER|X-B3-Sampled: 1",
        ),
        ("X-B3-Flags: 1", "X-B3-Flags: 1|traceparent: 00-NEW-PROXY-01|X-B3-TraceId: NEW|X-B3-SpanId: PROXY"),
        ("X-B3-Sampled: 0", "X-B3-Sampled: 0"),
    ])
    .await;
}

#[tokio::test]
async fn unknown_trace_flags_are_cleared() {
    assert_forwarded(&[("traceparent: 00-TRACE-CALLER-ff", "traceparent: 00-TRACE-PROXY-03")]).await;
}

#[tokio::test]
async fn tracestate_stays_only_with_its_traceparent() {
    assert_forwarded(&[
        ("tracestate: a=b|traceparent: 00-TRACE-CALLER-01", "tracestate: a=b|traceparent: 00-TRACE-PROXY-01"),
        ("tracestate: a=b|traceparent: invalid", "traceparent: 00-NEW-PROXY-01"),
        ("tracestate: a=b", "traceparent: 00-NEW-PROXY-01"),
    ])
    .await;
}
