//! Invariants of the codec, for property tests and the fuzz targets `http1_request` and `http1_response`.

mod hyper_server;
pub(super) mod translation;

use super::rewrite::{ConnectionHeaders, FramingRepair};
use super::{BodyScanner, ParseError, RequestHead, ResponseHead, head};
use crate::codec::detect::{Detection, MAX_DETECT_BYTES, detect};
use crate::limits::Limits;

pub(super) const MAX_HEADERS: usize = Limits::DEFAULT.max_headers;

/// Parses a request head under the default limits.
pub(super) fn parse_request(bytes: &[u8]) -> Result<Option<RequestHead>, ParseError> {
    super::parse_request(bytes, &Limits::DEFAULT)
}

/// Parses a response head under the default limits.
pub(super) fn parse_response(
    bytes: &[u8],
    request: &RequestHead,
) -> Result<Option<ResponseHead>, ParseError> {
    super::parse_response(bytes, request, &Limits::DEFAULT)
}

/// The causes for which the codec may reject a request that hyper accepts. The fuzz target lists them in words.
const STRICTER_THAN_HYPER: [&str; 14] = [
    "both Content-Length and Transfer-Encoding",
    "invalid Content-Length",
    "conflicting Content-Length values",
    "chunk size too large",
    "more than one Transfer-Encoding header",
    "chunked is repeated or is not the last transfer coding",
    "the last transfer coding is not chunked",
    "invalid transfer coding",
    "Connection header names Content-Length or Transfer-Encoding",
    "CONNECT request with a body",
    "bare LF and CRLF mixed in the head of a request with a body",
    "control character in a chunk extension or trailer",
    "unclosed quote in a chunk extension",
    "bare LF in chunked framing",
];

/// A message below this size reaches no size limit of the codec or of hyper.
const SMALLEST_SIZE_LIMIT: usize = 16 * 1024;

/// A complete request, as the codec or hyper reads it.
#[derive(Debug, PartialEq, Eq)]
struct Request {
    is_head: bool,
    is_connect: bool,
    is_idempotent: bool,
    is_http10: bool,
    payload: Vec<u8>,
    /// The offset of the next request.
    end: usize,
}

/// Reads a sequence of requests with the codec and with hyper. Panics at a difference that is not intended.
/// Returns the number of requests that both accept.
pub(super) fn check_requests(mut bytes: &[u8]) -> usize {
    let mut accepted_by_both = 0;
    loop {
        let end = match (read_request(bytes), hyper_server::read_request(bytes)) {
            (Ok(Some(ours)), Some(hypers)) => {
                assert_eq!(ours, hypers);
                accepted_by_both += 1;
                ours.end
            }
            (Ok(Some(ours)), None) => {
                assert!(may_exceed_limits(&bytes[..ours.end]) || !has_valid_uri(bytes), "only hyper rejects");
                ours.end
            }
            (Ok(None), Some(hypers)) => panic!("incomplete, but hyper reads {hypers:?}"),
            (Err(error), Some(hypers)) => {
                let is_intended =
                    matches!(error, ParseError::Invalid(cause) if STRICTER_THAN_HYPER.contains(&cause));
                assert!(
                    is_intended || may_exceed_limits(&bytes[..hypers.end]),
                    "only hyper accepts: {error}"
                );
                return accepted_by_both;
            }
            (Ok(None) | Err(_), None) => return accepted_by_both,
        };
        bytes = &bytes[end..];
    }
}

fn read_request(bytes: &[u8]) -> Result<Option<Request>, ParseError> {
    let Some(head) = parse_request(bytes).inspect_err(check_error_text)? else { return Ok(None) };
    check_request_head(&head, &bytes[..head.len]);
    let body = read_body(BodyScanner::request(head.body, &Limits::DEFAULT), &bytes[head.len..])?;
    Ok(body.map(|(payload, len)| Request {
        is_head: head.is_head,
        is_connect: head.is_connect,
        is_idempotent: head.is_idempotent,
        is_http10: head.is_http10,
        payload,
        end: head.len + len,
    }))
}

fn check_request_head(head: &RequestHead, bytes: &[u8]) {
    assert_eq!(parse_request(bytes), Ok(Some(head.clone())));
    for len in prefix_lengths(bytes) {
        assert_eq!(parse_request(&bytes[..len]), Ok(None));
    }
    if bytes.len() < MAX_DETECT_BYTES {
        assert_eq!(detect(bytes), Detection::Http1);
    }
    if let Some(line) = &head.close_header {
        let without = [&bytes[..line.start], &bytes[line.end..]].concat();
        let expected =
            RequestHead { len: without.len(), keep_alive: true, close_header: None, ..head.clone() };
        assert_eq!(parse_request(&without), Ok(Some(expected)));
    }
}

/// Reads a response to GET. Panics if the result depends on how the input is split, or if a rewrite changes its meaning.
pub(super) fn check_response(bytes: &[u8]) {
    let request = parse_request(b"GET / HTTP/1.1\r\n\r\n").ok().flatten().expect("the request is valid");
    let Ok(Some(head)) = parse_response(bytes, &request).inspect_err(check_error_text) else { return };
    let (head_bytes, body) = bytes.split_at(head.len);
    for len in prefix_lengths(head_bytes) {
        assert_eq!(parse_response(&bytes[..len], &request), Ok(None));
    }
    // A body may be invalid. `read_body` checks that every split finds the same error.
    let _ = read_body(BodyScanner::response(head.body, &Limits::DEFAULT), body);
    for close in [false, true] {
        let mut out = Vec::new();
        let connection = if close { ConnectionHeaders::Close } else { ConnectionHeaders::Keep };
        head.rewrite(bytes, connection, &mut out);
        assert!(head.is_ambiguous || close || out == head_bytes, "the rewrite changed a valid head");
        if may_exceed_limits(&out) {
            continue;
        }
        let rewritten = parse_response(&out, &request).ok().flatten().expect("a rewritten head is valid");
        let expected = ResponseHead {
            len: out.len(),
            keep_alive: head.keep_alive && !close,
            announces_close: head.announces_close || close,
            // Some causes have no repair, such as chunks in HTTP/1.0.
            is_ambiguous: head.is_ambiguous && rewritten.is_ambiguous,
            repair: FramingRepair::default(),
            ..head
        };
        assert_eq!(rewritten, expected);
    }
}

/// Returns the payload and the length of a complete body. Panics if the result depends on how the input is split.
fn read_body(start: BodyScanner, bytes: &[u8]) -> Result<Option<(Vec<u8>, usize)>, ParseError> {
    let mut payload = Vec::new();
    let mut scan = |read_size: usize| {
        let (mut scanner, mut len) = (start.clone(), 0);
        for read in bytes.chunks(read_size) {
            if read_size == 1 && scanner.is_at_payload() {
                payload.extend_from_slice(read);
            }
            let consumed = scanner.scan(read)?;
            len += consumed;
            if consumed < read.len() {
                assert!(scanner.is_done());
                break;
            }
        }
        Ok(scanner.is_done().then_some(len))
    };
    let result = scan(1);
    for read_size in [2, 7, usize::MAX] {
        assert_eq!(scan(read_size), result);
    }
    Ok(result.inspect_err(check_error_text)?.map(|len| (payload, len)))
}

/// All proper prefixes of a short head, and a sample for a long one.
fn prefix_lengths(bytes: &[u8]) -> impl Iterator<Item = usize> {
    (0..bytes.len()).rev().step_by(bytes.len() / 128 + 1)
}

fn check_error_text(error: &ParseError) {
    assert!(error.to_string().bytes().all(|byte| matches!(byte, b' '..=b'~') && !b"\"'\\".contains(&byte)));
}

fn may_exceed_limits(message: &[u8]) -> bool {
    message.len() >= SMALLEST_SIZE_LIMIT || head::lines(message).count() > MAX_HEADERS
}

fn has_valid_uri(request: &[u8]) -> bool {
    let target = request.split(|byte| *byte == b' ').nth(1).unwrap_or_default();
    str::from_utf8(target).is_ok_and(|target| target.parse::<http::Uri>().is_ok())
}
