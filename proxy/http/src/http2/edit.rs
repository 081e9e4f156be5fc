//! Reads and edits the head of an HTTP/2 request for routes.

use crate::error::{ProxyError, ProxyErrorKind};
use crate::plan::{RequestPlan, edit_header_map};
use http::header::HOST;
use http::{HeaderValue, Request, Uri};
use sealane_route::matches::{RouteRequest, join_header_lines};
use std::borrow::Cow;

pub(super) struct RequestView<'a>(pub(super) &'a Request<()>);

impl RouteRequest for RequestView<'_> {
    fn method(&self) -> &[u8] {
        self.0.method().as_str().as_bytes()
    }

    fn target(&self) -> &[u8] {
        self.0.uri().path_and_query().map_or(b"", |target| target.as_str().as_bytes())
    }

    fn path(&self) -> &[u8] {
        let target = self.target();
        &target[..target.len() - self.0.uri().query().map_or(0, |query| query.len() + 1)]
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        match self.0.uri().authority() {
            Some(authority) if name == "host" => Some(authority.as_str().as_bytes().into()),
            _ => join_header_lines(name, self.0.headers().get_all(name).iter().map(HeaderValue::as_bytes)),
        }
    }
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
        uri.path_and_query = Some(target.as_slice().try_into()?);
    }
    if let Some(host) = &plan.host {
        head.headers_mut().remove(HOST);
        uri.authority = Some(host.parse()?);
        uri.scheme.get_or_insert(http::uri::Scheme::HTTP);
    }
    *head.uri_mut() = Uri::from_parts(uri)?;
    Ok(())
}
