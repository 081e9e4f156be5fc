//! Reads and edits a parsed HTTP/1 head for routes. Lines that no edit names keep their bytes.

use crate::codec::{
    ParseError, RequestHead, append_headers, head, parse_request, raw_headers, remove_headers,
};
use crate::filter::RequestFields;
use crate::limits::Limits;
use crate::plan::{HeaderEdit, RequestPlan, header_names_edit};
use bytes::Bytes;
use http::HeaderName;
use sealane_route::matches::{RouteRequest, join_header_lines};
use std::borrow::Cow;
use std::cell::OnceCell;

/// Room for the headers that edits commonly add, so that the buffer of a head does not grow.
const ADDED_HEADER_BYTES: usize = 128;

/// A complete, valid request head. It is read only if a route asks.
pub(crate) struct RequestView<'a> {
    bytes: &'a [u8],
    parts: OnceCell<RequestParts<'a>>,
    /// The parser's result, which saves a search of the head.
    offers_upgrade: Option<bool>,
}

struct RequestParts<'a> {
    method: &'a [u8],
    /// The authority of a target in absolute form.
    authority: Option<&'a [u8]>,
    target: &'a [u8],
    path: &'a [u8],
    version: &'a [u8],
    headers: &'a [u8],
}

impl<'a> RequestView<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        RequestView { bytes, parts: OnceCell::new(), offers_upgrade: None }
    }

    /// The view of the parsed head at the start of `buffer`.
    pub(super) fn of(buffer: &'a [u8], head: &RequestHead) -> Self {
        RequestView { offers_upgrade: Some(head.offers_upgrade), ..Self::new(&buffer[..head.len]) }
    }

    fn parts(&self) -> &RequestParts<'a> {
        self.parts.get_or_init(|| {
            let (line, headers) = head::split_start_line(self.bytes);
            let mut words = line.trim_ascii_start().splitn(3, |byte| *byte == b' ');
            let [method, target, version] = std::array::from_fn(|_| words.next().unwrap_or_default());
            let (authority, target) = split_absolute_form(target);
            let path = target.split(|byte| *byte == b'?').next().unwrap_or_default();
            RequestParts { method, authority, target, path, version, headers }
        })
    }

    /// The head with a plan's changes. A new target or host turns an absolute target into a path.
    fn edit(&self, plan: &RequestPlan) -> Vec<u8> {
        let parts = self.parts();
        let mut edits = Cow::Borrowed(&plan.request_edits[..]);
        let mut edited = Vec::with_capacity(self.bytes.len() + ADDED_HEADER_BYTES);
        if plan.target.is_none() && plan.host.is_none() {
            edited.extend_from_slice(head::split_start_line(self.bytes).0);
        } else {
            let target = plan.target.as_deref().unwrap_or(parts.target);
            edited.extend([parts.method, target, parts.version].join(&b' '));
            if let Some(host) = plan.host.as_deref().map(str::as_bytes).or(parts.authority) {
                edits.to_mut().push(HeaderEdit::set("Host", host));
            }
        }
        edit_headers(parts.headers, &edits, &mut edited);
        edited
    }
}

/// Removes the `protected` headers from the head at the start of `buffer`, and applies the plan.
///
/// The result is always that of [`parse_request`] for the edited head. The parser runs only if that result may differ from `head`
/// in more than the length.
pub(super) fn edit_request(
    buffer: &mut Vec<u8>,
    mut head: RequestHead,
    protected: &[HeaderName],
    plan: Option<&RequestPlan>,
    limits: &Limits,
) -> Result<RequestHead, ParseError> {
    let mut needs_parsing = !protected.is_empty() && remove_headers(buffer, &mut head, protected);
    if let Some(plan) = plan.filter(|plan| plan.edits_request()) {
        needs_parsing |=
            apply_plan(buffer, &mut head, plan) || may_exceed_limits(&buffer[..head.len], limits);
    }
    if !needs_parsing {
        return Ok(head);
    }
    parse_request(&buffer[..head.len], limits)?.ok_or(ParseError::Invalid("the edited head is incomplete"))
}

/// Applies a plan, and updates the head's length. Adding headers needs no copy of the head.
///
/// Returns whether the head must be parsed again, because the plan does more than add opaque headers.
fn apply_plan(buffer: &mut Vec<u8>, head: &mut RequestHead, plan: &RequestPlan) -> bool {
    let edits = &plan.request_edits;
    if plan.target.is_none() && plan.host.is_none() && !edits.iter().any(|edit| edit.removes) {
        let mut added = edits.iter().filter_map(|edit| Some((&*edit.name, edit.value.as_deref()?)));
        append_headers(buffer, head, added.clone());
        !added.all(|(name, value)| head::is_opaque_header(name.as_bytes(), value))
    } else {
        let edited = RequestView::new(&buffer[..head.len]).edit(plan);
        let replaced = std::mem::replace(&mut head.len, edited.len());
        buffer.splice(..replaced, edited);
        true
    }
}

/// Counts every line of the head as a header.
fn may_exceed_limits(head: &[u8], limits: &Limits) -> bool {
    head.len() > limits.max_head_bytes || memchr::memchr_iter(b'\n', head).count() > limits.max_headers
}

/// Splits `http://host/path` into its authority and the rest. Other targets have no authority.
fn split_absolute_form(target: &[u8]) -> (Option<&[u8]>, &[u8]) {
    let scheme = target.iter().take_while(|byte| byte.is_ascii_alphabetic()).count();
    let Some(rest) = target[scheme..].strip_prefix(b"://").filter(|_| scheme > 0) else {
        return (None, target);
    };
    let (authority, rest) =
        rest.split_at(rest.iter().position(|b| b"/?#\\".contains(b)).unwrap_or(rest.len()));
    // Some servers skip further slashes, and read the first segment of `http:///a/b` as the host.
    if authority.is_empty() {
        return (None, target);
    }
    (Some(authority), if rest.is_empty() { b"/" } else { rest })
}

impl RouteRequest for RequestView<'_> {
    fn method(&self) -> &[u8] {
        self.parts().method
    }

    fn target(&self) -> &[u8] {
        self.parts().target
    }

    fn path(&self) -> &[u8] {
        self.parts().path
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        if let Some(authority) = self.parts().authority.filter(|_| name == "host") {
            return Some(authority.into());
        }
        let values = head::lines(self.parts().headers).filter_map(|line| {
            let (own, value) = line.split_at_checked(name.len())?;
            let value = value.strip_prefix(b":")?;
            own.eq_ignore_ascii_case(name.as_bytes()).then(|| value.trim_ascii())
        });
        join_header_lines(name, values)
    }
}

impl RequestFields for RequestView<'_> {
    fn protocol(&self) -> &[u8] {
        self.parts().version.trim_ascii()
    }

    fn offers_upgrade(&self) -> bool {
        self.offers_upgrade.unwrap_or_else(|| self.header("upgrade").is_some())
    }

    fn overrides_host_header(&self) -> bool {
        self.parts().authority.is_some()
    }

    fn fields(&self) -> Vec<(&[u8], &[u8])> {
        let lines = head::lines(self.parts().headers).filter_map(head::split_header);
        lines.map(|(name, value)| (name, value.trim_ascii())).collect()
    }
}

/// The bytes of a response of the proxy itself, from its head and body. A response to HEAD has no body.
pub(super) fn encode_local_response(parts: (Vec<u8>, Bytes), edits: &[HeaderEdit], is_head: bool) -> Vec<u8> {
    let ((head, body), mut bytes) = (parts, Vec::new());
    edit_head(&head, edits, &mut bytes);
    if !is_head {
        bytes.extend_from_slice(&body);
    }
    bytes
}

/// Appends a complete head to `out`, with edited headers.
pub(super) fn edit_head(bytes: &[u8], edits: &[HeaderEdit], out: &mut Vec<u8>) {
    let (status_line, headers) = head::split_start_line(bytes);
    out.reserve(bytes.len() + ADDED_HEADER_BYTES);
    out.extend_from_slice(status_line);
    let start = out.len();
    edit_headers(headers, edits, out);
    if let Some(list) = header_names_edit(edits, raw_headers(&out[start..]).map(|header| header.name))
        && status_line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).nth(1) != Some(b"304")
    {
        edit_headers(&out.split_off(start), &[list], out);
    }
}

/// `headers` ends with the head's empty line.
fn edit_headers(headers: &[u8], edits: &[HeaderEdit], out: &mut Vec<u8>) {
    let (lines, line_ending) =
        headers.split_at(headers.len() - if headers.ends_with(b"\r\n") { 2 } else { 1 });
    let is_removed = |name: &[u8], by: &[HeaderEdit]| {
        by.iter().any(|edit| edit.removes && edit.name.as_bytes().eq_ignore_ascii_case(name))
    };
    if edits.iter().any(|edit| edit.removes) {
        for header in raw_headers(lines).filter(|header| !is_removed(header.name, edits)) {
            out.extend_from_slice(header.bytes);
        }
    } else {
        out.extend_from_slice(lines);
    }
    for (at, HeaderEdit { name, value, .. }) in edits.iter().enumerate() {
        if let Some(value) = value.as_ref().filter(|_| !is_removed(name.as_bytes(), &edits[at + 1..])) {
            [name.as_bytes(), b": ", value, line_ending].iter().for_each(|part| out.extend_from_slice(part));
        }
    }
    out.extend_from_slice(line_ending);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_headers_keep_the_line_ending_and_precede_the_body() {
        let request_edits = vec![HeaderEdit::add("A", "1"), HeaderEdit::add("B", "2")];
        let plan = RequestPlan { request_edits, ..RequestPlan::default() };
        for line_ending in ["\r\n", "\n"] {
            let bytes = |text: &str| text.replace('|', line_ending).into_bytes();
            let mut buffer = bytes("PUT / HTTP/1.1|Content-Length: 4||body");
            let head = parse_request(&buffer, &Limits::DEFAULT).unwrap().unwrap();
            let head = edit_request(&mut buffer, head, &[], Some(&plan), &Limits::DEFAULT).unwrap();
            assert_eq!(buffer, bytes("PUT / HTTP/1.1|Content-Length: 4|A: 1|B: 2||body"));
            assert_eq!(&buffer[head.len..], b"body");
        }
    }

    /// Edits a head without a body, and compares the result with the parser's.
    fn check_edit(request: &str, edit: &HeaderEdit, limits: &Limits) {
        let mut buffer = request.as_bytes().to_vec();
        let head = parse_request(&buffer, limits).unwrap().unwrap();
        let plan = RequestPlan { request_edits: vec![edit.clone()], ..RequestPlan::default() };
        let protected = [HeaderName::from_static("owned")];
        let edited = edit_request(&mut buffer, head, &protected, Some(&plan), limits);
        assert_eq!(edited.map(Some), parse_request(&buffer, limits), "{}", buffer.escape_ascii());
    }

    #[test]
    fn an_edited_head_has_the_result_of_the_parser() {
        let mut edits = vec![
            HeaderEdit::add("", "1"),
            HeaderEdit::add("A", "1\r\nContent-Length: 5"),
            HeaderEdit::add("Authorization", "NTLM a"),
            HeaderEdit::add("Connection", "close"),
            HeaderEdit::add("Content-Length", "5"),
            HeaderEdit::add("Expect", "100-continue"),
            HeaderEdit::add("Transfer-Encoding", "chunked"),
            HeaderEdit::add("Upgrade", "a"),
            HeaderEdit::remove("Host"),
        ];
        edits.extend((0..=u8::MAX).map(|byte| HeaderEdit::add("A", [b'1', byte, b'2'])));
        edits.extend((0..=u8::MAX).map(|byte| HeaderEdit::add(format!("A{}B", char::from(byte)), "1")));
        for request in [
            "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n",
            "GET / HTTP/1.1\r\nOwned: 1\r\nConnection: close\r\n\r\n",
            "GET / HTTP/1.1\r\nConnection: close, owned\n\r\n",
            "PUT / HTTP/1.0\nContent-Length: 4\n\n",
        ] {
            edits.iter().for_each(|edit| check_edit(request, edit, &Limits::DEFAULT));
        }
    }

    #[test]
    fn added_headers_count_against_the_limits() {
        let (request, edit) = ("GET / HTTP/1.1\r\nHost: a\r\n\r\n", HeaderEdit::add("A", "1"));
        for room in 0..8 {
            check_edit(request, &edit, &Limits { max_headers: 1 + room, ..Limits::DEFAULT });
            check_edit(request, &edit, &Limits { max_head_bytes: request.len() + room, ..Limits::DEFAULT });
        }
    }
}
