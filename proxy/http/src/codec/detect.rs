//! Protocol detection from the first bytes that a client sends.
//!
//! A decision is final: more bytes never change it. It depends only on the bytes, not on how they were split into reads.

use crate::codec::is_token_byte;

/// Detection decides on at most this many bytes.
pub const MAX_DETECT_BYTES: usize = 8 * 1024;

/// The client connection preface of HTTP/2 (RFC 9113, 3.4).
pub(crate) const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// What follows the target in a request line that the codec accepts.
const REQUEST_LINE_ENDS: [&[u8]; 4] = [b" HTTP/1.1\r\n", b" HTTP/1.0\r\n", b" HTTP/1.1\n", b" HTTP/1.0\n"];

/// The protocol of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detection {
    /// The bytes so far can begin an HTTP connection.
    NeedMore,
    /// HTTP/1.0 or HTTP/1.1.
    Http1,
    /// HTTP/2 with prior knowledge.
    Http2,
    /// Any other protocol, such as TLS.
    Opaque,
}

/// Detects the protocol. The result is `Opaque` from the first byte that fits neither a request line nor the HTTP/2 preface.
///
/// With [`MAX_DETECT_BYTES`] or more, the result is never `NeedMore`: a request line with a longer target is `Http1`.
pub fn detect(first_bytes: &[u8]) -> Detection {
    if first_bytes.starts_with(HTTP2_PREFACE) {
        Detection::Http2
    } else if HTTP2_PREFACE.starts_with(first_bytes) {
        Detection::NeedMore
    } else {
        detect_request_line(&first_bytes[..first_bytes.len().min(MAX_DETECT_BYTES)])
    }
}

fn detect_request_line(bytes: &[u8]) -> Detection {
    let need_more_or = |at_limit| if bytes.len() < MAX_DETECT_BYTES { Detection::NeedMore } else { at_limit };
    let mut line = bytes;
    while let [b'\r', b'\n', rest @ ..] | [b'\n', rest @ ..] = line {
        line = rest;
    }
    let rest = match split_while(line, is_token_byte) {
        (_, []) | ([], [b'\r']) => return need_more_or(Detection::Opaque),
        ([_, ..], [b' ', rest @ ..]) => rest,
        _ => return Detection::Opaque,
    };
    match split_while(rest, |byte| byte > b' ' && byte != 0x7f) {
        ([], [_, ..]) => Detection::Opaque,
        (_, rest) if REQUEST_LINE_ENDS.iter().any(|end| rest.starts_with(end)) => Detection::Http1,
        (_, rest) if REQUEST_LINE_ENDS.iter().any(|end| end.starts_with(rest)) => {
            need_more_or(Detection::Http1)
        }
        _ => Detection::Opaque,
    }
}

fn split_while(bytes: &[u8], accept: impl Fn(u8) -> bool) -> (&[u8], &[u8]) {
    bytes.split_at(bytes.iter().position(|byte| !accept(*byte)).unwrap_or(bytes.len()))
}

#[cfg(test)]
mod tests;
