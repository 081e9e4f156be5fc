//! Translates messages between HTTP/2 and HTTP/1 (RFC 9113, section 8; ADR 52).
//!
//! Invariant: no framing or connection header is copied. The translation writes its own, and [`BodyEncoder`] emits no byte
//! beyond what they announce. So one HTTP/2 stream never becomes more than one HTTP/1 message.

mod to_http1;
mod to_http2;

pub(crate) use to_http1::{
    BodyEncoder, EncodedRequest, check_request, content_length, encode_request, encode_response,
};
pub(crate) use to_http2::{decode_request, decode_response, decode_trailers, set_scheme};

use http::HeaderName;

/// Whether a header describes a connection or the framing of a body. Some servers read `_` as `-`.
fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection"
            | "content-length"
            | "content_length"
            | "http2-settings"
            | "keep-alive"
            | "proxy-connection"
            | "te"
            | "transfer-encoding"
            | "transfer_encoding"
            | "upgrade"
    )
}

/// Some servers merge trailers into the head.
fn is_allowed_trailer(name: &HeaderName) -> bool {
    !is_hop_by_hop(name) && name != http::header::HOST
}
