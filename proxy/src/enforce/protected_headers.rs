//! The request headers that only the authorizers and the token rules of a port may set. The application cannot tell which rule admitted
//! a request, so they are removed under every rule.

use crate::authz::ext_authz::answer::HeaderField;
use http::HeaderName;
use http::header::{AUTHORIZATION, COOKIE};
use sealane_http::RequestFields;
use sealane_http::codec::is_same_name;
use sealane_route::access::{AccessRule, AccessTable, Authorizer, TokenRule};
use sealane_route::matches::{RouteRequest, join_header_lines};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct ProtectedHeaders {
    /// The names that tokens set, and then those that only authorizers set.
    pub(crate) names: Arc<[HeaderName]>,
    claim_count: usize,
}

impl ProtectedHeaders {
    /// `None` if no enforced rule of the port sets a header.
    pub(crate) fn of(access: &AccessTable, port: u16) -> Option<Self> {
        Self::set_by(access.enforced_rules().filter(|rule| rule.has_port(port)))
    }

    /// All listeners of a Gateway may lead to the same backend, so the rules of every port count.
    pub(crate) fn of_gateway<'a>(tables: impl IntoIterator<Item = &'a AccessTable>) -> Option<Self> {
        Self::set_by(tables.into_iter().flat_map(AccessTable::enforced_rules))
    }

    fn set_by<'a>(rules: impl Iterator<Item = &'a AccessRule>) -> Option<Self> {
        let (mut of_claims, mut of_authorizers) = (BTreeSet::new(), BTreeSet::new());
        for rule in rules {
            of_claims.extend(rule.tokens().flat_map(TokenRule::header_names));
            of_authorizers.extend(rule.authorizer.iter().flat_map(|authorizer| &authorizer.response_headers));
        }
        let others = of_authorizers
            .difference(&of_claims)
            .filter(|name| !is_credential(name) && **name != Authorizer::ANY_HEADER);
        // The configuration's parser has checked the names.
        let names = of_claims.iter().chain(others).filter_map(|name| name.parse().ok()).collect();
        (of_claims.len() + of_authorizers.len() > 0)
            .then_some(ProtectedHeaders { names, claim_count: of_claims.len() })
    }

    /// The names that tokens set.
    pub(super) fn of_claims(&self) -> &[HeaderName] {
        &self.names[..self.claim_count.min(self.names.len())]
    }

    /// The names to remove from a request. It keeps its credentials, unless its own authorizer replaces them.
    pub(super) fn for_request(&self, asked: Option<&Authorizer>) -> Arc<[HeaderName]> {
        let listed = asked.into_iter().flat_map(|authorizer| &authorizer.response_headers);
        let mut replaced =
            listed.filter(|name| is_credential(name)).filter_map(|name| name.parse().ok()).peekable();
        if replaced.peek().is_none() {
            Arc::clone(&self.names)
        } else {
            self.names.iter().cloned().chain(replaced).collect()
        }
    }
}

fn is_credential(name: &str) -> bool {
    name == AUTHORIZATION || name == COOKIE
}

/// A request as rules and authorizers see it.
#[derive(Clone, Copy)]
pub(super) struct VisibleRequest<'a> {
    pub(super) head: &'a dyn RequestFields,
    /// The client's headers that do not count.
    pub(super) hidden: &'a [HeaderName],
    /// The headers that count instead of the client's.
    pub(super) replaced: &'a [HeaderField],
}

impl VisibleRequest<'_> {
    fn is_hidden(&self, name: &[u8]) -> bool {
        self.hidden.iter().any(|hidden| is_same_name(name, hidden.as_ref()))
    }
}

impl RouteRequest for VisibleRequest<'_> {
    fn method(&self) -> &[u8] {
        self.head.method()
    }

    fn target(&self) -> &[u8] {
        self.head.target()
    }

    fn path(&self) -> &[u8] {
        self.head.path()
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        let replaced = self.replaced.iter().filter(|(own, _)| own == name).map(|(_, value)| &value[..]);
        join_header_lines(name, replaced)
            .or_else(|| self.head.header(name).filter(|_| !self.is_hidden(name.as_bytes())))
    }

    fn header_in_any_spelling(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        if name.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return self.header(name);
        }
        let lines = self.fields().into_iter().filter(|(own, _)| is_same_name(own, name.as_bytes()));
        join_header_lines(name, lines.map(|(_, value)| value))
    }
}

impl RequestFields for VisibleRequest<'_> {
    fn protocol(&self) -> &[u8] {
        self.head.protocol()
    }

    fn fields(&self) -> Vec<(&[u8], &[u8])> {
        let mut fields = self.head.fields();
        let is_replaced =
            |name: &[u8]| self.replaced.iter().any(|(own, _)| is_same_name(name, own.as_bytes()));
        fields.retain(|(name, _)| !self.is_hidden(name) && !is_replaced(name));
        fields.extend(self.replaced.iter().map(|(name, value)| (name.as_bytes(), &value[..])));
        fields
    }
}
