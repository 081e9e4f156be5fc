//! Encodes the check of one request. The authorizer never gets the request's body.

use super::CheckError;
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderName, HeaderValue, Request};
use prost::encoding::{WireType, encode_key, encode_varint};
use sealane_core::labels::IDENTITY_HEADER;
use sealane_core::time::Millis;
use sealane_http::RequestFields;
use sealane_http::codec::{is_same_name, matches_name};
use sealane_http::subrequest::Subrequest;
use sealane_ingress::forwarded::TRUSTED_PROXY_HEADERS;
use sealane_route::access::{Authorizer, AuthorizerProtocol, RequestPath};
use std::net::SocketAddr;

/// Counts the checks that a check is nested in. A client that sends it can only make its own request fail.
pub(crate) const DEPTH_HEADER: &str = "sealane-authorizer-depth";
const CHECK_METHOD: &str = "envoy.service.auth.v3.Authorization/Check";
/// The scheme that the application sees.
const SCHEME: &[u8] = b"http";
/// Most checks fit into a buffer of this size.
const INITIAL_BUFFER_BYTES: usize = 1024;

/// One end of the checked request.
pub(crate) struct CheckPeer<'a> {
    pub(crate) address: SocketAddr,
    /// The SPIFFE ID.
    pub(crate) principal: Option<&'a str>,
}

/// Both ends of the checked request.
pub(crate) struct CheckPeers<'a> {
    pub(crate) source: CheckPeer<'a>,
    pub(crate) destination: CheckPeer<'a>,
    /// Set by an ingress. It replaces the request's own forwarding headers, which a client can forge.
    pub(crate) forwarded: Option<ForwardedClient>,
}

/// The values of `X-Forwarded-For` and `X-Forwarded-Proto`.
pub(crate) struct ForwardedClient {
    pub(crate) address: String,
    pub(crate) scheme: &'static str,
}

/// What an authorizer is asked about.
pub(crate) struct CheckRequest<'a> {
    pub(crate) authorizer: &'a Authorizer,
    pub(crate) request: &'a dyn RequestFields,
    pub(crate) peers: CheckPeers<'a>,
    pub(crate) time: Millis,
}

impl CheckRequest<'_> {
    pub(crate) fn encode(&self) -> Result<Subrequest, CheckError> {
        // An authorizer may have an authorizer of its own, but that one may not.
        let depth = match self.request.header(DEPTH_HEADER).as_deref() {
            None => "1",
            Some(b"1") => "2",
            Some(_) => return Err(CheckError::Loop),
        };
        let host = self.request.header("host").unwrap_or_default();
        // Some applications read `Host` although the target or `:authority` names another host.
        let names_other_host = |(name, value): &(&[u8], &[u8])| {
            name.eq_ignore_ascii_case(b"host") && !value.eq_ignore_ascii_case(&host)
        };
        if host.contains(&b',') || self.request.fields().iter().any(names_other_host) {
            return Err(CheckError::AmbiguousRequest);
        }
        match self.authorizer.protocol {
            AuthorizerProtocol::Http => self.encode_http(&host, depth).map(Subrequest::Http1),
            AuthorizerProtocol::Grpc => Ok(self.encode_grpc(&host, depth)),
        }
    }

    /// The WebSocket of HTTP/2 is checked like that of HTTP/1.
    fn method(&self) -> &[u8] {
        let method = self.request.method();
        if method == b"CONNECT" { b"GET" } else { method }
    }

    /// The client's headers that the authorizer gets, apart from `Host`, sorted by name.
    fn headers(&self) -> Vec<(&[u8], &[u8])> {
        let listed = &self.authorizer.request_headers;
        let sends_all = listed.is_empty() && self.authorizer.protocol == AuthorizerProtocol::Grpc;
        let mut fields = self.request.fields();
        fields.retain(|(name, _)| {
            let is = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
            let is_protected = || {
                !is("cookie")
                    && self.authorizer.response_headers.iter().any(|own| is_same_name(name, own.as_bytes()))
            };
            (sends_all && !is_protected() || is("authorization") || listed.iter().any(|listed| is(listed)))
                && !["host", IDENTITY_HEADER, DEPTH_HEADER]
                    .iter()
                    .any(|own| is_same_name(name, own.as_bytes()))
        });
        if let Some(ForwardedClient { address, scheme }) = &self.peers.forwarded {
            fields.retain(|(name, _)| !is_forwarding_header(name));
            fields.push((b"x-forwarded-for", address.as_bytes()));
            fields.push((b"x-forwarded-proto", scheme.as_bytes()));
        }
        fields.sort_by(|one, other| lowercase(one.0).cmp(lowercase(other.0)));
        fields
    }

    fn encode_http(&self, host: &[u8], depth: &str) -> Result<Vec<u8>, CheckError> {
        let (prefix, target) = (self.authorizer.path_prefix.as_bytes(), self.request.target());
        let is_origin_form = target.starts_with(b"/") && target.iter().all(|byte| *byte > b' ');
        // With a `..` segment, the check could reach a handler that answers 200 to everybody.
        if !is_origin_form || RequestPath::new(self.request.path()).may_traverse() {
            return Err(CheckError::AmbiguousRequest);
        }
        let (mut out, mut headers) = (Vec::with_capacity(INITIAL_BUFFER_BYTES), self.headers());
        let own_path = self.authorizer.path.as_bytes();
        if self.peers.forwarded.is_some() || !own_path.is_empty() {
            let original = [
                ("x-forwarded-host", host),
                ("x-forwarded-method", self.method()),
                ("x-forwarded-uri", target),
            ];
            headers.retain(|(name, _)| !original.iter().any(|(own, _)| is_same_name(name, own.as_bytes())));
            headers.extend(original.map(|(name, value)| (name.as_bytes(), value)));
        }
        let path = if own_path.is_empty() { target } else { own_path };
        append(&mut out, &[self.method(), b" ", prefix, path, b" HTTP/1.1\r\nhost: ", host, b"\r\n"]);
        for lines in headers.chunk_by(|one, other| one.0.eq_ignore_ascii_case(other.0)) {
            out.extend(lowercase(lines[0].0).chain(*b": "));
            joined_value(lines).for_each(|part| out.extend_from_slice(part));
            out.extend_from_slice(b"\r\n");
        }
        if let Some(principal) = self.peers.source.principal {
            append(&mut out, &[IDENTITY_HEADER.as_bytes(), b": ", principal.as_bytes(), b"\r\n"]);
        }
        append(
            &mut out,
            &[DEPTH_HEADER.as_bytes(), b": ", depth.as_bytes(), b"\r\ncontent-length: 0\r\n\r\n"],
        );
        Ok(out)
    }

    /// Writes `envoy.service.auth.v3.CheckRequest` straight from the head, so that a header costs no allocation.
    fn encode_grpc(&self, host: &[u8], depth: &'static str) -> Subrequest {
        let mut out = Vec::with_capacity(INITIAL_BUFFER_BYTES);
        out.extend([0; 5]);
        nested(&mut out, 1, |attributes| {
            nested(attributes, 1, |source| self.peers.source.encode(source));
            nested(attributes, 2, |destination| self.peers.destination.encode(destination));
            nested(attributes, 4, |request| {
                nested(request, 1, |time| {
                    number(time, 1, self.time.0 / 1000);
                    number(time, 2, self.time.0 % 1000 * 1_000_000);
                });
                nested(request, 2, |http| self.encode_http_attributes(host, http));
            });
        });
        let length = u32::try_from(out.len() - 5).unwrap_or(u32::MAX);
        out[1..5].copy_from_slice(&length.to_be_bytes());
        let service = &self.authorizer.service;
        let uri =
            ["http://", service.name.as_str(), ".", service.namespace.as_str(), "/", CHECK_METHOD].concat();
        let head = Request::post(uri)
            .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(TE, HeaderValue::from_static("trailers"))
            .header(const { HeaderName::from_static(DEPTH_HEADER) }, HeaderValue::from_static(depth));
        Subrequest::Grpc(Box::new(head.body(()).expect("two DNS labels are a valid authority")), out.into())
    }

    /// Writes `AttributeContext.HttpRequest`. Each pseudo-header has a field of its own, and is in the map of headers too.
    fn encode_http_attributes(&self, host: &[u8], out: &mut Vec<u8>) {
        let (method, target) = (self.method(), self.request.target());
        let scheme = self.peers.forwarded.as_ref().map_or(SCHEME, |client| client.scheme.as_bytes());
        for (tag, name, value) in
            [(2, ":method", method), (4, ":path", target), (5, ":authority", host), (6, ":scheme", scheme)]
        {
            string(out, tag, value);
            header_entry(out, &[(name.as_bytes(), value)]);
        }
        for lines in self.headers().chunk_by(|one, other| one.0.eq_ignore_ascii_case(other.0)) {
            header_entry(out, lines);
        }
        let size =
            self.request.header("content-length").and_then(|text| str::from_utf8(&text).ok()?.parse().ok());
        number(out, 9, size.unwrap_or(-1_i64) as u64);
        string(out, 10, self.request.protocol());
    }
}

impl CheckPeer<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        nested(out, 1, |address| {
            nested(address, 1, |socket_address| {
                string(socket_address, 2, self.address.ip().to_canonical().to_string().as_bytes());
                number(socket_address, 3, self.address.port().into());
            });
        });
        string(out, 4, self.principal.unwrap_or_default().as_bytes());
    }
}

fn is_forwarding_header(name: &[u8]) -> bool {
    TRUSTED_PROXY_HEADERS.iter().any(|pattern| matches_name(name, pattern.as_bytes()))
}

fn lowercase(name: &[u8]) -> impl Iterator<Item = u8> {
    name.iter().map(u8::to_ascii_lowercase)
}

/// The values of all lines of one header, with separators between them.
fn joined_value<'a>(lines: &[(&'a [u8], &'a [u8])]) -> impl Iterator<Item = &'a [u8]> {
    let separator: &[u8] = if lines[0].0.eq_ignore_ascii_case(b"cookie") { b"; " } else { b"," };
    lines.iter().flat_map(move |(_, value)| [separator, *value]).skip(1)
}

fn append(out: &mut Vec<u8>, parts: &[&[u8]]) {
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

fn header_entry(out: &mut Vec<u8>, lines: &[(&[u8], &[u8])]) {
    nested(out, 3, |entry| {
        nested(entry, 1, |key| key.extend(lowercase(lines[0].0)));
        nested(entry, 2, |value| joined_value(lines).for_each(|part| append_utf8(value, part)));
    });
}

/// Writes a length-delimited protobuf field.
fn nested(out: &mut Vec<u8>, tag: u32, write: impl FnOnce(&mut Vec<u8>)) {
    encode_key(tag, WireType::LengthDelimited, out);
    let start = out.len();
    write(out);
    let length = out.len() - start;
    encode_varint(length as u64, out);
    out[start..].rotate_left(length);
}

fn string(out: &mut Vec<u8>, tag: u32, value: &[u8]) {
    nested(out, tag, |out| append_utf8(out, value));
}

/// Servers reject a whole message for one string that is not UTF-8.
fn append_utf8(out: &mut Vec<u8>, value: &[u8]) {
    out.extend_from_slice(String::from_utf8_lossy(value).as_bytes());
}

fn number(out: &mut Vec<u8>, tag: u32, value: u64) {
    encode_key(tag, WireType::Varint, out);
    encode_varint(value, out);
}
