//! The policies of one caller, and whether its open tunnels still satisfy them.

use super::protected_headers::ProtectedHeaders;
use crate::authz::key_sets::KeyStore;
use crate::authz::rate_limit::RateLimiter;
use crate::authz::token::RequestToken;
use sealane_route::access::{AuthorizerCall, Denial, PolicyMode, RequestRules, TokenError};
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

/// A request for an upgrade that carries no further requests, such as a WebSocket.
pub(crate) struct UpgradeRequest {
    pub(crate) method: Vec<u8>,
    pub(crate) path: Vec<u8>,
    /// The request's token, if a rule has looked at it.
    pub(crate) token: Option<RequestToken>,
    /// The authorizer that was asked.
    pub(crate) authorizer: Option<AuthorizerCall>,
}

impl UpgradeRequest {
    /// An authorizer is not asked again. The upgrade ends if another one would now decide.
    fn is_allowed_by(&self, rules: &RequestRules, keys: &KeyStore) -> bool {
        let enforced = |call: &Option<AuthorizerCall>| {
            let authorizer = &call.as_ref().filter(|call| call.mode == PolicyMode::Enforce)?.authorizer;
            Some((
                authorizer.service.clone(),
                authorizer.is_import,
                authorizer.port,
                authorizer.path_prefix.clone(),
            ))
        };
        let token = self.token.as_ref().ok_or(TokenError::Missing);
        let decision = rules.decide(&self.method, &self.path, |rule| token?.recheck(rule, keys));
        decision.denied.is_empty()
            && enforced(&decision.authorizer).is_none_or(|now| Some(now) == enforced(&self.authorizer))
    }
}

impl CallerPolicy {
    /// Whether a tunnel may stay open. One that began without an upgrade can carry anything.
    pub(crate) fn allows_tunnel(&self, upgrade: Option<&UpgradeRequest>, keys: &KeyStore) -> bool {
        match upgrade {
            Some(upgrade) => self.rules.as_ref().is_none_or(|rules| upgrade.is_allowed_by(rules, keys)),
            None => !self.accepts_only_http,
        }
    }
}
