//! Reads and edits the head of an HTTP/2 request for routes.
//!
//! Invariant: routes and access rules see the host and the target that the application gets, also where a carrier has them.
//! If a request has both `:authority` and `Host`, the authority is its host (RFC 9113, 8.3.1).

use crate::error::{ProxyError, ProxyErrorKind};
use crate::filter::RequestFields;
use crate::plan::{RequestPlan, edit_header_map};
use crate::repair::carrier::{self, Carrier};
use h2::ext::Protocol;
use http::header::HOST;
use http::{HeaderValue, Method, Request, Uri};
use sealane_route::matches::{RouteRequest, join_header_lines};
use std::borrow::Cow;

pub(super) struct RequestView<'a>(pub(super) &'a Request<()>);

impl RouteRequest for RequestView<'_> {
    fn method(&self) -> &[u8] {
        self.0.method().as_str().as_bytes()
    }

    fn target(&self) -> &[u8] {
        carrier::target(self.0)
    }

    fn path(&self) -> &[u8] {
        let target = self.target();
        &target[..memchr::memchr(b'?', target).unwrap_or(target.len())]
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        if name == "host" {
            let authority = self.0.uri().authority().map(|authority| authority.as_str().as_bytes());
            if let Some(authority) = authority.or_else(|| Carrier::Authority.get(self.0)) {
                return Some(authority.into());
            }
        }
        // At an ingress, the extended CONNECT of a WebSocket has become the GET that the backend receives.
        if name == "upgrade" && self.0.method() == Method::GET {
            return self.0.extensions().get::<Protocol>().map(|protocol| protocol.as_str().as_bytes().into());
        }
        join_header_lines(name, self.0.headers().get_all(name).iter().map(HeaderValue::as_bytes))
    }
}

impl RequestFields for RequestView<'_> {
    fn protocol(&self) -> &[u8] {
        b"HTTP/2"
    }

    fn overrides_host_header(&self) -> bool {
        self.0.headers().contains_key(HOST)
    }

    fn fields(&self) -> Vec<(&[u8], &[u8])> {
        let sent = self.0.headers().iter().filter(|(name, _)| !carrier::is_request_carrier(name));
        sent.map(|(name, value)| (name.as_ref(), value.as_bytes())).collect()
    }
}

/// Fails if a request does not say which of several hosts it is for.
pub(super) fn check_host(head: &Request<()>) -> Result<(), ProxyError> {
    if head.uri().authority().is_none() && head.headers().get_all(HOST).iter().count() > 1 {
        return Err(ProxyError::new(ProxyErrorKind::BadRequest, "the request has several Host headers"));
    }
    Ok(())
}

/// Applies a plan's changes to a head.
pub(super) fn edit_request(head: &mut Request<()>, plan: &RequestPlan) -> Result<(), ProxyError> {
    edit_header_map(head.headers_mut(), &plan.request_edits);
    if plan.target.is_none() && plan.host.is_none() {
        return Ok(());
    }
    rewrite_uri(head, plan).map_err(|error| {
        ProxyError::new(ProxyErrorKind::BadRequest, &format!("the rewritten URL is invalid: {error}"))
    })
}

fn rewrite_uri(head: &mut Request<()>, plan: &RequestPlan) -> Result<(), http::Error> {
    let mut uri = head.uri().clone().into_parts();
    if let Some(target) = &plan.target {
        uri.path_and_query = Some(carrier::carry_target(head.headers_mut(), target)?);
    }
    if let Some(host) = &plan.host {
        head.headers_mut().remove(HOST);
        head.headers_mut().remove(Carrier::Authority.name());
        uri.authority = Some(host.parse()?);
        uri.scheme.get_or_insert(http::uri::Scheme::HTTP);
    }
    *head.uri_mut() = Uri::from_parts(uri)?;
    carrier::prepare_request(head);
    Ok(())
}
