//! Parses request heads, and rejects those whose framing is ambiguous.
//!
//! A line may end with a bare LF (RFC 9112, 2.2): scripts send that, and most servers accept it. A server that knows only CRLF
//! finds no valid request line in a head with bare LF throughout. If a head mixes both, that server reads two lines as one, and
//! can miss a framing header. So a request with a body must use one kind of line ending.

use std::mem::MaybeUninit;
use std::ops::Range;

use httparse::{Header, Status};

use super::BodyFraming;
use super::ParseError::{self, Invalid};
use super::head::{self, ConnectionOptions, KnownHeader};
use crate::limits::Limits;

/// What the proxy needs to know about a request head.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestHead {
    /// The length in bytes, with any empty lines before the request line.
    pub len: usize,
    /// The framing of the body. It is never `UntilClose`.
    pub body: BodyFraming,
    /// The version is HTTP/1.0.
    pub is_http10: bool,
    /// The method is HEAD.
    pub is_head: bool,
    /// The method is CONNECT.
    pub is_connect: bool,
    /// The method is idempotent (RFC 9110, 9.2.2).
    pub is_idempotent: bool,
    /// By its version and Connection headers, the client keeps the connection after the response.
    pub keep_alive: bool,
    /// The request is HTTP/1.1 and has `Expect: 100-continue`.
    pub expects_continue: bool,
    /// The request has an Upgrade header. Some servers switch protocols without `Connection: upgrade`, so that is not required.
    pub offers_upgrade: bool,
    /// Authorization or Proxy-Authorization uses NTLM or Negotiate, which authenticate the connection.
    pub pins_connection: bool,
    /// The line `Connection: close` with its line ending, if it is the only Connection header of an HTTP/1.1 request.
    /// Without these bytes, the request keeps the upstream connection open.
    pub close_header: Option<Range<usize>>,
}

/// Parses the request head at the start of `bytes`. Returns `None` if the head is incomplete.
pub fn parse_request(bytes: &[u8], limits: &Limits) -> Result<Option<RequestHead>, ParseError> {
    head::parse_within_limits(bytes, limits, |bytes, headers| parse(bytes, headers, limits))
}

fn parse<'a>(
    bytes: &'a [u8],
    headers: &mut [MaybeUninit<Header<'a>>],
    limits: &Limits,
) -> Result<Option<RequestHead>, ParseError> {
    let mut request = httparse::Request::new(&mut []);
    match request.parse_with_uninit_headers(bytes, headers) {
        Ok(Status::Complete(len)) => inspect(&request, &bytes[..len]).map(Some),
        Ok(Status::Partial) => Ok(None),
        Err(httparse::Error::Token) if request.method.is_none() => Err(Invalid("invalid method")),
        Err(httparse::Error::Token) => parse_with_ascii_target(bytes, limits),
        Err(httparse::Error::TooManyHeaders) => Err(ParseError::TooManyHeaders(limits.max_headers)),
        Err(httparse::Error::HeaderName) => Err(header_name_error(bytes)),
        Err(httparse::Error::HeaderValue) => Err(Invalid("bare CR or control character in a header value")),
        Err(httparse::Error::NewLine) => Err(Invalid("bare CR or invalid line ending")),
        Err(httparse::Error::Version | httparse::Error::Status) => Err(Invalid("invalid HTTP version")),
    }
}

/// httparse rejects a target that is not UTF-8, but servers accept it. Parses a copy with an ASCII target of the same length.
#[cold]
fn parse_with_ascii_target(bytes: &[u8], limits: &Limits) -> Result<Option<RequestHead>, ParseError> {
    let (request_line, _) = head::split_start_line(bytes);
    if request_line.is_ascii() {
        return Err(Invalid("invalid request target"));
    }
    let mut copy = bytes.to_vec();
    copy[..request_line.len()].iter_mut().filter(|byte| !byte.is_ascii()).for_each(|byte| *byte = b'_');
    parse_request(&copy, limits)
}

/// Names the cause, for which httparse has only one error.
#[cold]
fn header_name_error(bytes: &[u8]) -> ParseError {
    let cause = head::lines(head::split_start_line(bytes).1).find_map(|line| {
        match line.split_at(line.iter().position(|byte| !head::is_token_byte(*byte))?) {
            ([_, ..], [b':', ..]) => None,
            ([], [b' ' | b'\t', ..]) => Some("obsolete line folding"),
            (_, rest) if matches!(rest, [b' ' | b'\t', ..]) && rest.trim_ascii_start().starts_with(b":") => {
                Some("whitespace between a header name and its colon")
            }
            _ => Some("invalid header name"),
        }
    });
    Invalid(cause.unwrap_or("invalid header name"))
}

fn inspect(request: &httparse::Request<'_, '_>, bytes: &[u8]) -> Result<RequestHead, ParseError> {
    let method = request.method.unwrap_or_default();
    let (is_http10, is_connect) = (request.version == Some(0), method == "CONNECT");
    let mut headers = RequestHeaders::default();
    for header in request.headers.iter() {
        headers.add(header)?;
    }
    let body = headers.framing(is_http10)?;
    if body != BodyFraming::None {
        if is_connect {
            // Some servers read the bytes after the head as the body, and others as the start of the tunnel.
            return Err(Invalid("CONNECT request with a body"));
        }
        if has_mixed_line_endings(bytes, request.headers) {
            return Err(Invalid("bare LF and CRLF mixed in the head of a request with a body"));
        }
    }
    Ok(RequestHead {
        len: bytes.len(),
        body,
        is_http10,
        is_head: method == "HEAD",
        is_connect,
        is_idempotent: matches!(method, "GET" | "HEAD" | "OPTIONS" | "TRACE" | "QUERY" | "PUT" | "DELETE"),
        keep_alive: headers.connection.is_persistent(is_http10),
        expects_continue: headers.expects_continue && !is_http10,
        offers_upgrade: headers.offers_upgrade,
        pins_connection: headers.pins_connection,
        close_header: headers.close_header.filter(|_| !is_http10).map(|name| line_range(name, bytes)),
    })
}

/// What the headers of a request say.
#[derive(Default)]
struct RequestHeaders<'a> {
    content_length: Option<u64>,
    is_chunked: bool,
    connection: ConnectionOptions,
    has_connection_header: bool,
    /// The name of the only Connection header, if its value is `close`.
    close_header: Option<&'a [u8]>,
    expects_continue: bool,
    offers_upgrade: bool,
    pins_connection: bool,
}

impl<'a> RequestHeaders<'a> {
    fn add(&mut self, header: &Header<'a>) -> Result<(), ParseError> {
        let (name, value) = (header.name.as_bytes(), header.value);
        match KnownHeader::from_name(name) {
            Some(KnownHeader::ContentLength) => {
                self.content_length = Some(head::parse_content_length(value, self.content_length)?);
            }
            Some(KnownHeader::TransferEncoding) if self.is_chunked => {
                return Err(Invalid("more than one Transfer-Encoding header"));
            }
            Some(KnownHeader::TransferEncoding) => {
                check_transfer_codings(value)?;
                self.is_chunked = true;
            }
            Some(KnownHeader::Connection) => {
                let is_only_close = !self.has_connection_header && value.eq_ignore_ascii_case(b"close");
                self.close_header = is_only_close.then_some(name);
                self.has_connection_header = true;
                self.connection.add(value);
            }
            Some(KnownHeader::Expect) => {
                self.expects_continue |=
                    head::list_elements(value).any(|element| element.eq_ignore_ascii_case(b"100-continue"));
            }
            Some(KnownHeader::Upgrade) => self.offers_upgrade |= !value.is_empty(),
            Some(KnownHeader::Authorization) => self.pins_connection |= head::is_connection_auth(value),
            Some(KnownHeader::Authenticate | KnownHeader::KeepAlive) | None => {}
        }
        Ok(())
    }

    fn framing(&self, is_http10: bool) -> Result<BodyFraming, ParseError> {
        if self.connection.names_framing_header {
            return Err(Invalid("Connection header names Content-Length or Transfer-Encoding"));
        }
        match (self.is_chunked, self.content_length) {
            (true, Some(_)) => Err(Invalid("both Content-Length and Transfer-Encoding")),
            (true, None) if is_http10 => Err(Invalid("Transfer-Encoding in an HTTP/1.0 request")),
            (true, None) => Ok(BodyFraming::Chunked),
            (false, length) => Ok(BodyFraming::from_length(length.unwrap_or(0))),
        }
    }
}

/// Accepts a Transfer-Encoding value that names `chunked` once, as its last coding.
fn check_transfer_codings(value: &[u8]) -> Result<(), ParseError> {
    let mut is_chunked = false;
    for coding in head::list_elements(value) {
        if is_chunked {
            return Err(Invalid("chunked is repeated or is not the last transfer coding"));
        }
        is_chunked = coding.eq_ignore_ascii_case(b"chunked");
        // Some parsers ignore the whole header if it names `identity`.
        let is_token = !coding.is_empty() && coding.iter().copied().all(head::is_token_byte);
        if !is_token || coding.eq_ignore_ascii_case(b"identity") {
            return Err(Invalid("invalid transfer coding"));
        }
    }
    if is_chunked { Ok(()) } else { Err(Invalid("the last transfer coding is not chunked")) }
}

/// Looks only at the bytes before each header and at the end of the head. httparse allows CR and LF nowhere else.
fn has_mixed_line_endings(bytes: &[u8], headers: &[Header<'_>]) -> bool {
    let follows_crlf = |offset: usize| bytes[..offset].ends_with(b"\r\n");
    let is_crlf = follows_crlf(bytes.len());
    let empty_line = bytes.len() - if is_crlf { 2 } else { 1 };
    let header_lines = headers.iter().map(|header| head::offset_of(header.name.as_bytes(), bytes));
    header_lines.chain([empty_line]).any(|offset| follows_crlf(offset) != is_crlf)
}

/// The range of the line that begins with the subslice `name`, with its line ending.
fn line_range(name: &[u8], bytes: &[u8]) -> Range<usize> {
    let start = head::offset_of(name, bytes);
    start..start + head::lines(&bytes[start..]).next().map_or(0, <[u8]>::len)
}
