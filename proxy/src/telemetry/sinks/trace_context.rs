//! W3C trace context.

const SAMPLED_FLAG: u8 = 1;

/// The identity of a sampled span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SpanContext {
    trace: u128,
    pub(super) parent: Option<u64>,
    pub(super) id: u64,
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

    /// A new span below this one.
    pub(super) fn child(self) -> Self {
        SpanContext { parent: Some(self.id), id: new_span_id(), ..self }
    }

    pub(super) fn trace_id(&self) -> String {
        format!("{:032x}", self.trace)
    }

    pub(super) fn traceparent(&self) -> String {
        format!("00-{:032x}-{:016x}-{:02x}", self.trace, self.id, self.flags)
    }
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
