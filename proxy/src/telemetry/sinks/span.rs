//! The spans of a request in OTLP's JSON encoding, with OpenTelemetry's attribute names.

use super::span_conventions::SpanMeaning;
use super::trace_context::SpanContext;
use super::{CompletedRequest, RetriedAttempt};
use crate::telemetry::requests::RequestStatus;
use sealane_core::diagnostics::summary::ConnectionSide;
use serde::{Serialize, Serializer};
use std::time::{SystemTime, UNIX_EPOCH};

const SPAN_KIND_SERVER: u8 = 2;
const SPAN_KIND_CLIENT: u8 = 3;
const STATUS_ERROR: u8 = 2;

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
    write_span(request, context, detail.began, &last, None, out)?;
    if !detail.retried.is_empty() {
        let mut began = detail.began;
        for (resends, attempt) in (0..).zip(detail.retried.iter().chain([&last])) {
            write_span(request, context.child(), began.min(attempt.ended), attempt, Some(resends), out)?;
            began = attempt.ended;
        }
    }
    Ok(())
}

fn write_span(
    request: &CompletedRequest,
    context: SpanContext,
    began: SystemTime,
    end: &RetriedAttempt,
    resends: Option<u64>,
    out: &mut Vec<u8>,
) -> serde_json::Result<()> {
    let (CompletedRequest { detail, edge, .. }, RequestStatus { http, grpc, .. }) = (request, end.status);
    let is_client = edge.side == ConnectionSide::Calling;
    let meaning = SpanMeaning::of(detail, edge.side, end.status);
    let (scheme, server) = match &detail.ingress {
        Some(ingress) => (ingress.scheme, ingress.host.clone()),
        None => ("http", format!("{}.{}", edge.service.name, edge.service.namespace)),
    };
    let (backend, client) = (edge.backend.to_string(), detail.client());
    let url = is_client.then(|| format!("{scheme}://{server}:{}{}", detail.port, detail.path));
    let attributes = [
        ("http.request.method", text(meaning.http_method)),
        (
            "http.request.method_original",
            text(&detail.method).filter(|_| detail.method != meaning.http_method),
        ),
        ("url.full", url.as_deref().and_then(text)),
        ("url.scheme", text(scheme)),
        ("url.path", text(&detail.path)),
        ("client.address", text(&client)),
        ("server.address", text(&server)),
        ("server.port", Some(AttributeValue::IntValue(detail.port.into()))),
        ("http.response.status_code", (http > 0).then_some(AttributeValue::IntValue(http.into()))),
        ("http.request.resend_count", resends.filter(|count| *count > 0).map(AttributeValue::IntValue)),
        ("rpc.system.name", meaning.rpc_method.and(text("grpc"))),
        ("rpc.method", meaning.rpc_method.and_then(text)),
        ("rpc.method_original", meaning.rpc_method_original.and_then(text)),
        ("rpc.status_code", meaning.rpc_status.and_then(text)),
        ("rpc.grpc.status_code", grpc.map(|code| AttributeValue::IntValue(code.into()))),
        ("error.type", meaning.error_type.as_deref().and_then(text)),
        ("sealane.outcome", text(end.status.class().as_str())),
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
        name: meaning.name,
        kind: if is_client { SPAN_KIND_CLIENT } else { SPAN_KIND_SERVER },
        start_time_unix_nano: nanos(began),
        end_time_unix_nano: nanos(end.ended),
        attributes: Attributes(&attributes),
        status: meaning.error_type.is_some().then_some(OtlpStatus { code: STATUS_ERROR, message }),
    };
    if !out.ends_with(b"[") {
        out.push(b',');
    }
    serde_json::to_writer(out, &span)
}
