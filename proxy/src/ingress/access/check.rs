//! Runs the policy filters for one request. They see the normalized path, which routes match and backends get.

use super::client::{ClientAccess, IngressEnforcer};
use crate::config::snapshot::ConfigSnapshot;
use crate::enforce::{AccessOutcome, PolicyFilters, policy_filters};
use sealane_http::{FilterAction, FilterContext, LazyPlan, LocalResponse, RequestFields, RequestFilter};
use sealane_route::matches::RouteRequest;
use std::borrow::Cow;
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
    /// The path with the query, if it differs from what the client wrote.
    pub(crate) normalized_target: Option<&'a [u8]>,
    pub(crate) is_https: bool,
    /// Whether the request is a preflight that its rule's CORS filter answers.
    pub(crate) answers_preflight: bool,
}

/// The access rules, the authorizer and the rate limit of one request.
pub(crate) struct AccessCheck<'a> {
    filters: PolicyFilters<'a, IngressEnforcer<'a>>,
    normalized_target: Option<Box<[u8]>>,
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
        if self.is_unrestricted(snapshot)
            && request.method() != b"CONNECT"
            && request.header("upgrade").is_none()
        {
            return None;
        }
        let AccessInput { address, host, normalized_target, is_https, answers_preflight } = input;
        let selection = self.select_for_request(snapshot, address.to_canonical(), host);
        let policy = Arc::clone(&selection.policy);
        let enforcer = IngressEnforcer { connection: self, selection, is_https, answers_preflight };
        Some(Box::new(AccessCheck {
            filters: policy_filters(enforcer, policy),
            normalized_target: normalized_target.map(Box::from),
            outcome: AccessOutcome::default(),
        }))
    }
}

impl AccessCheck<'_> {
    /// Decides about the request. It must not be called again once it is ready.
    pub(crate) fn poll(
        &mut self,
        head: &dyn RequestFields,
        plan: &mut LazyPlan,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let request =
            &NormalizedHead { head, target: self.normalized_target.as_deref().unwrap_or(head.target()) };
        let mut context = FilterContext { request, head: request, plan, dispatch: &mut self.outcome };
        self.filters.poll_request(&mut context, cx).map(conceal)
    }

    pub(crate) fn take_outcome(&mut self) -> AccessOutcome {
        std::mem::take(&mut self.outcome)
    }

    /// Ready when the policies no longer allow an HTTP/2 WebSocket.
    pub(crate) fn poll_revoked(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        RequestFilter::<AccessOutcome>::poll_revoked(&mut self.filters, cx)
    }
}

fn conceal(action: FilterAction) -> FilterAction {
    match action {
        FilterAction::Respond(LocalResponse::Error(error)) => FilterAction::reject(error.concealed()),
        FilterAction::Respond(LocalResponse::Refusal(mut refusal)) => {
            refusal.error = refusal.error.concealed();
            FilterAction::Respond(LocalResponse::Refusal(refusal))
        }
        other => other,
    }
}

struct NormalizedHead<'a> {
    head: &'a dyn RequestFields,
    target: &'a [u8],
}

impl RouteRequest for NormalizedHead<'_> {
    fn method(&self) -> &[u8] {
        self.head.method()
    }

    fn target(&self) -> &[u8] {
        self.target
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        self.head.header(name)
    }
}

impl RequestFields for NormalizedHead<'_> {
    fn protocol(&self) -> &[u8] {
        self.head.protocol()
    }

    fn fields(&self) -> Vec<(&[u8], &[u8])> {
        self.head.fields()
    }
}
