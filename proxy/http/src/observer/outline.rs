//! Finds where an HTTP/1 head ends, and how its body is framed.
//!
//! The observer refuses nothing, so it does not validate a head as the codec does. It reads only the start line, the two
//! framing headers and HTTP2-Settings.

use crate::codec::ParseError::{self, Invalid};
use crate::codec::{BodyFraming, head};

/// What the observer reads of a head.
pub(super) struct HeadOutline<'a> {
    /// The length in bytes, with any empty lines before the start line.
    pub(super) len: usize,
    pub(super) has_http2_settings: bool,
    start_line: &'a [u8],
    /// An error matters only if Content-Length decides the framing.
    content_length: Option<Result<u64, ParseError>>,
    /// The framing that the last transfer coding gives.
    transfer_framing: Option<BodyFraming>,
}

/// The methods that change how a response is framed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestMethod {
    Head,
    Connect,
    Other,
}

impl RequestMethod {
    /// Whether the connection stops being HTTP after a final response with this status.
    pub(super) fn opens_tunnel(self, status: u16) -> bool {
        status == 101 || self == RequestMethod::Connect && status < 300
    }
}

/// The offset of the first LF. Header lines are short, so testing a word at a time is faster than a call of `memchr`.
fn line_end(bytes: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let (words, tail) = bytes.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let other_bits = u64::from_le_bytes(*word) ^ (ONES * u64::from(b'\n'));
        let zero_bytes = other_bits.wrapping_sub(ONES) & !other_bits & (ONES << 7);
        if zero_bytes != 0 {
            return Some(index * 8 + zero_bytes.trailing_zeros() as usize / 8);
        }
    }
    Some(words.len() * 8 + tail.iter().position(|byte| *byte == b'\n')?)
}

fn header_value<'a>(line: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let (own, rest) = line.split_at_checked(name.len())?;
    rest.trim_ascii_start().strip_prefix(b":").filter(|_| own.eq_ignore_ascii_case(name))
}

impl<'a> HeadOutline<'a> {
    /// Reads the head at the start of `bytes`; `None` if it is incomplete.
    pub(super) fn scan(bytes: &'a [u8]) -> Option<Self> {
        let mut outline = HeadOutline {
            len: 0,
            has_http2_settings: false,
            start_line: &[],
            content_length: None,
            transfer_framing: None,
        };
        while outline.len < bytes.len() {
            let rest = &bytes[outline.len..];
            let line = &rest[..=line_end(rest)?];
            outline.len += line.len();
            match line {
                [b'\r', b'\n'] | [b'\n'] if outline.start_line.is_empty() => {}
                [b'\r', b'\n'] | [b'\n'] => return Some(outline),
                _ if outline.start_line.is_empty() => outline.start_line = line,
                [b'c' | b'C', ..] => outline.add_content_length(line),
                [b't' | b'T', ..] => outline.add_transfer_encoding(line),
                [b'h' | b'H', b't' | b'T', ..] => {
                    outline.has_http2_settings |= header_value(line, b"http2-settings").is_some()
                }
                _ => {}
            }
        }
        None
    }

    fn add_content_length(&mut self, line: &[u8]) {
        let Some(values) = header_value(line, b"content-length") else { return };
        for value in head::list_elements(values) {
            let earlier = self.content_length.transpose();
            self.content_length =
                Some(earlier.and_then(|earlier| head::parse_content_length(value, earlier)));
        }
    }

    fn add_transfer_encoding(&mut self, line: &[u8]) {
        let Some(codings) = header_value(line, b"transfer-encoding") else { return };
        let counts = |coding: &&[u8]| !coding.is_empty() && !coding.eq_ignore_ascii_case(b"identity");
        if let Some(last) = head::list_elements(codings).filter(counts).last() {
            let is_chunked = last.eq_ignore_ascii_case(b"chunked");
            self.transfer_framing =
                Some(if is_chunked { BodyFraming::Chunked } else { BodyFraming::UntilClose });
        }
    }

    fn framing(&self, without_headers: BodyFraming) -> Result<BodyFraming, ParseError> {
        Ok(match (self.transfer_framing, self.content_length) {
            (Some(framing), _) => framing,
            (None, Some(length)) => BodyFraming::from_length(length?),
            (None, None) => without_headers,
        })
    }

    /// The method and the framing, if this is the head of a request.
    pub(super) fn request(&self) -> Result<(RequestMethod, BodyFraming), ParseError> {
        let method = match self.start_line.trim_ascii_end() {
            line if !line.ends_with(b" HTTP/1.1") && !line.ends_with(b" HTTP/1.0") => {
                return Err(Invalid("invalid HTTP version"));
            }
            line if line.starts_with(b"HEAD ") => RequestMethod::Head,
            line if line.starts_with(b"CONNECT ") => RequestMethod::Connect,
            _ => RequestMethod::Other,
        };
        Ok((method, self.framing(BodyFraming::None)?))
    }

    /// The status and the framing, if this is the head of a response.
    pub(super) fn response(&self, method: RequestMethod) -> Result<(u16, BodyFraming), ParseError> {
        let after_version = self.start_line.strip_prefix(b"HTTP/1.").and_then(|rest| rest.get(1..));
        let Some(&[first @ b'1'..=b'9', second @ b'0'..=b'9', third @ b'0'..=b'9', ..]) =
            after_version.map(<[u8]>::trim_ascii_start)
        else {
            return Err(Invalid("invalid status line"));
        };
        let status =
            [first, second, third].iter().fold(0, |status, digit| status * 10 + u16::from(digit - b'0'));
        let has_no_body = matches!(status, 100..200 | 204 | 304)
            || method == RequestMethod::Head
            || method.opens_tunnel(status);
        Ok((status, if has_no_body { BodyFraming::None } else { self.framing(BodyFraming::UntilClose)? }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{parse_request, parse_response};
    use crate::limits::Limits;
    use proptest::prelude::*;

    const HEADERS: &str = "((?i-u:content-length|transfer-encoding|content-lengths|cookie|te) ?: ?\
                           (0|7|12|7, 7|x|chunked|gzip|identity|gzip, Chunked|chunked, identity)?\r?\n){0,3}\r?\nrest";

    proptest! {
        #[test]
        fn heads_that_the_codec_accepts_are_framed_as_the_codec_frames_them(
            request_line in "(\r\n)?(GET|HEAD|CONNECT|HEADS) / HTTP/1\\.[01]\r?\n",
            status_line in "(\r\n)?HTTP/1\\.[01] {1,2}(100|101|200|204|304|503)( OK)?\r?\n",
            request_headers in prop_oneof![HEADERS, "\r\n"],
            response_headers in HEADERS,
        ) {
            let (request, response) = (request_line + &request_headers, status_line + &response_headers);
            let Ok(Some(parsed)) = parse_request(request.as_bytes(), &Limits::default()) else { return Ok(()) };
            let outline = HeadOutline::scan(request.as_bytes()).unwrap();
            let (method, framing) = outline.request().unwrap();
            prop_assert_eq!((outline.len, framing), (parsed.len, parsed.body));
            if let Ok(Some(parsed)) = parse_response(response.as_bytes(), &parsed, &Limits::default()) {
                let outline = HeadOutline::scan(response.as_bytes()).unwrap();
                prop_assert_eq!((outline.len, outline.response(method)), (parsed.len, Ok((parsed.status, parsed.body))));
            }
        }
    }
}
