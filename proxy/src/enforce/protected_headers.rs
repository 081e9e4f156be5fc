//! The request headers that only the authorizers of a port may set. The application cannot tell which rule admitted a request, so they
//! are removed under every rule.

use http::HeaderName;
use http::header::{AUTHORIZATION, COOKIE};
use sealane_route::access::{AccessTable, Authorizer, PolicyMode};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct ProtectedHeaders(Arc<[HeaderName]>);

impl ProtectedHeaders {
    /// `None` if no enforced authorizer of the port lists a header.
    pub(crate) fn of(access: &AccessTable, port: u16) -> Option<Self> {
        Self::listed_by(access, access.authorizers(port))
    }

    /// All listeners of a Gateway may lead to the same backend, so the authorizers of every port count.
    pub(crate) fn of_gateway(access: &AccessTable) -> Option<Self> {
        let enforced = access.policies().iter().filter(|policy| policy.mode == PolicyMode::Enforce);
        Self::listed_by(
            access,
            enforced.flat_map(|policy| &policy.rules).filter_map(|rule| rule.authorizer.as_ref()),
        )
    }

    fn listed_by<'a>(
        access: &AccessTable,
        authorizers: impl Iterator<Item = &'a Arc<Authorizer>>,
    ) -> Option<Self> {
        let listed: BTreeSet<_> = authorizers.flat_map(|authorizer| &authorizer.response_headers).collect();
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
