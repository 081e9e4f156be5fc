//! Runs the policy filters for one request. They see the normalized path, which routes match and backends get.

use super::client::{ClientAccess, IngressEnforcer};
use crate::config::snapshot::ConfigSnapshot;
use crate::enforce::{AccessOutcome, EdgePolicyFilters, edge_policy_filters};
use sealane_http::{FilterAction, FilterContext, LazyPlan, RequestFields, RequestFilter};
use sealane_route::matches::RouteRequest;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

/// What the ingress knows about a request besides its head.
#[derive(Clone, Copy)]
pub(crate) struct AccessInput<'a> {
    /// The client's address. Behind a trusted proxy, it is the one that the proxy names.
    pub(crate) address: IpAddr,
    /// In lower case, without a port or a final dot.
    pub(crate) host: &'a str,
    pub(crate) is_https: bool,
    /// Whether the request is a preflight that its rule's CORS filter answers.
    pub(crate) answers_preflight: bool,
}

/// The access rules, the rate limit and the authorizer of one request.
pub(crate) struct AccessCheck<'a> {
    filters: EdgePolicyFilters<'a, IngressEnforcer<'a>>,
    outcome: AccessOutcome,
}

impl ClientAccess {
    /// `None` if there is nothing to check. An upgrade always gets a check, because a later policy must be able to end it.
    pub(crate) fn begin_request(
        &self,
        snapshot: &ConfigSnapshot,
        request: &impl RouteRequest,
        input: AccessInput<'_>,
    ) -> Option<Box<AccessCheck<'_>>> {
        if self.is_unrestricted(snapshot) && request.header("upgrade").is_none() {
            return None;
        }
        let AccessInput { address, host, is_https, answers_preflight } = input;
        let selection = self.select_for_request(snapshot, address.to_canonical(), host);
        let policy = Arc::clone(&selection.policy);
        let enforcer = IngressEnforcer { connection: self, selection, is_https, answers_preflight };
        Some(Box::new(AccessCheck {
            filters: edge_policy_filters(enforcer, policy),
            outcome: AccessOutcome::default(),
        }))
    }
}

impl AccessCheck<'_> {
    /// Decides about the request. It must not be called again once it is ready.
    pub(crate) fn poll(
        &mut self,
        request: &impl RequestFields,
        plan: &mut LazyPlan,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let mut context = FilterContext { request, head: request, plan, dispatch: &mut self.outcome };
        self.filters.poll_request(&mut context, cx)
    }

    pub(crate) fn take_outcome(&mut self) -> AccessOutcome {
        std::mem::take(&mut self.outcome)
    }

    /// Ready when the policies no longer allow an HTTP/2 WebSocket.
    pub(crate) fn poll_revoked(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        RequestFilter::<AccessOutcome>::poll_revoked(&mut self.filters, cx)
    }
}
