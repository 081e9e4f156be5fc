//! The access log: one line of JSON for each request, on standard output.

use super::CompletedRequest;
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_core::text::escape_control;
use sealane_trust::clock;
use serde_json::{Value, json};
use std::io::Write;
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};

/// The lines that wait for a slow reader of standard output.
const MAX_QUEUED_LINES: usize = 4096;

/// The queue of the thread that writes the lines. The first line starts it.
#[derive(Debug, Default)]
pub(super) struct AccessLog(OnceLock<SyncSender<String>>);

impl AccessLog {
    /// Queues a line; false if it is dropped.
    pub(super) fn push(&self, line: String) -> bool {
        let start = || {
            let (sender, lines) = sync_channel::<String>(MAX_QUEUED_LINES);
            let write =
                move || lines.iter().try_for_each(|line| std::io::stdout().write_all(line.as_bytes()));
            if let Err(error) = std::thread::Builder::new().name("access-log".to_owned()).spawn(write) {
                tracing::error!(%error, "cannot start the access log's thread");
            }
            sender
        };
        self.0.get_or_init(start).try_send(line).is_ok()
    }
}

/// The line of a request. Fields without a value are left out.
pub(super) fn line(request: &CompletedRequest) -> String {
    let CompletedRequest { detail, edge, address, status, duration } = request;
    let mut line = json!({
        "time": clock::rfc3339(clock::now()),
        "direction": if edge.side == ConnectionSide::Calling { "outbound" } else { "inbound" },
        "service": edge.service.to_string(),
        "backend": edge.backend.to_string(),
        "route": edge.route,
        "workload": edge.workload,
        "peer_cluster": request.peer_cluster(),
        "peer_workload": edge.peer_workload,
        "tls": edge.is_encrypted,
        "upstream": address,
        "client": detail.client(),
        "host": detail.host(),
        "method": detail.method,
        "path": detail.path,
        "status": status.http,
        "grpc_status": status.grpc,
        "outcome": status.class().as_str(),
        "duration_ms": duration.as_micros() as f64 / 1000.0,
        "retries": detail.retried.len(),
        "reason": detail.reason,
        "audit": detail.audit,
        "trace_id": detail.span.as_ref().map(|span| span.trace_id()),
    });
    if let Value::Object(fields) = &mut line {
        fields.retain(|_, value| !value.is_null() && *value != "");
    }
    escape_control(line.to_string()) + "\n"
}
