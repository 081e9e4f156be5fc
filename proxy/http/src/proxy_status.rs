//! Reads the `Proxy-Status` header of an error response that a Sealane proxy wrote.

use crate::codec::{BodyFraming, head};
use http::HeaderMap;
use sealane_balance::outcome::Outcome;

/// The last parameter of a refusal whose status an external authorizer chose.
pub(crate) const AUTHORIZER_PARAMETER: &str = "; source=authorizer";

/// The parameters of a `Proxy-Status` header.
#[derive(Debug, Clone, Copy)]
pub struct ProxyStatus<'a>(&'a [u8]);

impl<'a> ProxyStatus<'a> {
    /// `None` if another kind of proxy wrote the value.
    pub(crate) fn parse(value: &'a [u8]) -> Option<Self> {
        value.trim_ascii().strip_prefix(b"sealane;").map(ProxyStatus)
    }

    /// Finds the header in the head of an HTTP/1 response. An authorizer may refuse with a redirect.
    #[must_use]
    pub fn of_http1(status: u16, bytes: &'a [u8]) -> Option<Self> {
        if status < 300 {
            return None;
        }
        let mut headers = head::lines(bytes).filter_map(head::split_header);
        Self::parse(headers.find(|(name, _)| name.eq_ignore_ascii_case(b"proxy-status"))?.1)
    }

    /// Finds the header in the head of an HTTP/2 error or redirect.
    pub(crate) fn of_http2(headers: &'a HeaderMap, status: u16, grpc_status: Option<u8>) -> Option<Self> {
        if status < 300 && matches!(grpc_status, None | Some(0)) {
            return None;
        }
        Self::parse(headers.get("proxy-status")?.as_bytes())
    }

    /// Whether an external authorizer has refused the request. Another pod would get the same answer.
    pub(crate) fn is_authorizer_refusal(self) -> bool {
        self.0.ends_with(AUTHORIZER_PARAMETER.as_bytes())
    }

    fn error_type(self) -> Option<&'a [u8]> {
        self.0.split(|byte| *byte == b';').next()?.trim_ascii().strip_prefix(b"error=")
    }

    /// Whether an access policy or a rate limit refused the request.
    #[must_use]
    pub fn is_denial(self) -> bool {
        self.error_type() == Some(b"http_request_denied")
    }

    /// The cause, as text.
    #[must_use]
    pub fn details(self) -> Option<String> {
        Some(String::from_utf8_lossy(self.0.split(|byte| *byte == b'"').nth(1)?).into_owned())
    }

    /// The header's value without the details, for a public client.
    pub(crate) fn without_details(self) -> Vec<u8> {
        [b"sealane; error=", self.error_type().unwrap_or_default()].concat()
    }

    /// Whether an HTTP/1 body with this framing is the line that repeats the details.
    pub(crate) fn is_repeated_in(self, body: BodyFraming) -> bool {
        !self.is_authorizer_refusal()
            && self.details().is_some_and(|details| body == BodyFraming::Length(details.len() as u64 + 1))
    }

    /// The meaning of a called sidecar's error. `None` for an error that only calling proxies write: the application has
    /// passed it on from a call of its own.
    pub(crate) fn outcome(self, status: u16, grpc_status: Option<u8>) -> Option<Outcome> {
        let is_rate_limit =
            Outcome::of_response(status, grpc_status) == Outcome::Overload && !self.is_authorizer_refusal();
        match self.error_type()? {
            b"http_request_denied" if is_rate_limit => Some(Outcome::Overload),
            b"http_request_denied"
            | b"http_request_error"
            | b"connection_limit_reached"
            | b"proxy_internal_response" => Some(Outcome::RefusedByMesh),
            b"connection_refused" | b"destination_unavailable" => Some(Outcome::NotDelivered),
            b"http_protocol_error" | b"connection_terminated" => Some(Outcome::BrokenResponse),
            _ => None,
        }
    }
}
