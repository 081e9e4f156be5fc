//! W3C trace context, and the spans of a request in OTLP's JSON encoding, with OpenTelemetry's attribute names.

use super::{CompletedRequest, RetriedAttempt};
use crate::telemetry::requests::RequestStatus;
use sealane_core::diagnostics::requests::RequestOutcome;
use sealane_core::diagnostics::summary::ConnectionSide;
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};

const SAMPLED_FLAG: u8 = 1;
const SPAN_KIND_SERVER: u8 = 2;
const SPAN_KIND_CLIENT: u8 = 3;
const STATUS_ERROR: u8 = 2;
/// The methods that OpenTelemetry names. Others are `_OTHER`.
const KNOWN_METHODS: [&str; 10] =
    ["GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PATCH", "CONNECT", "TRACE", "QUERY"];

/// The identity of a sampled span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SpanContext {
    trace: u128,
    parent: Option<u64>,
    id: u64,
    flags: u8,
}

fn new_span_id() -> u64 {
    rand::random_range(1..=u64::MAX)
}

/// The trace id, the parent id and the flags of a valid `traceparent`.
fn parse(header: &[u8]) -> Option<(u128, u64, u8)> {
    let mut parts = str::from_utf8(header).ok()?.split('-');
    let mut hex = |digits: usize| {
        let is_hex = |part: &&str| {
            part.len() == digits && part.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
        };
        u128::from_str_radix(parts.next().filter(is_hex)?, 16).ok()
    };
    let (version, trace, parent, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
    // A later version may append fields.
    let is_valid = version != 0xff && trace != 0 && parent != 0 && (version > 0 || parts.next().is_none());
    is_valid.then_some((trace, parent as u64, flags as u8))
}

impl SpanContext {
    /// The span of a request; `None` if it is not sampled. A valid context decides that, and otherwise `starts_trace` does.
    pub(super) fn new(traceparent: Option<&[u8]>, starts_trace: impl FnOnce() -> bool) -> Option<Self> {
        let (trace, parent, flags) = match traceparent.and_then(parse) {
            Some((trace, parent, flags)) if flags & SAMPLED_FLAG != 0 => (trace, Some(parent), flags),
            None if starts_trace() => (rand::random_range(1..=u128::MAX), None, SAMPLED_FLAG),
            _ => return None,
        };
        Some(SpanContext { trace, parent, id: new_span_id(), flags })
    }

    pub(super) fn trace_id(&self) -> String {
        format!("{:032x}", self.trace)
    }

    pub(super) fn traceparent(&self) -> String {
        format!("00-{:032x}-{:016x}-{:02x}", self.trace, self.id, self.flags)
    }
}

/// OTLP's attributes. Null and empty values are left out.
pub(super) fn attributes<'a>(pairs: impl IntoIterator<Item = (&'a str, Value)>) -> Vec<Value> {
    let attribute = |(key, value): (&str, Value)| match value {
        Value::String(text) if !text.is_empty() => Some(json!({"key": key, "value": {"stringValue": text}})),
        Value::Number(number) => Some(json!({"key": key, "value": {"intValue": number.to_string()}})),
        _ => None,
    };
    pairs.into_iter().filter_map(attribute).collect()
}

/// The span of a request. After a retry, each attempt gets a child span too.
pub(super) fn spans(request: &CompletedRequest) -> Vec<Value> {
    let (detail, mut spans) = (&request.detail, Vec::new());
    let Some(context) = detail.span else { return spans };
    let ended = detail.began + request.duration;
    let last = RetriedAttempt { ended, status: request.status, address: request.address.clone() };
    spans.push(span(request, context, detail.began, &last, None));
    if !detail.retried.is_empty() {
        let mut began = detail.began;
        for (resends, attempt) in detail.retried.iter().chain([&last]).enumerate() {
            let child = SpanContext { parent: Some(context.id), id: new_span_id(), ..context };
            spans.push(span(request, child, began.min(attempt.ended), attempt, Some(resends)));
            began = attempt.ended;
        }
    }
    spans
}

fn span(
    request: &CompletedRequest,
    context: SpanContext,
    began: SystemTime,
    end: &RetriedAttempt,
    resends: Option<usize>,
) -> Value {
    let (CompletedRequest { detail, edge, .. }, RequestStatus { http, grpc }) = (request, end.status);
    let is_client = edge.side == ConnectionSide::Calling;
    let method = KNOWN_METHODS.into_iter().find(|known| *known == detail.method);
    // OpenTelemetry counts 4xx as an error of a client's span only.
    let is_error = end.status.outcome() != RequestOutcome::Success || is_client && http >= 400;
    let error_type = is_error.then(|| match (http, grpc) {
        (0, _) => "no_response".to_owned(),
        (_, Some(code)) => format!("grpc_{code}"),
        _ => http.to_string(),
    });
    let attributes = attributes([
        ("http.request.method", json!(method.unwrap_or("_OTHER"))),
        ("url.scheme", json!("http")),
        ("url.path", json!(detail.path)),
        ("server.address", json!(format!("{}.{}", edge.service.name, edge.service.namespace))),
        ("http.response.status_code", json!((http > 0).then_some(http))),
        ("http.request.resend_count", json!(resends.filter(|count| *count > 0))),
        ("rpc.grpc.status_code", json!(grpc)),
        ("error.type", json!(error_type)),
        ("sealane.backend", json!(edge.backend.to_string())),
        ("sealane.route", json!(edge.route)),
        ("sealane.upstream", json!(end.address)),
        ("sealane.peer.cluster", json!(request.peer_cluster())),
        ("sealane.peer.workload", json!(edge.peer_workload)),
    ]);
    let nanos = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().to_string();
    let message = if resends.is_none() { detail.reason.as_str() } else { "" };
    json!({
        "traceId": context.trace_id(),
        "spanId": format!("{:016x}", context.id),
        "parentSpanId": context.parent.map(|id| format!("{id:016x}")).unwrap_or_default(),
        "name": method.unwrap_or("HTTP"),
        "kind": if is_client { SPAN_KIND_CLIENT } else { SPAN_KIND_SERVER },
        "startTimeUnixNano": nanos(began),
        "endTimeUnixNano": nanos(end.ended),
        "attributes": attributes,
        "status": if is_error { json!({"code": STATUS_ERROR, "message": message}) } else { json!({}) },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn a_valid_context_decides_the_sampling_and_an_invalid_one_is_replaced() {
        let parent =
            |header: String| SpanContext::new(Some(header.as_bytes()), || true).map(|span| span.parent);
        assert_eq!(parent(format!("00-{TRACE}-00000000000000ff-03")), Some(Some(255)));
        assert_eq!(parent(format!("01-{TRACE}-00000000000000ff-01-more")), Some(Some(255)));
        assert_eq!(parent(format!("00-{TRACE}-00000000000000ff-00")), None);
        for rest in [
            "0000000000000000-01",
            "00000000000000FF-01",
            "+0000000000000ff-01",
            "00000000000000ff-01-more",
            "ff",
        ] {
            assert_eq!(parent(format!("00-{TRACE}-{rest}")), Some(None), "{rest}");
        }
        assert_eq!(SpanContext::new(None, || false), None);
    }
}
