//! Removes a header that the proxy owns from the head and the trailers of a request, and writes the proxy's value.
//! The proxy also owns the offers of upgrades that carry requests.

use super::head::{self, KnownHeader};
use super::upgrade::{HTTP2_SETTINGS, carries_requests, protocols};
use super::{BodyScanner, ParseError, RequestHead};
use http::{HeaderName, HeaderValue};

fn fold(byte: &u8) -> u8 {
    if byte.is_ascii_alphanumeric() { byte.to_ascii_lowercase() } else { b'_' }
}

/// Whether some server reads both names as one. CGI servers and PHP ignore case, and read punctuation as `_`.
#[inline]
pub fn is_same_name(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len()
        && one.iter().zip(other).all(|(one, other)| one == other || fold(one) == fold(other))
}

/// Like [`is_same_name`], but a `pattern` that ends in `-*` matches every name with that prefix.
#[inline]
pub fn matches_name(name: &[u8], pattern: &[u8]) -> bool {
    match pattern {
        [.., b'-', b'*'] => {
            let prefix = &pattern[..pattern.len() - 1];
            name.get(..prefix.len()).is_some_and(|start| is_same_name(start, prefix))
        }
        _ => is_same_name(name, pattern),
    }
}

/// Replaces the header `name` in the head at the start of `buffer`, and updates the head's length. Also removes the name from
/// Connection, which would make a later hop drop the header, and removes offers of upgrades that carry requests.
pub(crate) fn replace_header(
    buffer: &mut Vec<u8>,
    request: &mut RequestHead,
    name: &HeaderName,
    value: Option<&HeaderValue>,
) {
    remove_headers(buffer, request, std::slice::from_ref(name));
    if let Some(value) = value {
        append_headers(buffer, request, [(name.as_str(), value.as_bytes())]);
    }
}

/// Adds headers at the end of the head at the start of `buffer`, and updates the head's length.
pub(crate) fn append_headers<'a>(
    buffer: &mut Vec<u8>,
    request: &mut RequestHead,
    headers: impl IntoIterator<Item = (&'a str, &'a [u8])>,
) {
    let (is_crlf, before) = (buffer[..request.len].ends_with(b"\r\n"), buffer.len());
    for (name, value) in headers {
        buffer.extend_from_slice(name.as_bytes());
        buffer.extend_from_slice(b": ");
        buffer.extend_from_slice(value);
        if is_crlf { buffer.extend_from_slice(b"\r\n") } else { buffer.push(b'\n') }
    }
    let added = buffer.len() - before;
    buffer[request.len - 1 - usize::from(is_crlf)..].rotate_right(added);
    request.len += added;
}

/// Removes offers of upgrades that carry requests from the head at the start of `buffer`, and updates the head's length.
pub(crate) fn remove_http_upgrades(buffer: &mut Vec<u8>, request: &mut RequestHead) {
    if request.offers_upgrade {
        remove_headers(buffer, request, &[]);
    }
}

/// Like [`replace_header`] without a value, for several names. Returns whether the head has changed.
pub(crate) fn remove_headers(buffer: &mut Vec<u8>, request: &mut RequestHead, names: &[HeaderName]) -> bool {
    let bytes = &buffer[..request.len];
    let (request_line, headers) = head::split_start_line(bytes);
    let removal = Removal::new(bytes, names, request.offers_upgrade);
    let changes = head::lines(headers).any(|line| removal.rewrite(line).is_some());
    if changes {
        let mut kept = Vec::with_capacity(headers.len());
        for line in head::lines(headers) {
            kept.extend_from_slice(removal.rewrite(line).as_deref().unwrap_or(line));
        }
        let replaced = request_line.len()..request.len;
        request.len = replaced.start + kept.len();
        buffer.splice(replaced, kept);
    }
    changes
}

/// What is removed from one head.
struct Removal<'a> {
    names: &'a [HeaderName],
    /// A bit for the first letter of each name. It rules out most lines with one comparison.
    initials: u128,
    removes_some_upgrade: bool,
    removes_all_upgrades: bool,
}

fn initial_bit(text: &[u8]) -> u128 {
    text.first().map_or(0, |byte| 1 << fold(byte))
}

impl<'a> Removal<'a> {
    fn new(bytes: &[u8], names: &'a [HeaderName], offers_upgrade: bool) -> Self {
        let removes_some_upgrade = offers_upgrade && protocols(bytes).any(carries_requests);
        Removal {
            names,
            initials: names.iter().fold(0, |bits, name| bits | initial_bit(name.as_ref())),
            removes_some_upgrade,
            removes_all_upgrades: removes_some_upgrade && protocols(bytes).all(carries_requests),
        }
    }

    fn removes_header(&self, name: &[u8]) -> bool {
        self.names.iter().any(|owned| matches_name(name, owned.as_ref()))
            || self.removes_some_upgrade && name.eq_ignore_ascii_case(HTTP2_SETTINGS)
            || self.removes_all_upgrades && name.eq_ignore_ascii_case(b"upgrade")
    }

    /// The bytes that replace a header line; `None` if it stays.
    fn rewrite(&self, line: &[u8]) -> Option<Vec<u8>> {
        let has_name = |name: &[u8]| {
            line.get(name.len()) == Some(&b':') && line[..name.len()].eq_ignore_ascii_case(name)
        };
        let may_change = self.initials & initial_bit(line) != 0
            || self.removes_some_upgrade
            || has_name(b"connection")
            || has_name(b"upgrade");
        let (name, value) = may_change.then(|| head::split_header(line))??;
        match KnownHeader::from_name(name) {
            _ if self.removes_header(name) => Some(Vec::new()),
            Some(KnownHeader::Connection) => {
                without_elements(name, value, |option| self.removes_header(option))
            }
            Some(KnownHeader::Upgrade) => without_elements(name, value, carries_requests),
            _ => None,
        }
    }
}

/// A header line without some elements of its list, or nothing if none is left; `None` if all stay.
fn without_elements(name: &[u8], value: &[u8], is_removed: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
    head::list_elements(value).any(&is_removed).then(|| {
        let kept: Vec<_> = head::list_elements(value)
            .filter(|element| !element.is_empty() && !is_removed(element))
            .collect();
        let line_ending: &[u8] = if value.ends_with(b"\r\n") { b"\r\n" } else { b"\n" };
        if kept.is_empty() { Vec::new() } else { [name, b": ", &kept.join(&b", "[..]), line_ending].concat() }
    })
}

/// Removes the trailers with some names from a chunked body.
pub(crate) struct TrailerFilter {
    names: Vec<HeaderName>,
    /// Whether the scanner is inside a line that is removed.
    is_removing: bool,
}

impl TrailerFilter {
    pub(crate) fn new(names: Vec<HeaderName>) -> Self {
        TrailerFilter { names, is_removing: false }
    }

    /// Scans `buffer` from `from` on, and removes the trailers there. Returns where the bytes that may be forwarded end. The
    /// start of a trailer stays behind that until its name is known.
    pub(crate) fn scan(
        &mut self,
        body: &mut BodyScanner,
        buffer: &mut Vec<u8>,
        from: usize,
    ) -> Result<usize, ParseError> {
        let longest = self.names.iter().map(|name| name.as_str().len()).max().unwrap_or(0);
        let (mut read, mut kept) = (from, from);
        while read < buffer.len() && !body.is_done() {
            let rest = &buffer[read..];
            if body.is_at_trailer_start() {
                let is_owned = |name| self.names.iter().any(|owned| matches_name(name, owned.as_ref()));
                self.is_removing =
                    match rest.iter().take(longest + 1).position(|byte| matches!(byte, b':' | b'\n')) {
                        Some(end) => rest[end] == b':' && is_owned(&rest[..end]),
                        None if rest.len() > longest => is_owned(&rest[..=longest]),
                        None => break,
                    };
            }
            let length = body.scan_to_next_trailer(rest)?;
            if !self.is_removing {
                if kept < read {
                    buffer.copy_within(read..read + length, kept);
                }
                kept += length;
            }
            read += length;
        }
        buffer.drain(kept..read);
        Ok(kept)
    }
}
