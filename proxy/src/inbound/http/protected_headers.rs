//! The request headers that only the authorizers of a port may set. The application cannot tell which rule admitted a request, so they
//! are removed under every rule.

use http::HeaderName;
use http::header::{AUTHORIZATION, COOKIE};
use sealane_route::access::{AccessTable, Authorizer, PolicyMode};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone)]
pub(super) struct ProtectedHeaders(Arc<[HeaderName]>);

impl ProtectedHeaders {
    /// `None` if no enforced authorizer of the port lists a header.
    pub(super) fn of(access: &AccessTable, port: u16) -> Option<Self> {
        let listed: BTreeSet<_> =
            access.authorizers(port).flat_map(|authorizer| &authorizer.response_headers).collect();
        // The configuration's parser has checked the names.
        let names = listed.iter().filter(|name| !is_credential(name)).filter_map(|name| name.parse().ok());
        (!listed.is_empty() && access.allow_mode() == Some(PolicyMode::Enforce))
            .then(|| ProtectedHeaders(names.collect()))
    }

    /// The names to remove from a request. It keeps its credentials, unless its own authorizer replaces them.
    pub(super) fn for_request(self, asked: Option<&Authorizer>) -> Arc<[HeaderName]> {
        let listed = asked.into_iter().flat_map(|authorizer| &authorizer.response_headers);
        let mut replaced =
            listed.filter(|name| is_credential(name)).filter_map(|name| name.parse().ok()).peekable();
        if replaced.peek().is_none() { self.0 } else { self.0.iter().cloned().chain(replaced).collect() }
    }
}

fn is_credential(name: &str) -> bool {
    name == AUTHORIZATION || name == COOKIE
}
