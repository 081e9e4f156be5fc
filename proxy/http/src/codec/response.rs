//! Parses response heads. It tolerates what clients tolerate, and decides how to repair ambiguous framing.
//!
//! A response is rejected only if it is not HTTP/1, exceeds a limit, or leaves the length of its body unknown.

use std::mem::MaybeUninit;

use httparse::{Header, ParserConfig, Status};

use super::ParseError::{self, Invalid};
use super::head::{self, ConnectionOptions, KnownHeader};
use super::rewrite::{self, ConnectionHeaders, FramingRepair, HeaderRepair};
use super::{BodyFraming, RequestHead};
use crate::limits::Limits;

/// What the proxy needs to know about a response head.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResponseHead {
    /// The length in bytes, with any empty lines before the status line.
    pub len: usize,
    /// The status code, from 100 to 999.
    pub status: u16,
    /// The version is HTTP/1.0.
    pub is_http10: bool,
    /// The framing of the body. It is `None` for 1xx, 204 and 304, for a response to HEAD, and for 2xx to CONNECT.
    pub body: BodyFraming,
    /// By its version, Connection headers and framing, the server keeps the connection after this response.
    pub keep_alive: bool,
    /// By its version and Connection headers, the server closes the connection after this response.
    pub announces_close: bool,
    /// Parsers could disagree about where the response ends. Forward the result of [`Self::rewrite`], and do not reuse the
    /// upstream connection.
    pub is_ambiguous: bool,
    /// WWW-Authenticate or Proxy-Authenticate offers NTLM or Negotiate, which authenticate the connection.
    pub pins_connection: bool,
    pub(super) repair: FramingRepair,
}

impl ResponseHead {
    /// Appends the head to `out`, with repaired framing headers. `head` begins with the bytes that were parsed.
    pub fn rewrite(&self, head: &[u8], connection: ConnectionHeaders, out: &mut Vec<u8>) {
        rewrite::rewrite(&head[..self.len], self.repair, connection, out);
    }
}

/// Parses the head of a response to `request` at the start of `bytes`. Returns `None` if the head is incomplete.
pub fn parse_response(
    bytes: &[u8],
    request: &RequestHead,
    limits: &Limits,
) -> Result<Option<ResponseHead>, ParseError> {
    head::parse_within_limits(bytes, limits, |bytes, headers| parse(bytes, headers, request, limits))
}

fn parse<'a>(
    bytes: &'a [u8],
    headers: &mut [MaybeUninit<Header<'a>>],
    request: &RequestHead,
    limits: &Limits,
) -> Result<Option<ResponseHead>, ParseError> {
    let mut config = ParserConfig::default();
    config
        .allow_multiple_spaces_in_response_status_delimiters(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true);
    for skip_invalid_lines in [false, true] {
        config.ignore_invalid_headers_in_responses(skip_invalid_lines);
        let mut response = httparse::Response::new(&mut []);
        return match config.parse_response_with_uninit_headers(&mut response, bytes, headers) {
            Ok(Status::Complete(len)) if skip_invalid_lines && skipped_framing(&bytes[..len], &response) => {
                Err(Invalid("malformed Content-Length or Transfer-Encoding header"))
            }
            Ok(Status::Complete(len)) => inspect(&response, &bytes[..len], request).map(Some),
            Ok(Status::Partial) => Ok(None),
            Err(httparse::Error::HeaderName | httparse::Error::HeaderValue) => continue,
            Err(httparse::Error::TooManyHeaders) => Err(ParseError::TooManyHeaders(limits.max_headers)),
            Err(httparse::Error::NewLine) => Err(Invalid("bare CR or invalid line ending")),
            Err(httparse::Error::Version | httparse::Error::Status | httparse::Error::Token) => {
                Err(Invalid("invalid status line"))
            }
        };
    }
    Err(Invalid("bare CR or NUL in a header"))
}

/// Whether httparse skipped an invalid line that the client could read as a framing header.
#[cold]
fn skipped_framing(bytes: &[u8], response: &httparse::Response<'_, '_>) -> bool {
    let names = head::lines(bytes).filter_map(head::split_header).map(|(name, _)| name.trim_ascii());
    let parsed = response.headers.iter().filter(|header| head::is_framing_header(header.name.as_bytes()));
    names.filter(|name| head::is_framing_header(name)).count() != parsed.count()
}

fn inspect(
    response: &httparse::Response<'_, '_>,
    bytes: &[u8],
    request: &RequestHead,
) -> Result<ResponseHead, ParseError> {
    let status = response.code.filter(|code| *code >= 100).ok_or(Invalid("invalid status code"))?;
    let is_http10 = response.version == Some(0);
    let mut headers = ResponseHeaders::default();
    for header in response.headers.iter() {
        headers.add(header, bytes);
    }
    let has_no_body =
        matches!(status, 100..200 | 204 | 304) || request.is_head || (request.is_connect && status < 300);
    let (body, repair) =
        if has_no_body { (BodyFraming::None, FramingRepair::default()) } else { headers.framing()? };
    // RFC 9112, 6.1: the connection closes after such a response.
    let is_chunked_http10 = is_http10 && body == BodyFraming::Chunked;
    // The server may send the body that it announces, and the next response would begin with it.
    let is_204_with_body = status == 204 && headers.announces_body();
    Ok(ResponseHead {
        len: bytes.len(),
        status,
        is_http10,
        body,
        keep_alive: headers.connection.is_persistent(is_http10)
            && body != BodyFraming::UntilClose
            && !is_chunked_http10,
        announces_close: !headers.connection.is_persistent(is_http10),
        is_ambiguous: repair != FramingRepair::default() || is_chunked_http10 || is_204_with_body,
        pins_connection: headers.pins_connection,
        repair,
    })
}

/// What the headers of a response say.
#[derive(Default)]
struct ResponseHeaders {
    /// An error matters only if Content-Length decides the framing.
    content_length: Option<Result<u64, ParseError>>,
    content_length_repair: HeaderRepair,
    has_transfer_encoding: bool,
    /// The framing that the last transfer coding gives. `identity` and empty list elements do not count.
    transfer_framing: Option<BodyFraming>,
    has_chunked_coding: bool,
    transfer_encoding_repair: HeaderRepair,
    connection: ConnectionOptions,
    pins_connection: bool,
}

impl ResponseHeaders {
    fn add(&mut self, header: &Header<'_>, bytes: &[u8]) {
        match KnownHeader::from_name(header.name.as_bytes()) {
            Some(KnownHeader::ContentLength) => {
                if has_obsolete_syntax(header, bytes) || header.value.contains(&b',') {
                    self.content_length_repair = HeaderRepair::Normalize;
                }
                for value in head::list_elements(header.value) {
                    let earlier = self.content_length.transpose();
                    self.content_length =
                        Some(earlier.and_then(|earlier| head::parse_content_length(value, earlier)));
                }
            }
            Some(KnownHeader::TransferEncoding) => {
                if has_obsolete_syntax(header, bytes) {
                    self.transfer_encoding_repair = HeaderRepair::Normalize;
                }
                self.has_transfer_encoding = true;
                head::list_elements(header.value).for_each(|coding| self.add_transfer_coding(coding));
            }
            Some(KnownHeader::Connection) => self.connection.add(header.value),
            Some(KnownHeader::Authenticate) => {
                self.pins_connection |= head::list_elements(header.value).any(head::is_connection_auth);
            }
            _ => {}
        }
    }

    fn add_transfer_coding(&mut self, coding: &[u8]) {
        let is_chunked = coding.eq_ignore_ascii_case(b"chunked");
        if rewrite::is_identity_coding(coding) || (is_chunked && self.has_chunked_coding) {
            self.transfer_encoding_repair = HeaderRepair::Normalize;
        }
        if !rewrite::is_identity_coding(coding) {
            self.transfer_framing =
                Some(if is_chunked { BodyFraming::Chunked } else { BodyFraming::UntilClose });
        }
        self.has_chunked_coding |= is_chunked;
    }

    /// Transfer-Encoding overrides Content-Length (RFC 9112, 6.3), unless it names no coding.
    fn framing(&self) -> Result<(BodyFraming, FramingRepair), ParseError> {
        let remove_if = |is_present| if is_present { HeaderRepair::Remove } else { HeaderRepair::Keep };
        let (body, content_length, transfer_encoding) = match (self.transfer_framing, self.content_length) {
            (Some(body), length) => (body, remove_if(length.is_some()), self.transfer_encoding_repair),
            (None, Some(length)) => (
                BodyFraming::from_length(length?),
                self.content_length_repair,
                remove_if(self.has_transfer_encoding),
            ),
            (None, None) => (BodyFraming::UntilClose, HeaderRepair::Keep, HeaderRepair::Keep),
        };
        Ok((body, FramingRepair { content_length, transfer_encoding }))
    }

    fn announces_body(&self) -> bool {
        self.has_transfer_encoding || self.content_length.is_some_and(|length| length != Ok(0))
    }
}

/// Whether the header has whitespace before its colon, or is folded. Some clients do not recognise such a header.
fn has_obsolete_syntax(header: &Header<'_>, bytes: &[u8]) -> bool {
    let after_name = &bytes[head::offset_of(header.name.as_bytes(), bytes) + header.name.len()..];
    !after_name.starts_with(b":") || matches!(head::lines(after_name).nth(1), Some([b' ' | b'\t', ..]))
}
