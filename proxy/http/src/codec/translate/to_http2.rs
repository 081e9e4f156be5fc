//! Turns an HTTP/1 head that the codec has accepted into an HTTP/2 head.

use super::{is_allowed_trailer, is_hop_by_hop};
use crate::codec::ParseError::{self, Invalid};
use crate::codec::head::{list_elements, parse_content_length, split_start_line};
use crate::codec::rewrite::is_identity_coding;
use crate::codec::{BodyFraming, RequestHead, ResponseHead, raw_headers};
use crate::repair::carrier::{self, Carrier};
use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, TE, TRANSFER_ENCODING};
use http::uri::Scheme;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri, Version};
use sealane_route::matches::RouteRequest;

const TOO_MANY_HEADERS: ParseError = Invalid("too many headers for HTTP/2");

/// The valid fields among header lines. Their values share one allocation.
fn fields(lines: &[u8]) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
    let shared = Bytes::copy_from_slice(lines);
    raw_headers(lines).filter_map(move |header| {
        let (name, value) = (HeaderName::from_bytes(header.name).ok()?, header.value.trim_ascii());
        let start = crate::codec::head::offset_of(value, lines);
        let unfolded = |_| {
            let parts: Vec<_> = value.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).collect();
            HeaderValue::from_bytes(&parts.join(&b' '))
        };
        let value = HeaderValue::from_maybe_shared(shared.slice(start..start + value.len()));
        Some((name, value.or_else(unfolded).ok()?))
    })
}

/// The end-to-end headers of a head, with the length of its body. `on_removed` gets the others.
fn decode_headers(
    head: &[u8],
    body: BodyFraming,
    mut on_removed: impl FnMut(HeaderName, HeaderValue),
) -> Result<HeaderMap, ParseError> {
    let lines = split_start_line(head).1;
    let count = memchr::memchr_iter(b'\n', lines).count();
    let mut headers = HeaderMap::try_with_capacity(count).map_err(|_| TOO_MANY_HEADERS)?;
    let is_decoded = |coding: &[u8]| is_identity_coding(coding) || coding.eq_ignore_ascii_case(b"chunked");
    for (name, value) in fields(lines) {
        if name == CONTENT_LENGTH {
            // The codec has checked the value if it decides the framing.
            if body != BodyFraming::Chunked && parse_content_length(value.as_bytes(), None).is_ok() {
                headers.insert(name, value);
            }
        } else if name == TRANSFER_ENCODING && !list_elements(value.as_bytes()).all(is_decoded) {
            return Err(Invalid("HTTP/2 cannot carry a transfer coding other than chunked"));
        } else if is_hop_by_hop(&name) {
            on_removed(name, value);
        } else {
            headers.append(name, value);
        }
    }
    Ok(headers)
}

/// Translates a request's head. The headers that `Connection` names stay, or a client could remove those that the proxy has set.
pub(crate) fn decode_request(
    view: &impl RouteRequest,
    head: &RequestHead,
    bytes: &[u8],
) -> Result<Request<()>, ParseError> {
    let host = view.header("host").unwrap_or_default();
    let mut accepts_trailers = false;
    let mut headers = decode_headers(&bytes[..head.len], head.body, |name, value| {
        accepts_trailers |=
            name == TE && list_elements(value.as_bytes()).any(|te| te.eq_ignore_ascii_case(b"trailers"));
    })?;
    headers.remove(HOST);
    if accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    // A target with an unescaped `<` or `>`, bytes that are not UTF-8, a backtick in the path or `"` in the query may be refused
    // here, although an HTTP/1 backend would get it. Browsers percent-encode these.
    let mut request = carrier::carry_target(&mut headers, view.target())
        .and_then(|target| {
            Uri::builder().scheme(Scheme::HTTP).authority(&*host).path_and_query(target).build()
        })
        .and_then(|uri| Request::builder().version(Version::HTTP_2).method(view.method()).uri(uri).body(()))
        .map_err(|_| Invalid("the host or the path is not valid in HTTP/2"))?;
    *request.headers_mut() = headers;
    carrier::prepare_request(&mut request);
    Ok(request)
}

/// Makes `:scheme` describe the connection to the backend. Kestrel refuses a request with another.
pub(crate) fn set_scheme(request: &mut Request<()>, is_tls: bool) {
    let scheme = if is_tls { Scheme::HTTPS } else { Scheme::HTTP };
    match request.uri().scheme() {
        Some(own) if *own == scheme => {}
        Some(_) => {
            let mut parts = std::mem::take(request.uri_mut()).into_parts();
            parts.scheme = Some(scheme);
            *request.uri_mut() = Uri::from_parts(parts).expect("only the scheme of a valid URI has changed");
        }
        None => {
            // The library sends `http` for a request without an authority.
            let headers = request.headers_mut();
            headers.remove(Carrier::Scheme.name());
            headers
                .extend(is_tls.then(|| (Carrier::Scheme.name().clone(), HeaderValue::from_static("https"))));
            carrier::prepare_request(request);
        }
    }
}

/// Translates the head of an interim or final response.
pub(crate) fn decode_response(head: &ResponseHead, bytes: &[u8]) -> Result<Response<()>, ParseError> {
    let mut connection = Vec::new();
    let mut headers = decode_headers(&bytes[..head.len], head.body, |name, value| {
        if name == CONNECTION && value != "keep-alive" {
            connection.push(value);
        }
    })?;
    for option in connection.iter().flat_map(|value| list_elements(value.as_bytes())) {
        headers.remove(str::from_utf8(option).unwrap_or_default());
    }
    if matches!(head.status, ..200 | 204 | 304) {
        // Some HTTP/2 clients take a length without data for a truncated response.
        headers.remove(CONTENT_LENGTH);
    }
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::from_u16(head.status).map_err(|_| Invalid("invalid status code"))?;
    *response.headers_mut() = headers;
    Ok(response)
}

/// Translates the lines after the last chunk.
pub(crate) fn decode_trailers(lines: &[u8]) -> Result<HeaderMap, ParseError> {
    let mut trailers = HeaderMap::new();
    for (name, value) in fields(lines).filter(|(name, _)| is_allowed_trailer(name)) {
        trailers.try_append(name, value).map_err(|_| TOO_MANY_HEADERS)?;
    }
    Ok(trailers)
}
