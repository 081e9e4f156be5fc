//! The spans of a request in OTLP's JSON encoding, with OpenTelemetry's attribute names.

use super::trace_context::SpanContext;
use super::{CompletedRequest, RetriedAttempt};
use crate::telemetry::requests::RequestStatus;
use sealane_core::diagnostics::requests::RequestOutcome;
use sealane_core::diagnostics::summary::ConnectionSide;
use serde::{Serialize, Serializer};
use std::time::{SystemTime, UNIX_EPOCH};

const SPAN_KIND_SERVER: u8 = 2;
const SPAN_KIND_CLIENT: u8 = 3;
const STATUS_ERROR: u8 = 2;
/// The methods that OpenTelemetry names. Others are `_OTHER`.
const KNOWN_METHODS: [&str; 10] =
    ["GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PATCH", "CONNECT", "TRACE", "QUERY"];

/// The value of an attribute.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum AttributeValue<'a> {
    StringValue(&'a str),
    #[serde(serialize_with = "as_text")]
    IntValue(u64),
}

/// OTLP writes a 64-bit number as a string.
fn as_text<S: Serializer>(number: &impl std::fmt::Display, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(number)
}

/// The value of a text attribute; `None` if it is empty.
pub(super) fn text(text: &str) -> Option<AttributeValue<'_>> {
    (!text.is_empty()).then_some(AttributeValue::StringValue(text))
}

/// Attributes by key. Those without a value are left out.
pub(super) struct Attributes<'a>(pub(super) &'a [(&'a str, Option<AttributeValue<'a>>)]);

impl Serialize for Attributes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct KeyValue<'a> {
            key: &'a str,
            value: &'a AttributeValue<'a>,
        }
        serializer.collect_seq(
            self.0.iter().filter_map(|(key, value)| Some(KeyValue { key, value: value.as_ref()? })),
        )
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct OtlpSpan<'a> {
    trace_id: String,
    span_id: String,
    parent_span_id: String,
    name: &'a str,
    kind: u8,
    #[serde(serialize_with = "as_text")]
    start_time_unix_nano: u128,
    #[serde(serialize_with = "as_text")]
    end_time_unix_nano: u128,
    attributes: Attributes<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<OtlpStatus<'a>>,
}

#[derive(Serialize)]
struct OtlpStatus<'a> {
    code: u8,
    message: &'a str,
}

/// Appends the span of a request to an open JSON array. After a retry, each attempt gets a child span too.
pub(super) fn write_spans(request: &CompletedRequest, out: &mut Vec<u8>) -> serde_json::Result<()> {
    let detail = &request.detail;
    let Some(context) = detail.span else { return Ok(()) };
    let ended = detail.began + request.duration;
    let last = RetriedAttempt { ended, status: request.status, address: request.address.clone() };
    write_span(request, context, (detail.began, &last), None, out)?;
    if !detail.retried.is_empty() {
        let mut began = detail.began;
        for (resends, attempt) in (0..).zip(detail.retried.iter().chain([&last])) {
            write_span(request, context.child(), (began.min(attempt.ended), attempt), Some(resends), out)?;
            began = attempt.ended;
        }
    }
    Ok(())
}

fn write_span(
    request: &CompletedRequest,
    context: SpanContext,
    (began, end): (SystemTime, &RetriedAttempt),
    resends: Option<u64>,
    out: &mut Vec<u8>,
) -> serde_json::Result<()> {
    let (CompletedRequest { detail, edge, .. }, RequestStatus { http, grpc, .. }) = (request, end.status);
    let is_client = edge.side == ConnectionSide::Calling;
    let method = KNOWN_METHODS.into_iter().find(|known| *known == detail.method);
    // OpenTelemetry counts 4xx as an error of a client's span only.
    let is_error = end.status.class() != RequestOutcome::Success || is_client && http >= 400;
    let error_type = match (http, grpc) {
        _ if !is_error => String::new(),
        (0, _) => "no_response".to_owned(),
        (_, Some(code)) => format!("grpc_{code}"),
        _ => http.to_string(),
    };
    let (server, backend) =
        (format!("{}.{}", edge.service.name, edge.service.namespace), edge.backend.to_string());
    let attributes = [
        ("http.request.method", text(method.unwrap_or("_OTHER"))),
        ("url.scheme", text("http")),
        ("url.path", text(&detail.path)),
        ("server.address", text(&server)),
        ("http.response.status_code", (http > 0).then_some(AttributeValue::IntValue(http.into()))),
        ("http.request.resend_count", resends.filter(|count| *count > 0).map(AttributeValue::IntValue)),
        ("rpc.grpc.status_code", grpc.map(|code| AttributeValue::IntValue(code.into()))),
        ("error.type", text(&error_type)),
        ("sealane.backend", text(&backend)),
        ("sealane.route", text(&edge.route)),
        ("sealane.upstream", text(&end.address)),
        ("sealane.peer.cluster", text(request.peer_cluster())),
        ("sealane.peer.workload", text(&edge.peer_workload)),
    ];
    let nanos = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    let message = if resends.is_none() { detail.reason.as_str() } else { "" };
    let span = OtlpSpan {
        trace_id: context.trace_id(),
        span_id: format!("{:016x}", context.id),
        parent_span_id: context.parent.map(|id| format!("{id:016x}")).unwrap_or_default(),
        name: method.unwrap_or("HTTP"),
        kind: if is_client { SPAN_KIND_CLIENT } else { SPAN_KIND_SERVER },
        start_time_unix_nano: nanos(began),
        end_time_unix_nano: nanos(end.ended),
        attributes: Attributes(&attributes),
        status: is_error.then_some(OtlpStatus { code: STATUS_ERROR, message }),
    };
    if !out.ends_with(b"[") {
        out.push(b',');
    }
    serde_json::to_writer(out, &span)
}
