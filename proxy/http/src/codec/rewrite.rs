//! Copies a response head, and changes only its framing and connection headers. `response.rs` decides on the repair.

use super::head::{self, KnownHeader};

/// What happens to all headers with one name.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum HeaderRepair {
    #[default]
    Keep,
    Remove,
    /// One well-formed line replaces them, at the position of the first.
    Normalize,
}

/// What happens to the headers Connection and Keep-Alive of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionHeaders {
    /// They stay.
    Keep,
    /// One `Connection: close` replaces them.
    Close,
    /// They are removed.
    Remove,
}

/// The changes that make the framing of a response unambiguous.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct FramingRepair {
    pub(super) content_length: HeaderRepair,
    pub(super) transfer_encoding: HeaderRepair,
}

/// Whether an element of Transfer-Encoding leaves the body as it is.
pub(super) fn is_identity_coding(coding: &[u8]) -> bool {
    coding.is_empty() || coding.eq_ignore_ascii_case(b"identity")
}

/// Appends the rewritten head to `out`. `bytes` is one complete head.
pub(super) fn rewrite(
    bytes: &[u8],
    mut repair: FramingRepair,
    connection: ConnectionHeaders,
    out: &mut Vec<u8>,
) {
    const CONNECTION_CLOSE: &[u8] = b"Connection: close";
    let (status_line, rest) = head::split_start_line(bytes);
    let (headers, line_ending) = rest.split_at(rest.len() - if rest.ends_with(b"\r\n") { 2 } else { 1 });
    let (mut connection, mut keep_alive) = match connection {
        ConnectionHeaders::Keep => (HeaderRepair::Keep, HeaderRepair::Keep),
        ConnectionHeaders::Close => (HeaderRepair::Normalize, HeaderRepair::Remove),
        ConnectionHeaders::Remove => (HeaderRepair::Remove, HeaderRepair::Remove),
    };
    out.reserve(bytes.len() + CONNECTION_CLOSE.len() + line_ending.len());
    out.extend_from_slice(status_line);
    for header in raw_headers(headers) {
        let action = match header.known {
            Some(KnownHeader::ContentLength) => &mut repair.content_length,
            Some(KnownHeader::TransferEncoding) => &mut repair.transfer_encoding,
            Some(KnownHeader::Connection) => &mut connection,
            Some(KnownHeader::KeepAlive) => &mut keep_alive,
            _ => &mut HeaderRepair::Keep,
        };
        match action {
            HeaderRepair::Keep => out.extend_from_slice(header.bytes),
            HeaderRepair::Remove => {}
            HeaderRepair::Normalize => {
                match header.known {
                    Some(KnownHeader::ContentLength) => write_content_length(&header, out),
                    Some(KnownHeader::TransferEncoding) => write_transfer_encoding(&header, headers, out),
                    _ => out.extend_from_slice(CONNECTION_CLOSE),
                }
                out.extend_from_slice(line_ending);
                *action = HeaderRepair::Remove;
            }
        }
    }
    if connection == HeaderRepair::Normalize {
        out.extend_from_slice(CONNECTION_CLOSE);
        out.extend_from_slice(line_ending);
    }
    out.extend_from_slice(line_ending);
}

/// Writes the first value. The parser has checked that all values are equal.
fn write_content_length(first: &RawHeader<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(first.name);
    out.extend_from_slice(b": ");
    out.extend_from_slice(head::list_elements(first.value).next().unwrap_or_default());
}

/// Writes the codings of all Transfer-Encoding headers, without `identity`, and with only the last `chunked`.
fn write_transfer_encoding(first: &RawHeader<'_>, headers: &[u8], out: &mut Vec<u8>) {
    let codings = || {
        raw_headers(headers)
            .filter(|header| header.known == Some(KnownHeader::TransferEncoding))
            .flat_map(|header| head::list_elements(header.value))
            .filter(|coding| !is_identity_coding(coding))
            .enumerate()
    };
    let is_chunked = |coding: &[u8]| coding.eq_ignore_ascii_case(b"chunked");
    let last_chunked = codings().filter(|(_, coding)| is_chunked(coding)).map(|(index, _)| index).last();
    out.extend_from_slice(first.name);
    let mut separator = b": ";
    for (_, coding) in codings().filter(|(index, coding)| !is_chunked(coding) || Some(*index) == last_chunked)
    {
        out.extend_from_slice(separator);
        out.extend(coding.iter().map(|byte| if byte.is_ascii_whitespace() { b' ' } else { *byte }));
        separator = b", ";
    }
}

/// A header line with its folded continuation lines. A line without a colon has an empty name.
pub(crate) struct RawHeader<'a> {
    /// All bytes, with the line ending.
    pub(crate) bytes: &'a [u8],
    pub(crate) name: &'a [u8],
    pub(crate) value: &'a [u8],
    known: Option<KnownHeader>,
}

pub(crate) fn raw_headers(mut headers: &[u8]) -> impl Iterator<Item = RawHeader<'_>> {
    std::iter::from_fn(move || {
        let mut lines = head::lines(headers);
        let first = lines.next()?;
        let mut length = first.len();
        while matches!(headers.get(length), Some(b' ' | b'\t')) {
            length += lines.next()?.len();
        }
        let (bytes, rest) = headers.split_at(length);
        headers = rest;
        let (name, value) = match head::split_header(first) {
            Some((name, _)) => (name.trim_ascii(), &bytes[name.len() + 1..]),
            None => Default::default(),
        };
        Some(RawHeader { bytes, name, value, known: KnownHeader::from_name(name) })
    })
}
