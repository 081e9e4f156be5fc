//! Writes an HTTP/2 message as HTTP/1.1. The types of the `http` crate allow no CR, LF or NUL in any part of it.

use super::{is_allowed_trailer, is_hop_by_hop};
use crate::codec::ParseError::{self, Invalid};
use crate::codec::head::{is_token_byte, parse_content_length};
use crate::codec::{BodyFraming, RequestHead, parse_request};
use crate::limits::Limits;
use crate::repair::carrier;
use http::header::{CONTENT_LENGTH, COOKIE, HOST, SEC_WEBSOCKET_KEY, TE, TRAILER};
use http::uri::Authority;
use http::{HeaderMap, Method, Request, Response};

const LENGTH_MISMATCH: ParseError = Invalid("the length of the body differs from Content-Length");
/// Room for a common head, so that its buffer does not grow.
const HEAD_CAPACITY: usize = 512;
/// Room for what a request's head has besides its target and headers: the method, the host, the framing and the proxy's headers.
const REQUEST_OVERHEAD_BYTES: usize = 256;

/// The start of an HTTP/1 request.
pub(crate) struct EncodedRequest {
    pub(crate) bytes: Vec<u8>,
    pub(crate) head: RequestHead,
}

fn write(parts: &[&[u8]], out: &mut Vec<u8>) {
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

fn write_header(name: impl AsRef<[u8]>, value: impl AsRef<[u8]>, out: &mut Vec<u8>) {
    write(&[name.as_ref(), b": ", value.as_ref(), b"\r\n"], out);
}

/// Ends a head with the header that announces `framing`.
fn end_head(framing: BodyFraming, out: &mut Vec<u8>) {
    match framing {
        BodyFraming::Length(length) => write_header(CONTENT_LENGTH, length.to_string(), out),
        BodyFraming::Chunked => write_header("transfer-encoding", "chunked", out),
        BodyFraming::None | BodyFraming::UntilClose => {}
    }
    out.extend_from_slice(b"\r\n");
}

pub(crate) fn content_length(headers: &HeaderMap) -> Result<Option<u64>, ParseError> {
    let mut values = headers.get_all(CONTENT_LENGTH).iter();
    values.try_fold(None, |earlier, value| parse_content_length(value.as_bytes(), earlier).map(Some))
}

/// The framing of a body that is still to come. Only a chunked body can have trailers.
fn open_framing(headers: &HeaderMap, length: Option<u64>) -> BodyFraming {
    length.filter(|_| !headers.contains_key(TRAILER)).map_or(BodyFraming::Chunked, BodyFraming::Length)
}

/// Checks that a request names one host and one resource on it. Returns the host.
pub(crate) fn check_request(request: &Request<()>) -> Result<&[u8], ParseError> {
    if request.method() == Method::CONNECT {
        return Err(Invalid("CONNECT is supported only for WebSocket"));
    }
    let path = request.uri().path();
    if !(path.starts_with('/') || request.method() == Method::OPTIONS && path == "*") {
        return Err(Invalid("the path does not begin with a slash"));
    }
    let mut hosts = request.headers().get_all(HOST).iter().map(|host| host.as_bytes());
    let host = match request.uri().authority() {
        Some(authority) => Some(authority.as_str().as_bytes()),
        None => hosts.next().filter(|host| Authority::try_from(*host).is_ok()),
    };
    let host = host.filter(|host| !host.contains(&b'@')).ok_or(Invalid("the request has no valid host"))?;
    if hosts.any(|other| !other.eq_ignore_ascii_case(host)) {
        return Err(Invalid("the request names several hosts"));
    }
    Ok(host)
}

/// The capacity with which the buffer of a request's head rarely grows.
fn request_capacity(request: &Request<()>) -> usize {
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let lines =
        request.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len());
    HEAD_CAPACITY.max(REQUEST_OVERHEAD_BYTES + target + lines.sum::<usize>())
}

/// Translates a request's head. With `websocket_key` it becomes an upgrade, and the stream's data is not its body.
pub(crate) fn encode_request(
    request: &Request<()>,
    is_end_of_stream: bool,
    websocket_key: Option<&[u8]>,
    limits: &Limits,
) -> Result<EncodedRequest, ParseError> {
    let (host, headers, uri) = (check_request(request)?, request.headers(), request.uri());
    let has_body = !is_end_of_stream && websocket_key.is_none();
    let framing = match content_length(headers)? {
        length if has_body => open_framing(headers, length),
        Some(1..) => return Err(LENGTH_MISMATCH),
        None if !matches!(*request.method(), Method::POST | Method::PUT | Method::PATCH) => BodyFraming::None,
        _ => BodyFraming::Length(0),
    };
    let mut bytes = Vec::with_capacity(request_capacity(request));
    let out = &mut bytes;
    let target = carrier::target(request);
    // An empty path means `/`.
    let slash: &[u8] = if matches!(target.first(), None | Some(b'?')) { b"/" } else { b"" };
    write(&[request.method().as_str().as_bytes(), b" ", slash, target], out);
    // Only a request without a valid path or without an authority has carriers.
    let may_have_carriers = uri.path() == carrier::PLACEHOLDER_PATH || uri.authority().is_none();
    write(&[b" HTTP/1.1\r\nhost: ", host, b"\r\n"], out);
    let mut has_cookie = false;
    for (name, value) in headers {
        if name == COOKIE && std::mem::replace(&mut has_cookie, true) {
            // The map yields the values of one name in a row, so this continues the last line (RFC 9113, 8.2.3).
            out.truncate(out.len() - 2);
            write(&[b"; ", value.as_bytes(), b"\r\n"], out);
        } else if name == TE && value == "trailers"
            || !is_hop_by_hop(name)
                && name != HOST
                && name != SEC_WEBSOCKET_KEY
                && !(may_have_carriers && carrier::is_request_carrier(name))
        {
            write_header(name, value, out);
        }
    }
    if let Some(key) = websocket_key {
        out.extend_from_slice(b"connection: Upgrade\r\nupgrade: websocket\r\n");
        write_header(SEC_WEBSOCKET_KEY, key, out);
    }
    end_head(framing, out);
    // The head must also pass every check that a client's HTTP/1 head passes.
    let head = parse_request(&bytes, limits)?.filter(|head| head.len == bytes.len());
    Ok(EncodedRequest { head: head.ok_or(Invalid("the head is not valid in HTTP/1"))?, bytes })
}

/// Appends the head of an interim or final response to `out`. Returns the framing of its body.
pub(crate) fn encode_response(
    response: &Response<()>,
    is_end_of_stream: bool,
    request: &RequestHead,
    out: &mut Vec<u8>,
) -> Result<BodyFraming, ParseError> {
    let (status, headers) = (response.status(), response.headers());
    let framing = match content_length(headers)? {
        _ if matches!(status.as_u16(), ..200 | 204 | 304) => BodyFraming::None,
        length if request.is_head => length.map_or(BodyFraming::None, BodyFraming::Length),
        Some(1..) if is_end_of_stream => return Err(LENGTH_MISMATCH),
        _ if is_end_of_stream => BodyFraming::Length(0),
        length if request.is_http10 => length.map_or(BodyFraming::UntilClose, BodyFraming::Length),
        length => open_framing(headers, length),
    };
    let reason = status.canonical_reason().unwrap_or_default();
    out.reserve(HEAD_CAPACITY);
    write(&[b"HTTP/1.1 ", status.as_str().as_bytes(), b" ", reason.as_bytes(), b"\r\n"], out);
    for (name, value) in headers.iter().filter(|(name, _)| !is_hop_by_hop(name)) {
        write_header(name, value, out);
    }
    if request.is_http10 {
        write_header("connection", "close", out);
    }
    end_head(framing, out);
    Ok(if request.is_head { BodyFraming::None } else { framing })
}

/// Frames the data of a stream as an HTTP/1 body. It holds the framing of what is still to come.
pub(crate) struct BodyEncoder(BodyFraming);

impl BodyEncoder {
    pub(crate) fn new(framing: BodyFraming) -> Self {
        BodyEncoder(framing)
    }

    /// Whether the HTTP/1 message is complete.
    pub(crate) fn is_done(&self) -> bool {
        matches!(self.0, BodyFraming::None | BodyFraming::Length(0))
    }

    pub(crate) fn data(&mut self, data: &[u8], out: &mut Vec<u8>) -> Result<(), ParseError> {
        match &mut self.0 {
            // An empty chunk would end the body.
            _ if data.is_empty() => {}
            BodyFraming::None => return Err(LENGTH_MISMATCH),
            BodyFraming::Length(left) => {
                *left = left.checked_sub(data.len() as u64).ok_or(LENGTH_MISMATCH)?;
                out.extend_from_slice(data);
            }
            BodyFraming::Chunked => write(&[format!("{:x}\r\n", data.len()).as_bytes(), data, b"\r\n"], out),
            BodyFraming::UntilClose => out.extend_from_slice(data),
        }
        Ok(())
    }

    /// Ends the body. Only a chunked one keeps its trailers.
    pub(crate) fn end(&mut self, trailers: Option<&HeaderMap>, out: &mut Vec<u8>) -> Result<(), ParseError> {
        match self.0 {
            BodyFraming::Length(1..) => return Err(LENGTH_MISMATCH),
            BodyFraming::Chunked => {
                out.extend_from_slice(b"0\r\n");
                for (name, value) in trailers.into_iter().flatten() {
                    if is_allowed_trailer(name) && name.as_str().bytes().all(is_token_byte) {
                        write_header(name, value, out);
                    }
                }
                out.extend_from_slice(b"\r\n");
            }
            _ => {}
        }
        self.0 = BodyFraming::None;
        Ok(())
    }
}
