//! The syntax that request and response heads share: lines, header names and header values.

use std::mem::MaybeUninit;
use std::sync::LazyLock;

use httparse::Header;
pub(crate) use sealane_route::validation::is_token_byte;

use super::{MAX_LENGTH, ParseError};
use crate::limits::Limits;

/// How many headers a parser stores on the stack. A head with more needs an allocation.
const COMMON_HEADERS: usize = 96;

/// The headers that the codec reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KnownHeader {
    /// WWW-Authenticate or Proxy-Authenticate.
    Authenticate,
    /// Authorization or Proxy-Authorization.
    Authorization,
    Connection,
    ContentLength,
    Expect,
    KeepAlive,
    TransferEncoding,
    Upgrade,
}

impl KnownHeader {
    pub(super) fn from_name(name: &[u8]) -> Option<Self> {
        let is = |known: &[u8]| name.eq_ignore_ascii_case(known);
        Some(match name.len() {
            6 if is(b"expect") => Self::Expect,
            7 if is(b"upgrade") => Self::Upgrade,
            10 if is(b"connection") => Self::Connection,
            10 if is(b"keep-alive") => Self::KeepAlive,
            13 if is(b"authorization") => Self::Authorization,
            14 if is(b"content-length") => Self::ContentLength,
            16 if is(b"www-authenticate") => Self::Authenticate,
            17 if is(b"transfer-encoding") => Self::TransferEncoding,
            18 if is(b"proxy-authenticate") => Self::Authenticate,
            19 if is(b"proxy-authorization") => Self::Authorization,
            _ => return None,
        })
    }
}

/// The options in all Connection headers of a head.
#[derive(Debug, Default)]
pub(super) struct ConnectionOptions {
    close: bool,
    keep_alive: bool,
    /// An option is Content-Length or Transfer-Encoding. The next proxy would remove that header as hop-by-hop.
    pub(super) names_framing_header: bool,
}

impl ConnectionOptions {
    pub(super) fn add(&mut self, value: &[u8]) {
        for option in list_elements(value) {
            self.close |= option.eq_ignore_ascii_case(b"close");
            self.keep_alive |= option.eq_ignore_ascii_case(b"keep-alive");
            self.names_framing_header |= is_framing_header(option);
        }
    }

    /// Whether the connection persists after this message (RFC 9112, 9.3).
    pub(super) fn is_persistent(&self, is_http10: bool) -> bool {
        !self.close && (self.keep_alive || !is_http10)
    }
}

pub(super) fn is_framing_header(name: &[u8]) -> bool {
    matches!(KnownHeader::from_name(name), Some(KnownHeader::ContentLength | KnownHeader::TransferEncoding))
}

/// Whether a header is valid, and is none of those that the codec reads.
pub(crate) fn is_opaque_header(name: &[u8], value: &[u8]) -> bool {
    // This runs for each forwarded header that a Gateway adds, and a table is several times faster.
    static IS_TOKEN_BYTE: LazyLock<[bool; 256]> =
        LazyLock::new(|| std::array::from_fn(|byte| u8::try_from(byte).is_ok_and(is_token_byte)));
    let is_token_byte = &*IS_TOKEN_BYTE;
    !name.is_empty()
        && name.iter().all(|byte| is_token_byte[usize::from(*byte)])
        && KnownHeader::from_name(name).is_none()
        && !value.iter().any(u8::is_ascii_control)
}

/// The elements of a comma-separated list, without surrounding whitespace. Empty elements are included.
pub(crate) fn list_elements(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

/// Whether credentials or a challenge use a scheme that authenticates the connection instead of the request.
pub(super) fn is_connection_auth(value: &[u8]) -> bool {
    let scheme = value.split(u8::is_ascii_whitespace).next().unwrap_or_default();
    scheme.eq_ignore_ascii_case(b"ntlm") || scheme.eq_ignore_ascii_case(b"negotiate")
}

/// Parses a Content-Length value, and checks it against the earlier one of the same head.
pub(crate) fn parse_content_length(value: &[u8], earlier: Option<u64>) -> Result<u64, ParseError> {
    let append_digit =
        |length: u64, byte: &u8| length.checked_mul(10)?.checked_add(char::from(*byte).to_digit(10)?.into());
    match value.iter().try_fold(0, append_digit).filter(|length| !value.is_empty() && *length <= MAX_LENGTH) {
        None => Err(ParseError::Invalid("invalid Content-Length")),
        Some(length) if earlier.is_some_and(|earlier| earlier != length) => {
            Err(ParseError::Invalid("conflicting Content-Length values"))
        }
        Some(length) => Ok(length),
    }
}

/// Calls `parse` with the part of the input that a head may occupy, and with room for its headers.
pub(super) fn parse_within_limits<'a, T>(
    bytes: &'a [u8],
    limits: &Limits,
    parse: impl Fn(&'a [u8], &mut [MaybeUninit<Header<'a>>]) -> Result<Option<T>, ParseError>,
) -> Result<Option<T>, ParseError> {
    let bytes = &bytes[..bytes.len().min(limits.max_head_bytes)];
    let mut headers = [const { MaybeUninit::uninit() }; COMMON_HEADERS];
    let parsed = match parse(bytes, &mut headers[..COMMON_HEADERS.min(limits.max_headers)]) {
        Err(ParseError::TooManyHeaders(_)) => {
            parse(bytes, &mut Box::new_uninit_slice(lines(bytes).count().min(limits.max_headers)))
        }
        parsed => parsed,
    };
    match parsed {
        Ok(None) if bytes.len() == limits.max_head_bytes => {
            Err(ParseError::HeadTooLarge(limits.max_head_bytes))
        }
        parsed => parsed,
    }
}

/// The offset of `part`, which must be a subslice of `bytes`.
pub(super) fn offset_of(part: &[u8], bytes: &[u8]) -> usize {
    part.as_ptr().addr() - bytes.as_ptr().addr()
}

/// The lines of the input, each with its line ending.
pub(crate) fn lines(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let end = memchr::memchr(b'\n', bytes).map_or(bytes.len(), |at| at + 1);
        bytes.split_off(..end).filter(|line| !line.is_empty())
    })
}

/// Splits a head after its start line. Empty lines before the start line belong to the first part.
pub(crate) fn split_start_line(head: &[u8]) -> (&[u8], &[u8]) {
    let start_line = lines(head).find(|line| !matches!(line, [b'\r', b'\n'] | [b'\n']));
    head.split_at(start_line.map_or(head.len(), |line| offset_of(line, head) + line.len()))
}

/// Splits a header line at its colon, into the name and the value with their whitespace.
pub(crate) fn split_header(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let colon = line.iter().position(|byte| *byte == b':')?;
    Some((&line[..colon], &line[colon + 1..]))
}
