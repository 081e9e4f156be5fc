//! The response with which an external authorizer refuses a request, as the client gets it.

use crate::error::ProxyError;
use crate::limits::Limits;
use crate::proxy_status::AUTHORIZER_PARAMETER;
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Response, StatusCode};

/// An authorizer's status, headers and body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthorizerRefusal {
    /// Names the policy and the rule in `Proxy-Status`.
    pub error: ProxyError,
    /// A status of at least 200.
    pub status: StatusCode,
    /// The headers. They must include no framing or connection header, and no `Proxy-Status`.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// The body. A gRPC client does not get it.
    pub body: Bytes,
}

impl AuthorizerRefusal {
    fn allows_body(&self) -> bool {
        !matches!(self.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
    }

    pub(crate) fn sent_body(&self) -> Bytes {
        if self.allows_body() { self.body.clone() } else { Bytes::new() }
    }

    fn proxy_status(&self, limits: &Limits) -> String {
        self.error.for_client(limits).proxy_status() + AUTHORIZER_PARAMETER
    }

    fn grpc_status(&self) -> u8 {
        match self.status.as_u16() {
            429 => 8,    // RESOURCE_EXHAUSTED
            500.. => 14, // UNAVAILABLE
            _ => self.error.grpc_status(),
        }
    }

    /// The HTTP/1 head, with the header lines `more`.
    pub(crate) fn to_http1(&self, more: &str, limits: &Limits) -> Vec<u8> {
        let mut head =
            format!("HTTP/1.1 {}\r\nProxy-Status: {}\r\n{more}", self.status, self.proxy_status(limits))
                .into_bytes();
        for (name, value) in &self.headers {
            [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"]
                .iter()
                .for_each(|part| head.extend_from_slice(part));
        }
        if self.allows_body() {
            head.extend(format!("Content-Length: {}\r\n", self.body.len()).bytes());
        }
        head.extend_from_slice(b"\r\n");
        head
    }

    /// The HTTP/2 head, and its gRPC status.
    pub(crate) fn to_http2(&self, is_grpc: bool, limits: &Limits) -> (Response<()>, Option<u8>) {
        let mut response = self.error.for_client(limits).to_http2(is_grpc);
        if is_grpc {
            response.headers_mut().insert("grpc-status", u16::from(self.grpc_status()).into());
        } else {
            *response.status_mut() = self.status;
        }
        crate::error::insert(response.headers_mut(), "proxy-status", self.proxy_status(limits));
        for (name, value) in &self.headers {
            if !(is_grpc && ["content-", "grpc-"].iter().any(|prefix| name.as_str().starts_with(prefix))) {
                response.headers_mut().append(name, value.clone());
            }
        }
        (response, is_grpc.then(|| self.grpc_status()))
    }
}
