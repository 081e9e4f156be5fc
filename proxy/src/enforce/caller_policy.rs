//! The policies of one caller, and whether its open tunnels still satisfy them.

use super::protected_headers::{ProtectedHeaders, VisibleRequest};
use super::tunnel::UpgradeRequest;
use crate::authz::key_sets::KeyStore;
use crate::authz::rate_limit::RateLimiter;
use sealane_http::RequestFields;
use sealane_route::access::{Denial, RequestRules};
use std::sync::Arc;

/// What applies to one caller's requests under one configuration.
#[derive(Default)]
pub(crate) struct CallerPolicy {
    /// Why the policies now deny the whole connection. Its requests are refused until it is revoked.
    pub(crate) connection_denials: Vec<Denial>,
    pub(crate) rules: Option<RequestRules>,
    pub(crate) limiter: Option<Arc<RateLimiter>>,
    pub(crate) protected_headers: Option<ProtectedHeaders>,
    /// Whether the proxy must see every request on this connection.
    pub(crate) accepts_only_http: bool,
}

impl CallerPolicy {
    /// A request without the headers that its client cannot set.
    pub(super) fn visible<'a>(&'a self, head: &'a dyn RequestFields) -> VisibleRequest<'a> {
        let hidden = self.protected_headers.as_ref().map_or(&[][..], |protected| &protected.names);
        VisibleRequest { head, hidden, replaced: &[] }
    }

    /// Whether a tunnel may stay open. One that began without an upgrade can carry anything.
    pub(crate) fn allows_tunnel(&self, upgrade: Option<&UpgradeRequest>, keys: &KeyStore) -> bool {
        match upgrade {
            Some(upgrade) => self.rules.as_ref().is_none_or(|rules| upgrade.is_allowed_by(rules, keys)),
            None => !self.accepts_only_http,
        }
    }
}
