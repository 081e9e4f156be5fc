//! The filter that applies access rules with methods or paths, and denies tunnels that could hide requests from the filters.
//!
//! A tunnel or an upgrade is checked again after each change of the configuration. Other requests finish once they are allowed.

use crate::authz::audit::AuditOutcome;
use crate::inbound::http::enforcer::{CallerPolicy, PolicyEnforcer, UpgradeRequest};
use futures::future::BoxFuture;
use sealane_http::{FilterAction, FilterContext, FilterStage, ProxyError, ProxyErrorKind, RequestFilter};
use sealane_route::matches::RouteRequest;
use std::sync::Arc;
use std::task::{Context, Poll};

pub(super) struct AccessFilter<'a> {
    enforcer: &'a PolicyEnforcer,
    policy: Arc<CallerPolicy>,
    /// For a CONNECT: completes when the policies no longer allow it.
    tunnel_denied: Option<BoxFuture<'a, ()>>,
}

impl<'a> AccessFilter<'a> {
    pub(super) fn new(enforcer: &'a PolicyEnforcer, policy: Arc<CallerPolicy>) -> Self {
        AccessFilter { enforcer, policy, tunnel_denied: None }
    }
}

impl<D> RequestFilter<D> for AccessFilter<'_> {
    const STAGE: FilterStage = FilterStage::Access;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, D>,
        _: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let deny =
            |details| Poll::Ready(FilterAction::reject(ProxyError::new(ProxyErrorKind::Denied, details)));
        let (request, upgrade) = (context.request, context.request.header("upgrade"));
        let is_tunnel = asks_for_tunnel(request, upgrade.as_deref());
        if let Some(rules) = &self.policy.rules
            && (is_tunnel || !rules.allows(request.method(), request.path()))
            && self.enforcer.record_violation(rules) == AuditOutcome::Refused
        {
            return deny("no rule of the pod's AccessPolicies allows this request");
        }
        if is_tunnel && self.policy.limiter.is_some() {
            return deny("a port with a rate limit accepts no CONNECT and no malformed Upgrade");
        }
        let as_upgrade =
            || UpgradeRequest { method: request.method().to_vec(), path: request.path().to_vec() };
        if is_tunnel || request.method() == b"CONNECT" {
            self.tunnel_denied =
                Some(Box::pin(self.enforcer.wait_tunnel_denied((!is_tunnel).then(as_upgrade))));
        } else if upgrade.is_some() {
            self.enforcer.set_upgrade(as_upgrade());
        }
        Poll::Ready(FilterAction::Continue)
    }

    fn poll_revoked(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.tunnel_denied.as_mut().map_or(Poll::Pending, |denied| denied.as_mut().poll(cx))
    }
}

/// Whether a request asks for a tunnel that could carry further requests, and cannot be forwarded without that wish.
///
/// An offer of `h2c` is removed instead, but some servers find it in a malformed list too. A CONNECT with a path is the
/// WebSocket of HTTP/2.
fn asks_for_tunnel(request: &impl RouteRequest, upgrade: Option<&[u8]>) -> bool {
    let is_protocol =
        |name: &[u8]| name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._+/".contains(byte));
    request.method().eq_ignore_ascii_case(b"CONNECT") && !request.path().starts_with(b"/")
        || upgrade
            .is_some_and(|list| !list.split(|byte| *byte == b',').all(|name| is_protocol(name.trim_ascii())))
}
