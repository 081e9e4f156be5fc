//! The origin server that a request names. A request for a forward proxy (CONNECT, or an absolute target) names none: its host is not
//! the server at the other end of its connection.

use crate::codec::detect::{Detection, HTTP2_PREFACE, detect};
use crate::codec::parse_request;
use crate::filter::RequestFields;
use crate::frame::{END_HEADERS, FRAME_HEADER_BYTES, FrameHeader, HEADERS, header_block};
use crate::hpack::{FieldKind, HpackDecoder};
use crate::http1::RequestView;
use crate::limits::Limits;
use sealane_route::egress::HostName;
use std::task::Poll;

/// The name of a request's origin server; `None` if it has none, or if its headers disagree.
#[must_use]
pub fn origin_name(head: &dyn RequestFields) -> Option<HostName> {
    let name = host_name(&head.header("host").filter(|_| head.method() != b"CONNECT")?)?;
    let agrees = |field: &(&[u8], &[u8])| field.0 != b"host" || host_name(field.1).as_ref() == Some(&name);
    let is_clear =
        !head.overrides_host_header() || head.protocol() == b"HTTP/2" && head.fields().iter().all(agrees);
    is_clear.then_some(name)
}

/// The origin's name in the first request of a connection, for reports only. It is pending while more bytes could give a name.
pub fn first_origin_name(bytes: &[u8], limits: &Limits) -> Poll<Option<HostName>> {
    match detect(bytes) {
        Detection::NeedMore => Poll::Pending,
        Detection::Opaque => Poll::Ready(None),
        Detection::Http1 => match parse_request(bytes, limits) {
            Ok(None) => Poll::Pending,
            Ok(Some(head)) => Poll::Ready(origin_name(&RequestView::new(&bytes[..head.len]))),
            Err(_) => Poll::Ready(None),
        },
        Detection::Http2 => {
            let mut rest = &bytes[HTTP2_PREFACE.len()..];
            while let Some(header) = FrameHeader::parse(rest)
                && let Some(frame) = rest.split_off(..FRAME_HEADER_BYTES + header.length)
            {
                if header.kind == HEADERS {
                    return Poll::Ready(http2_authority(header, frame));
                }
            }
            Poll::Pending
        }
    }
}

fn http2_authority(header: FrameHeader, frame: &[u8]) -> Option<HostName> {
    let block = header_block(header, frame).filter(|_| header.has(END_HEADERS))?;
    let mut found = None;
    // The table cannot hold more than this one block.
    HpackDecoder::for_known_fields(usize::MAX).decode(&block, |name, value| {
        match name.kind {
            FieldKind::Method if *value.decode()? == *b"CONNECT" => return None,
            FieldKind::Authority | FieldKind::Host => found = host_name(&value.decode()?),
            _ => {}
        }
        Some(())
    })?;
    found
}

fn host_name(authority: &[u8]) -> Option<HostName> {
    HostName::of_authority(std::str::from_utf8(authority).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{SETTINGS, encode};

    #[test]
    fn only_a_complete_request_to_an_origin_server_gives_a_name() {
        let headers = encode(HEADERS, END_HEADERS, 1, b"\x82\x41\x09a.example");
        let http2 = [HTTP2_PREFACE, &encode(SETTINGS, 0, 0, &[]), &headers].concat();
        for (bytes, name) in [
            (&http2[..], "a.example"),
            (b"GET / HTTP/1.1\r\nHOST: A.example.:80\r\n\r\n", "a.example"),
            (b"GET / HTTP/1.1\r\nHost: a.example\r\nHost: b.example\r\n\r\n", ""),
            (b"GET http://a.example/ HTTP/1.1\r\nHost: a.example\r\n\r\n", ""),
            (b"CONNECT b.example:443 HTTP/1.1\r\nHost: a.example\r\n\r\n", ""),
            (b"GET / HTTP/1.0\r\n\r\n", ""),
        ] {
            let after = |length: usize| first_origin_name(&bytes[..length], &Limits::default());
            assert!((0..bytes.len()).all(|length| after(length).is_pending()));
            assert_eq!(after(bytes.len()), Poll::Ready(HostName::parse(name)));
        }
    }
}
