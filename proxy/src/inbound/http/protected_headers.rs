//! The request headers that only the authorizers of a port may set. The application cannot tell which rule admitted a request, so they
//! are removed under every rule.

use http::HeaderName;
use http::header::{AUTHORIZATION, COOKIE};
use sealane_route::access::{AccessTable, PolicyMode};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone)]
pub(super) struct ProtectedHeaders {
    /// For a request that an authorizer decides about.
    pub(super) checked: Arc<[HeaderName]>,
    /// For other requests. They keep their own credentials.
    pub(super) unchecked: Arc<[HeaderName]>,
}

impl ProtectedHeaders {
    /// `None` if no enforced authorizer of the port lists a header.
    pub(super) fn of(access: &AccessTable, port: u16) -> Option<Self> {
        let listed: BTreeSet<_> =
            access.authorizers(port).flat_map(|authorizer| &authorizer.response_headers).collect();
        // The configuration's parser has checked the names.
        let names = || listed.iter().filter_map(|name| name.parse::<HeaderName>().ok());
        (!listed.is_empty() && access.allow_mode() == Some(PolicyMode::Enforce)).then(|| ProtectedHeaders {
            checked: names().collect(),
            unchecked: names().filter(|name| *name != AUTHORIZATION && *name != COOKIE).collect(),
        })
    }
}
