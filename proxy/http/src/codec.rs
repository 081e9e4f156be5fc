//! The HTTP/1 codec: it finds where heads and bodies end, and what they mean for the connection.
//!
//! The proxy forwards the original bytes, so the codec mostly inspects them. It does no I/O. Parsing allocates only for
//! a request target that is not UTF-8, and for a head with very many headers.
//!
//! A request is rejected if two parsers could disagree about where it ends (request smuggling). Any other request that servers
//! commonly accept passes. A response with ambiguous framing is repaired where possible.

mod body;
#[cfg(any(test, fuzzing))]
mod check;
pub mod detect;
pub(crate) mod head;
mod owned_header;
mod request;
mod response;
mod rewrite;
pub(crate) mod translate;
pub(crate) mod upgrade;

pub use body::BodyScanner;
pub(crate) use head::is_token_byte;
pub(crate) use owned_header::{
    TrailerFilter, append_headers, remove_headers, remove_http_upgrades, replace_header,
};
pub use owned_header::{is_same_name, matches_name};
pub use request::{RequestHead, parse_request};
pub use response::{ResponseHead, parse_response};
pub use rewrite::ConnectionHeaders;
pub(crate) use rewrite::raw_headers;

/// The limit on a Content-Length and a chunk size. Larger values are negative for parsers that use signed integers.
const MAX_LENGTH: u64 = i64::MAX as u64;

/// How the end of a body is found (RFC 9112, 6.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyFraming {
    /// There is no body. The parsers also return this for `Content-Length: 0`.
    None,
    /// The body has this many bytes.
    Length(u64),
    /// The body ends after the last chunk and the trailers.
    Chunked,
    /// The body ends when the server closes the connection. Only responses have this framing.
    UntilClose,
}

impl BodyFraming {
    pub(crate) fn from_length(length: u64) -> Self {
        if length == 0 { Self::None } else { Self::Length(length) }
    }
}

/// Why a message is rejected. The text has no quotes or backslashes, so it fits into a `Proxy-Status` header as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// The head is larger than this limit.
    #[error("the head is larger than {0} bytes (--http-max-head-bytes)")]
    HeadTooLarge(usize),
    /// The trailers are larger than this limit.
    #[error("the trailers are larger than {0} bytes (--http-max-head-bytes)")]
    TrailersTooLarge(usize),
    /// The head has more headers than this limit.
    #[error("the head has more than {0} headers (--http-max-headers)")]
    TooManyHeaders(usize),
    /// The body is larger than this limit.
    #[error("the body is larger than {0} bytes")]
    BodyTooLarge(u64),
    /// The message is malformed, or its framing is ambiguous. The text names the cause.
    #[error("{0}")]
    Invalid(&'static str),
}

/// The checks of the property tests, for the fuzz targets in `tests/fuzz`.
#[cfg(fuzzing)]
pub mod fuzz {
    /// Parses a sequence of requests, and compares the result with hyper's server.
    pub fn http1_request(bytes: &[u8]) {
        super::check::check_requests(bytes);
    }

    /// Translates an HTTP/2 request, and compares it with what hyper's server reads.
    pub fn http2_to_http1(bytes: &[u8]) {
        super::check::translation::check_translation(bytes);
    }

    /// Parses and rewrites a response.
    pub fn http1_response(bytes: &[u8]) {
        super::check::check_response(bytes);
    }
}

#[cfg(test)]
mod tests;
