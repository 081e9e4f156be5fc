//! Reads the trace context of a request, decides whether it is sampled, and writes the context for the next hop.
//!
//! A valid W3C `traceparent` has precedence over B3. Each sampled request leaves with a `traceparent`, which is the only trace
//! header that the called proxy reads.

mod b3;

use b3::B3Format;
use sealane_http::HeaderEdit;
use sealane_route::matches::RouteRequest;

const SAMPLED_FLAG: u8 = 1;
/// Says that the trace id is random (Trace Context Level 2). It stays with the trace id. Unknown flags must be cleared.
const RANDOM_FLAG: u8 = 2;

/// The headers that a trace context came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum ContextSource {
    #[default]
    None,
    Traceparent {
        flags: u8,
    },
    B3(B3Format),
}

/// The trace context that a client sent.
#[derive(Debug, Default)]
struct CallerContext {
    /// The trace id and the caller's span id. B3 allows a sampling decision without them.
    ids: Option<(u128, u64)>,
    /// `None` if the caller leaves the decision to the proxy.
    is_sampled: Option<bool>,
    source: ContextSource,
}

/// The identity of a sampled span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SpanContext {
    trace: u128,
    pub(super) parent: Option<u64>,
    pub(super) id: u64,
    source: ContextSource,
}

fn new_span_id() -> u64 {
    rand::random_range(1..=u64::MAX)
}

/// Parses exactly this many lower-case hexadecimal digits.
fn parse_hex(text: &[u8], digits: usize) -> Option<u128> {
    let is_hex = text.len() == digits && text.iter().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    u128::from_str_radix(str::from_utf8(text).ok().filter(|_| is_hex)?, 16).ok()
}

/// The context of a valid `traceparent`.
fn read_traceparent(request: &impl RouteRequest) -> Option<CallerContext> {
    let header = request.header("traceparent")?;
    let mut parts = header.split(|byte| *byte == b'-');
    let mut hex = |digits| parse_hex(parts.next()?, digits);
    let (version, trace, parent, flags) = (hex(2)?, hex(32)?, hex(16)? as u64, hex(2)? as u8);
    // A later version may append fields.
    let is_valid = version != 0xff && trace != 0 && parent != 0 && (version > 0 || parts.next().is_none());
    is_valid.then_some(CallerContext {
        ids: Some((trace, parent)),
        is_sampled: Some(flags & SAMPLED_FLAG != 0),
        source: ContextSource::Traceparent { flags },
    })
}

impl SpanContext {
    /// The span of the caller's proxy; `None` if the request is not sampled. `samples` decides that if the caller has not.
    pub(super) fn outbound(request: &impl RouteRequest, samples: impl FnOnce() -> bool) -> Option<Self> {
        let caller = read_traceparent(request).or_else(|| b3::read(request)).unwrap_or_default();
        caller.is_sampled.unwrap_or_else(samples).then(|| Self::new(&caller))
    }

    /// The span of the called proxy; `None` without a sampled `traceparent`.
    pub(super) fn inbound(request: &impl RouteRequest) -> Option<Self> {
        read_traceparent(request).filter(|caller| caller.is_sampled == Some(true)).as_ref().map(Self::new)
    }

    fn new(caller: &CallerContext) -> Self {
        let (trace, parent) = caller.ids.unzip();
        let trace = trace.unwrap_or_else(|| rand::random_range(1..=u128::MAX));
        SpanContext { trace, parent, id: new_span_id(), source: caller.source }
    }

    /// A new span below this one.
    pub(super) fn child(self) -> Self {
        SpanContext { parent: Some(self.id), id: new_span_id(), ..self }
    }

    pub(super) fn trace_id(&self) -> String {
        format!("{:032x}", self.trace)
    }

    /// The edits that name this span in the request's headers. `tracestate` belongs to the caller's `traceparent`, so it is
    /// removed unless that is continued.
    pub(super) fn header_edits(&self) -> Vec<HeaderEdit> {
        let traceparent = |flags: u8| {
            HeaderEdit::set("traceparent", format!("00-{:032x}-{:016x}-{flags:02x}", self.trace, self.id))
        };
        if let ContextSource::Traceparent { flags } = self.source {
            return vec![traceparent(flags & (SAMPLED_FLAG | RANDOM_FLAG))];
        }
        let mut edits = vec![traceparent(SAMPLED_FLAG), HeaderEdit::remove("tracestate")];
        if let ContextSource::B3(format) = self.source {
            edits.extend(b3::header_edits(self, format));
        }
        edits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_route::matches::DescribedRequest;

    const CONTINUED: Option<Option<u64>> = Some(Some(255));
    const STARTED: Option<Option<u64>> = Some(None);

    /// The parent of the span for the headers `name=value ...`: if the proxy would not sample the request, and if it would.
    fn parents(headers: &str) -> [Option<Option<u64>>; 2] {
        let headers =
            headers.replace("TRACE", "0123456789abcdef0123456789abcdef").replace("SPAN", "00000000000000ff");
        let headers = headers.split(' ').filter_map(|header| header.split_once('='));
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let request = DescribedRequest { method: "GET".to_owned(), target: "/".to_owned(), headers };
        [false, true].map(|samples| SpanContext::outbound(&request, || samples).map(|span| span.parent))
    }

    #[test]
    fn a_valid_context_decides_the_sampling_and_an_invalid_one_is_replaced() {
        assert_eq!(parents("traceparent=00-TRACE-SPAN-03"), [CONTINUED; 2]);
        assert_eq!(parents("traceparent=01-TRACE-SPAN-01-more"), [CONTINUED; 2]);
        assert_eq!(parents("traceparent=00-TRACE-SPAN-00"), [None; 2]);
        for rest in
            ["0000000000000000-01", "00000000000000FF-01", "+0000000000000ff-01", "SPAN-01-more", "ff"]
        {
            assert_eq!(parents(&format!("traceparent=00-TRACE-{rest}")), [None, STARTED], "{rest}");
        }
        assert_eq!(parents(""), [None, STARTED]);
    }

    #[test]
    fn b3_decides_the_sampling_unless_it_is_deferred_or_invalid() {
        for (headers, expected) in [
            ("b3=TRACE-SPAN-1-0000000000000001", [CONTINUED; 2]),
            ("b3=SPAN-SPAN-d", [CONTINUED; 2]),
            ("b3=TRACE-SPAN-0", [None; 2]),
            ("b3=TRACE-SPAN", [None, CONTINUED]),
            ("b3=TRACE-SPAN-0000000000000001", [None, CONTINUED]),
            ("b3=d", [STARTED; 2]),
            ("b3=TRACE-SPAN-x", [None, STARTED]),
            ("b3=TRACE-0000000000000000-1", [None, STARTED]),
            ("b3=abc-SPAN-1", [None, STARTED]),
            ("x-b3-traceid=SPAN x-b3-spanid=SPAN x-b3-sampled=true", [CONTINUED; 2]),
            ("x-b3-traceid=TRACE x-b3-spanid=SPAN x-b3-flags=1", [CONTINUED; 2]),
            ("x-b3-traceid=TRACE x-b3-spanid=SPAN x-b3-flags=0", [None, CONTINUED]),
            ("x-b3-traceid=TRACE x-b3-sampled=1", [None, STARTED]),
            ("x-b3-sampled=false x-b3-sampled=1", [None; 2]),
            ("b3=0 x-b3-sampled=1", [None; 2]),
            ("b3=invalid x-b3-sampled=1", [STARTED; 2]),
            ("traceparent=00-TRACE-SPAN-00 b3=1", [None; 2]),
            ("traceparent=invalid b3=TRACE-SPAN-1", [CONTINUED; 2]),
        ] {
            assert_eq!(parents(headers), expected, "{headers}");
        }
    }
}
