//! What filters do to one request: edits, mirrors, or a response from the proxy itself.

use crate::compression::ResponseCompression;
use crate::error::ProxyError;
use crate::limits::Limits;
use crate::mirror::MirrorSender;
use crate::proxy_status::ProxyStatus;
use crate::refusal::AuthorizerRefusal;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use std::borrow::Cow;
use std::collections::BTreeSet;

/// The plan of a request. It is allocated at the first edit.
#[derive(Debug, Default)]
pub struct LazyPlan(pub(crate) Option<Box<RequestPlan>>);

impl LazyPlan {
    /// The plan, for a change.
    pub fn edit(&mut self) -> &mut RequestPlan {
        self.0.get_or_insert_default()
    }

    /// The limits of this request.
    pub(crate) fn limits(&self, mut limits: Limits) -> Limits {
        if let Some(max_bytes) = self.0.as_ref().and_then(|plan| plan.max_body_bytes) {
            limits.limit_body(max_bytes);
        }
        limits
    }

    pub(crate) fn buffer_body_bytes(&self) -> Option<u32> {
        self.0.as_ref()?.buffer_body_bytes
    }

    pub(crate) fn response_edits(&self) -> &[HeaderEdit] {
        self.0.as_ref().map_or(&[], |plan| &plan.response_edits)
    }
}

/// The changes that filters make to a request and its response.
#[derive(Debug, Default)]
pub struct RequestPlan {
    /// The new path with its query.
    pub target: Option<Vec<u8>>,
    /// The new `Host`, or for HTTP/2 the new `:authority`.
    pub host: Option<String>,
    /// The changes to the request's headers, in order.
    pub request_edits: Vec<HeaderEdit>,
    /// The changes to the headers of the final response, in order. They also apply to every response of the proxy itself.
    pub response_edits: Vec<HeaderEdit>,
    /// The mirrors. Each gets the edited request.
    pub mirrors: Vec<MirrorSender>,
    /// The query parameters that `target` lacks. A later change of the target must not bring them back.
    pub removed_parameters: Vec<String>,
    /// For a public client: a further limit on the size of the body.
    pub max_body_bytes: Option<u64>,
    /// For a public client: the size up to which a body without a declared length is buffered, to get one.
    pub buffer_body_bytes: Option<u32>,
    /// The compression of the response.
    pub compression: Option<Box<ResponseCompression>>,
}

impl RequestPlan {
    /// Whether the request's head changes.
    pub(crate) fn edits_request(&self) -> bool {
        self.target.is_some() || self.host.is_some() || !self.request_edits.is_empty()
    }
}

/// A response that the proxy sends itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LocalResponse {
    /// An error, with `Proxy-Status`.
    Error(ProxyError),
    /// A response without a body, such as a redirect.
    Empty(StatusCode),
    /// The response that an external authorizer chose, with `Proxy-Status`.
    Refusal(Box<AuthorizerRefusal>),
}

impl LocalResponse {
    pub(crate) fn error(&self) -> Option<&ProxyError> {
        match self {
            LocalResponse::Error(error) => Some(error),
            LocalResponse::Empty(_) => None,
            LocalResponse::Refusal(refusal) => Some(&refusal.error),
        }
    }

    /// The HTTP/1 status.
    pub(crate) fn status(&self) -> u16 {
        match self {
            LocalResponse::Error(error) => error.status(),
            LocalResponse::Empty(status) => status.as_u16(),
            LocalResponse::Refusal(refusal) => refusal.status.as_u16(),
        }
    }

    /// The HTTP/1 head and body.
    pub(crate) fn to_http1(&self, closes: bool, limits: &Limits) -> (Vec<u8>, Bytes) {
        let connection = if closes { "Connection: close\r\n" } else { "" };
        match self {
            LocalResponse::Error(error) => {
                let (head, body) = error.for_client(limits).to_http1_parts(connection);
                (head.into(), body.into())
            }
            LocalResponse::Refusal(refusal) => (refusal.to_http1(connection, limits), refusal.sent_body()),
            LocalResponse::Empty(status) => {
                let length = if *status == StatusCode::NO_CONTENT { "" } else { "Content-Length: 0\r\n" };
                (format!("HTTP/1.1 {status}\r\n{length}{connection}\r\n").into(), Bytes::new())
            }
        }
    }

    /// The HTTP/2 response, and its gRPC status.
    pub(crate) fn to_http2(&self, is_grpc: bool, limits: &Limits) -> (Response<()>, Option<u8>) {
        match self {
            LocalResponse::Error(error) => {
                (error.for_client(limits).to_http2(is_grpc), is_grpc.then(|| error.grpc_status()))
            }
            LocalResponse::Refusal(refusal) => refusal.to_http2(is_grpc, limits),
            LocalResponse::Empty(status) => {
                let mut response = Response::new(());
                *response.status_mut() = *status;
                (response, None)
            }
        }
    }
}

/// A change to the headers with one name. The name must be a token, and neither a framing nor a connection header. The
/// value must have no control characters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeaderEdit {
    /// The name, in the spelling for HTTP/1.
    pub name: Cow<'static, str>,
    /// Whether the present headers with this name are removed.
    pub removes: bool,
    /// The value that is appended.
    pub value: Option<Vec<u8>>,
    /// See [`HeaderEdit::set_to_header_names`].
    lists_header_names: bool,
}

impl HeaderEdit {
    /// Replaces a header.
    pub fn set(name: impl Into<Cow<'static, str>>, value: impl Into<Vec<u8>>) -> Self {
        HeaderEdit { name: name.into(), removes: true, value: Some(value.into()), lists_header_names: false }
    }

    /// Appends a header.
    pub fn add(name: impl Into<Cow<'static, str>>, value: impl Into<Vec<u8>>) -> Self {
        HeaderEdit { removes: false, ..HeaderEdit::set(name, value) }
    }

    /// Removes a header.
    pub fn remove(name: impl Into<Cow<'static, str>>) -> Self {
        HeaderEdit { name: name.into(), removes: true, value: None, lists_header_names: false }
    }

    /// Replaces a response header with the names of the other headers that the response has after all edits.
    ///
    /// A 304 gets no list. It has only some of the headers, and its list would replace the full one in the client's cache.
    pub fn set_to_header_names(name: impl Into<Cow<'static, str>>) -> Self {
        HeaderEdit { lists_header_names: true, ..HeaderEdit::remove(name) }
    }
}

/// The edit that completes a [`HeaderEdit::set_to_header_names`] among `edits`, unless a later one replaces or removes that
/// header. `names` are those of the edited response.
pub(crate) fn header_names_edit<'a>(
    edits: &[HeaderEdit],
    names: impl Iterator<Item = &'a [u8]>,
) -> Option<HeaderEdit> {
    let at = edits.iter().rposition(|edit| edit.lists_header_names)?;
    let name = &edits[at].name;
    if edits[at + 1..].iter().any(|later| later.removes && later.name.eq_ignore_ascii_case(name)) {
        return None;
    }
    let names: BTreeSet<_> = names.filter(|name| !name.is_empty()).map(<[u8]>::to_ascii_lowercase).collect();
    Some(HeaderEdit::add(name.clone(), Vec::from_iter(names).join(&b", "[..])))
}

/// The edits that keep the details of a called sidecar's error from a public client.
pub(crate) fn hide_details(error: ProxyStatus<'_>) -> [HeaderEdit; 2] {
    [HeaderEdit::set("Proxy-Status", error.without_details()), HeaderEdit::remove("grpc-message")]
}

/// Applies edits to the headers of an HTTP/2 response.
pub(crate) fn edit_response_header_map(status: StatusCode, headers: &mut HeaderMap, edits: &[HeaderEdit]) {
    edit_header_map(headers, edits);
    if status != StatusCode::NOT_MODIFIED {
        let list = header_names_edit(edits, headers.keys().map(|name| name.as_str().as_bytes()));
        edit_header_map(headers, list.as_slice());
    }
}

/// Applies edits to the headers of an HTTP/2 message.
pub(crate) fn edit_header_map(headers: &mut HeaderMap, edits: &[HeaderEdit]) {
    for edit in edits {
        let Ok(name) = HeaderName::from_bytes(edit.name.as_bytes()) else { continue };
        if edit.removes {
            headers.remove(&name);
        }
        if let Some(Ok(value)) = edit.value.as_deref().map(HeaderValue::from_bytes) {
            headers.append(name, value);
        }
    }
}
