//! The proxy's own error responses. Each names its cause in `Proxy-Status` (RFC 9209), and for gRPC in `grpc-status`.

use crate::codec::ParseError;
use crate::limits::Limits;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use sealane_balance::outcome::Outcome;
use sealane_route::access::{Authorizer, Denial, DenialCause};
use sealane_route::matches::RouteRequest;
use std::borrow::Cow;
use std::sync::Arc;

/// The most characters of an error's details that go into a response.
const MAX_DETAILS_LENGTH: usize = 512;
/// The most characters that are kept of a refused request's method and path.
const MAX_REQUEST_LENGTH: usize = 128;
/// Ends details that were shortened.
const ELLIPSIS: &str = "...";

/// Why the proxy answers a request itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProxyErrorKind {
    /// The request is malformed or ambiguous.
    BadRequest,
    /// The request's head exceeds a limit.
    HeadTooLarge,
    /// The request's head did not arrive in time.
    HeadTimeout,
    /// The request's body exceeds the limit.
    BodyTooLarge,
    /// The client paused for too long inside the request's body.
    BodyTimeout,
    /// The request's host belongs to another listener than its connection.
    Misdirected,
    /// The called proxy does not authorize the caller.
    Denied,
    /// An access rule requires a token, and the request has no valid one.
    Unauthenticated,
    /// An access rule cannot be checked: an issuer's keys are missing, or the authorizer has failed.
    AuthorizationUnavailable,
    /// The service or its port does not exist.
    NotFound,
    /// No endpoint accepts the request.
    Unavailable,
    /// The only endpoint accepts no connection. An HTTP/2 client gets `REFUSED_STREAM`, so that it may retry elsewhere.
    ConnectionRefused,
    /// A limit on connections, or on requests in flight, is reached.
    ConnectionLimit,
    /// The buffer budget has no room for a large head.
    MemoryLimit,
    /// The application's response is not valid HTTP.
    BadResponse,
    /// The upstream connection ended before the response did.
    ConnectionTerminated,
    /// The port has routes, and no rule matches.
    NoRoute,
    /// The rule's backend or one of its filters is invalid.
    InvalidRoute,
    /// A timeout of the rule has expired.
    Timeout,
    /// A rate limit is reached.
    RateLimited,
    /// An injected error, with its HTTP status and its gRPC status.
    Injected(StatusCode, u8),
}

impl ProxyErrorKind {
    /// The outcome of an attempt that ends with this error.
    pub(crate) fn outcome(self) -> Outcome {
        match self {
            Self::NotFound | Self::Unavailable | Self::ConnectionRefused => Outcome::NotDelivered,
            Self::BadResponse | Self::ConnectionTerminated => Outcome::BrokenResponse,
            Self::Timeout => Outcome::Timeout,
            Self::RateLimited => Outcome::Overload,
            Self::BadRequest
            | Self::HeadTooLarge
            | Self::HeadTimeout
            | Self::BodyTooLarge
            | Self::BodyTimeout
            | Self::Misdirected
            | Self::Denied
            | Self::Unauthenticated
            | Self::AuthorizationUnavailable
            | Self::ConnectionLimit
            | Self::MemoryLimit
            | Self::NoRoute
            | Self::InvalidRoute
            | Self::Injected(..) => Outcome::RefusedByMesh,
        }
    }

    /// For the error of a request that got no connection: whether a direct connection would have failed too.
    #[must_use]
    pub fn means_no_server(self) -> bool {
        matches!(self, Self::Unavailable | Self::BadResponse)
    }

    /// The HTTP status, the error type of RFC 9209, and the gRPC status.
    fn codes(self) -> (StatusCode, &'static str, u8) {
        match self {
            Self::BadRequest => (StatusCode::BAD_REQUEST, "http_request_error", 13),
            Self::HeadTooLarge => (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "http_request_error", 8),
            Self::BodyTooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "http_request_error", 8),
            Self::Misdirected => (StatusCode::MISDIRECTED_REQUEST, "http_request_error", 14),
            Self::HeadTimeout | Self::BodyTimeout => (StatusCode::REQUEST_TIMEOUT, "http_request_error", 4),
            Self::Denied => (StatusCode::FORBIDDEN, "http_request_denied", 7),
            Self::Unauthenticated => (StatusCode::UNAUTHORIZED, "http_request_denied", 16),
            Self::AuthorizationUnavailable => (StatusCode::SERVICE_UNAVAILABLE, "http_request_denied", 14),
            Self::NotFound => (StatusCode::SERVICE_UNAVAILABLE, "destination_not_found", 14),
            Self::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "destination_unavailable", 14),
            Self::ConnectionRefused => (StatusCode::SERVICE_UNAVAILABLE, "connection_refused", 14),
            Self::ConnectionLimit => (StatusCode::SERVICE_UNAVAILABLE, "connection_limit_reached", 14),
            Self::MemoryLimit => (StatusCode::SERVICE_UNAVAILABLE, "proxy_internal_response", 14),
            Self::BadResponse => (StatusCode::BAD_GATEWAY, "http_protocol_error", 14),
            Self::ConnectionTerminated => (StatusCode::BAD_GATEWAY, "connection_terminated", 14),
            Self::NoRoute => (StatusCode::NOT_FOUND, "destination_not_found", 12),
            Self::InvalidRoute => (StatusCode::INTERNAL_SERVER_ERROR, "proxy_configuration_error", 14),
            Self::Timeout => (StatusCode::GATEWAY_TIMEOUT, "http_response_timeout", 4),
            Self::RateLimited => (StatusCode::TOO_MANY_REQUESTS, "http_request_denied", 8),
            Self::Injected(status, grpc_status) => (status, "proxy_internal_response", grpc_status),
        }
    }
}

/// An error that the proxy sends to the client instead of the application's response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyError {
    pub(crate) kind: ProxyErrorKind,
    /// Printable ASCII that needs no escaping in `Proxy-Status` or `grpc-message`.
    details: Box<str>,
    attribution: Option<Box<Attribution>>,
}

/// What the proxy reports about an error to its agent. It is not sent to the client.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Attribution {
    object: String,
    request: String,
    is_relayed: bool,
    denial: Option<DenialCause>,
    authorizer: Option<Arc<Authorizer>>,
}

impl ProxyError {
    /// Creates an error. `details` is shortened at a word, and characters that headers would have to escape are replaced.
    #[must_use]
    pub fn new(kind: ProxyErrorKind, details: &str) -> Self {
        let printable = |c| match c {
            '"' => '\'',
            '\\' | '%' => '?',
            ' '..='~' => c,
            _ => '?',
        };
        let mut details: String =
            details.trim().chars().take(MAX_DETAILS_LENGTH + 1).map(printable).collect();
        if details.len() > MAX_DETAILS_LENGTH {
            let room = MAX_DETAILS_LENGTH - ELLIPSIS.len();
            let end = details[..=room].rfind(' ').unwrap_or(room);
            details.replace_range(end.., ELLIPSIS);
        }
        ProxyError { kind, details: details.into(), attribution: None }
    }

    /// Names the route or policy that caused the error.
    #[must_use]
    pub fn caused_by(mut self, kind: &str, name: &str) -> Self {
        self.attribution.get_or_insert_default().object = format!("{kind} {name}");
        self
    }

    /// Names the access policy that refused the request, and keeps its reason.
    #[must_use]
    pub fn denied_by(mut self, denial: &Denial) -> Self {
        self.attribution.get_or_insert_default().denial = Some(denial.cause);
        self.caused_by("AccessPolicy", &denial.policy)
    }

    /// Names the external authorizer that refused the request, or that failed.
    #[must_use]
    pub fn with_authorizer(mut self, authorizer: &Arc<Authorizer>) -> Self {
        self.attribution.get_or_insert_default().authorizer = Some(Arc::clone(authorizer));
        self
    }

    /// Why an access policy refused the request.
    #[must_use]
    pub fn denial(&self) -> Option<DenialCause> {
        self.attribution.as_ref()?.denial
    }

    /// The external authorizer that refused the request, or that failed.
    #[must_use]
    pub fn authorizer(&self) -> Option<&Authorizer> {
        self.attribution.as_ref()?.authorizer.as_deref()
    }

    pub(crate) fn relayed(mut self) -> Self {
        self.attribution.get_or_insert_default().is_relayed = true;
        self
    }

    /// Whether the error only repeats the response of the called proxy, which knows and reports the cause.
    #[must_use]
    pub fn is_relayed(&self) -> bool {
        self.attribution.as_ref().is_some_and(|attribution| attribution.is_relayed)
    }

    /// Keeps the method and the path of the refused request.
    #[must_use]
    pub fn for_request(mut self, request: &impl RouteRequest) -> Self {
        // A path parameter may be a session id, and a target that is no path may have a password.
        let path =
            request.path().split(|byte| b";#".contains(byte)).next().filter(|path| path.starts_with(b"/"));
        let bytes = request.method().iter().chain(path.into_iter().flat_map(|path| b" ".iter().chain(path)));
        let printable = |byte: &u8| if (b' '..=b'~').contains(byte) { char::from(*byte) } else { '?' };
        self.attribution.get_or_insert_default().request =
            bytes.take(MAX_REQUEST_LENGTH).map(printable).collect();
        self
    }

    /// The object that caused the error, such as `AccessPolicy shop/cart`.
    #[must_use]
    pub fn object(&self) -> Option<&str> {
        Some(self.attribution.as_ref()?.object.as_str()).filter(|object| !object.is_empty())
    }

    /// The method and the path of the refused request; empty if they were not kept.
    #[must_use]
    pub fn request(&self) -> &str {
        self.attribution.as_ref().map_or("", |attribution| &attribution.request)
    }

    /// Why the proxy answers itself.
    #[must_use]
    pub fn kind(&self) -> ProxyErrorKind {
        self.kind
    }

    /// The cause, as a client in the mesh reads it.
    #[must_use]
    pub fn details(&self) -> &str {
        &self.details
    }

    pub(crate) fn invalid_request(error: ParseError) -> Self {
        let kind = match error {
            ParseError::HeadTooLarge(_) | ParseError::TrailersTooLarge(_) | ParseError::TooManyHeaders(_) => {
                ProxyErrorKind::HeadTooLarge
            }
            ParseError::BodyTooLarge(_) => ProxyErrorKind::BodyTooLarge,
            ParseError::Invalid(_) => ProxyErrorKind::BadRequest,
        };
        ProxyError::new(kind, &error.to_string())
    }

    pub(crate) fn invalid_response(error: ParseError) -> Self {
        ProxyError::new(
            ProxyErrorKind::BadResponse,
            &format!("the application's response is invalid: {error}"),
        )
    }

    pub(crate) fn body_timeout() -> Self {
        ProxyError::new(
            ProxyErrorKind::BodyTimeout,
            "the client paused for too long inside the request's body",
        )
    }

    /// The error as its client may see it. A public client learns only what is wrong with its own request, because other details
    /// name pods, policies and addresses.
    pub(crate) fn for_client(&self, limits: &Limits) -> Cow<'_, Self> {
        use ProxyErrorKind::{BadRequest, BodyTimeout, BodyTooLarge, HeadTimeout};
        if limits.edge.is_none() || matches!(self.kind, BadRequest | BodyTimeout | BodyTooLarge | HeadTimeout)
        {
            return Cow::Borrowed(self);
        }
        Cow::Owned(ProxyError::new(self.kind, self.kind.codes().0.canonical_reason().unwrap_or("Error")))
    }

    pub(crate) fn status(&self) -> u16 {
        self.kind.codes().0.as_u16()
    }

    pub(crate) fn grpc_status(&self) -> u8 {
        self.kind.codes().2
    }

    pub(crate) fn proxy_status(&self) -> String {
        format!("sealane; error={}; details=\"{}\"", self.kind.codes().1, self.details)
    }

    /// The whole HTTP/1 response. It announces that the connection closes.
    pub(crate) fn to_http1(&self, with_body: bool) -> String {
        let (head, body) = self.to_http1_parts("Connection: close\r\n");
        if with_body { head + &body } else { head }
    }

    /// The HTTP/1 head, which ends with the header lines `more`, and the body.
    pub(crate) fn to_http1_parts(&self, more: &str) -> (String, String) {
        let (status, body) = (self.kind.codes().0, format!("{}\n", self.details));
        let (cause, length) = (self.proxy_status(), body.len());
        let head = format!(
            "HTTP/1.1 {status}\r\nProxy-Status: {cause}\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\n{more}\r\n"
        );
        (head, body)
    }

    /// The HTTP/2 response, which has no body. For gRPC it has the form "Trailers-Only".
    pub(crate) fn to_http2(&self, is_grpc: bool) -> Response<()> {
        let mut response = Response::new(());
        if is_grpc {
            *response.headers_mut() = self.to_grpc_trailers();
            response.headers_mut().insert("content-type", HeaderValue::from_static("application/grpc"));
        } else {
            *response.status_mut() = self.kind.codes().0;
            insert(response.headers_mut(), "proxy-status", self.proxy_status());
        }
        response
    }

    pub(crate) fn to_grpc_trailers(&self) -> HeaderMap {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", u16::from(self.grpc_status()).into());
        insert(&mut trailers, "grpc-message", format!("sealane: {}", self.details));
        insert(&mut trailers, "proxy-status", self.proxy_status());
        trailers
    }
}

pub(crate) fn insert(headers: &mut HeaderMap, name: &'static str, printable: String) {
    if let Ok(value) = HeaderValue::try_from(printable) {
        headers.insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_details_are_cut_at_a_word() {
        let details = |text: &str| ProxyError::new(ProxyErrorKind::Unavailable, text).details.into_string();
        assert_eq!(details(&"refused ".repeat(100)), format!("{}refused...", "refused ".repeat(62)));
        assert_eq!(details(&"a".repeat(512)), "a".repeat(512));
        assert_eq!(details(&"a".repeat(513)), format!("{}...", "a".repeat(509)));
    }

    #[test]
    fn details_cannot_break_out_of_their_header() {
        let error = ProxyError::new(ProxyErrorKind::Unavailable, "a\"b\\\r\nX: 100% ü");
        let expected = "sealane; error=destination_unavailable; details=\"a'b???X: 100? ?\"";
        assert_eq!(error.to_http2(false).headers()["proxy-status"], expected);
        assert!(error.to_http1(true).starts_with("HTTP/1.1 503 Service Unavailable\r\n"));
        assert!(error.to_http1(false).ends_with("Connection: close\r\n\r\n"));
        let grpc = error.to_http2(true);
        assert_eq!((grpc.status().as_u16(), &grpc.headers()["grpc-status"]), (200, &HeaderValue::from(14)));
    }
}
