//! Tests the proxies' spans with the OpenTelemetry Collector.

use sealane_lab::fixtures::telemetry::check_trace;
use sealane_tests::third_party::debian::DebianProgram;
use sealane_tests::third_party::server;
use sealane_tests::{in_lab, skip, tools};
use serde_json::json;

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
