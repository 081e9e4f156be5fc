//! Zipkin's B3 propagation: the single header `b3`, and the multiple headers `X-B3-*`.

use super::{CallerContext, ContextSource, SpanContext, parse_hex};
use sealane_http::HeaderEdit;
use sealane_route::matches::RouteRequest;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encoding {
    SingleHeader,
    MultipleHeaders,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SamplingState {
    Defer,
    Deny,
    Accept,
    Debug,
}

/// How the caller wrote its context. The next hop gets the same format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct B3Format {
    encoding: Encoding,
    /// 16 for a 64-bit trace id, or 32.
    trace_digits: usize,
    is_debug: bool,
}

/// The valid B3 context of a request. The single header has precedence.
pub(super) fn read(request: &impl RouteRequest) -> Option<CallerContext> {
    read_single_header(request).or_else(|| read_multiple_headers(request))
}

/// Of a repeated header, only the first value counts.
fn first_value(joined: &[u8]) -> &[u8] {
    joined.split(|byte| *byte == b',').next().unwrap_or_default()
}

fn read_single_header(request: &impl RouteRequest) -> Option<CallerContext> {
    let header = request.header("b3")?;
    let mut fields = first_value(&header).split(|byte| *byte == b'-');
    let (ids, state) = match (fields.next()?, fields.next()) {
        (state, None) => (None, Some(state)),
        // If the decision is deferred, the id of the caller's parent may be the third field.
        (trace, Some(span)) => (Some([trace, span]), fields.next().filter(|field| field.len() != 16)),
    };
    let state = match state {
        None => SamplingState::Defer,
        Some(b"0") => SamplingState::Deny,
        Some(b"1") => SamplingState::Accept,
        Some(b"d") => SamplingState::Debug,
        Some(_) => return None,
    };
    parse_context(Encoding::SingleHeader, ids, state)
}

fn read_multiple_headers(request: &impl RouteRequest) -> Option<CallerContext> {
    let (flags, sampled) = (request.header("x-b3-flags"), request.header("x-b3-sampled"));
    let state = match (flags.as_deref().map(first_value), sampled.as_deref().map(first_value)) {
        (Some(b"1"), _) => SamplingState::Debug,
        (_, Some(b"1" | b"true")) => SamplingState::Accept,
        (_, Some(b"0" | b"false")) => SamplingState::Deny,
        _ => SamplingState::Defer,
    };
    match request.header("x-b3-traceid") {
        Some(trace) => {
            let span = request.header("x-b3-spanid")?;
            parse_context(Encoding::MultipleHeaders, Some([first_value(&trace), first_value(&span)]), state)
        }
        None if state == SamplingState::Defer => None,
        None => parse_context(Encoding::MultipleHeaders, None, state),
    }
}

/// `ids` are the trace id and the span id. Returns `None` if one is invalid.
fn parse_context(encoding: Encoding, ids: Option<[&[u8]; 2]>, state: SamplingState) -> Option<CallerContext> {
    let trace_digits = if ids.is_some_and(|[trace, _]| trace.len() == 16) { 16 } else { 32 };
    let parse_id = |text, digits| parse_hex(text, digits).filter(|id| *id != 0);
    Some(CallerContext {
        ids: match ids {
            Some([trace, span]) => Some((parse_id(trace, trace_digits)?, parse_id(span, 16)? as u64)),
            None => None,
        },
        is_sampled: (state != SamplingState::Defer).then_some(state != SamplingState::Deny),
        source: ContextSource::B3(B3Format {
            encoding,
            trace_digits,
            is_debug: state == SamplingState::Debug,
        }),
    })
}

/// The edits that name a span in the B3 headers.
pub(super) fn header_edits(span: &SpanContext, format: B3Format) -> Vec<HeaderEdit> {
    let B3Format { encoding, trace_digits, is_debug } = format;
    let (trace, id) = (format!("{:0trace_digits$x}", span.trace), format!("{:016x}", span.id));
    let parent = span.parent.map(|parent| format!("{parent:016x}"));
    match encoding {
        Encoding::SingleHeader => {
            let state = if is_debug { 'd' } else { '1' };
            let parent = parent.map(|parent| format!("-{parent}")).unwrap_or_default();
            vec![HeaderEdit::set("b3", format!("{trace}-{id}-{state}{parent}"))]
        }
        Encoding::MultipleHeaders => {
            let mut edits = vec![HeaderEdit::set("X-B3-TraceId", trace), HeaderEdit::set("X-B3-SpanId", id)];
            edits.extend(parent.map(|parent| HeaderEdit::set("X-B3-ParentSpanId", parent)));
            // The caller's `X-B3-Flags: 1` stays, and implies sampling.
            edits.extend((!is_debug).then(|| HeaderEdit::set("X-B3-Sampled", "1")));
            edits
        }
    }
}
