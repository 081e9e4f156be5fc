//! Why proxies answered requests themselves, and which endpoints they have ejected.

use super::{RequestEdge, RequestSummary};
use crate::diagnostics::summary::ConnectionSide;
use crate::name::{ClusterName, EndpointId, ServiceKey};
use crate::state::State;
use std::net::IpAddr;

/// Why a proxy answered a request with an error of its own, or delayed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProxyErrorCause {
    /// The request is malformed, too large or too slow.
    BadRequest,
    /// An access policy or its authorizer denies the request.
    Denied,
    /// An access policy requires a token, and the request has no valid one. Or its authorizer asks for a login.
    Unauthenticated,
    /// An access rule cannot be checked: an issuer's keys are missing, or the authorizer has failed.
    AuthorizationUnavailable,
    /// No endpoint accepts the request.
    Unavailable,
    /// A circuit breaker, or a limit of the proxy.
    Limit,
    /// The response is invalid, or its connection broke.
    BadResponse,
    /// The port has routes, and no rule matches.
    NoRoute,
    /// The rule's backend or one of its filters is invalid.
    InvalidRoute,
    /// A timeout has expired.
    Timeout,
    /// A rate limit is reached.
    RateLimited,
    /// A TrafficPolicy injected the error.
    Injected,
    /// A route redirected the request to its own URL.
    RedirectLoop,
    /// The request spent most of its time in a circuit breaker's queue.
    Queued,
    /// The request spent most of its time in an injected delay.
    InjectedDelay,
    /// The request spent most of its time in the backoff between retries.
    RetryBackoff,
}

impl ProxyErrorCause {
    /// The name in the API, and in the label `error` of `sealane_proxy_request_errors_total`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            ProxyErrorCause::BadRequest => "bad_request",
            ProxyErrorCause::Denied => "denied",
            ProxyErrorCause::Unauthenticated => "unauthenticated",
            ProxyErrorCause::AuthorizationUnavailable => "authorization_unavailable",
            ProxyErrorCause::Unavailable => "unavailable",
            ProxyErrorCause::Limit => "limit",
            ProxyErrorCause::BadResponse => "bad_response",
            ProxyErrorCause::NoRoute => "no_route",
            ProxyErrorCause::InvalidRoute => "invalid_route",
            ProxyErrorCause::Timeout => "timeout",
            ProxyErrorCause::RateLimited => "rate_limited",
            ProxyErrorCause::Injected => "injected",
            ProxyErrorCause::RedirectLoop => "redirect_loop",
            ProxyErrorCause::Queued => "queued",
            ProxyErrorCause::InjectedDelay => "injected_delay",
            ProxyErrorCause::RetryBackoff => "retry_backoff",
        }
    }

    /// Whether the calling proxy only delayed the request. Such a request can have any outcome.
    #[must_use]
    pub const fn is_delay(self) -> bool {
        matches!(self, Self::Queued | Self::InjectedDelay | Self::RetryBackoff)
    }
}

/// The requests of one edge that got a proxy's error with the same cause. Only the proxy that wrote the error reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyErrorCount {
    /// The edge, as the proxy that wrote the error sees it.
    pub edge: RequestEdge,
    /// The cause.
    pub cause: ProxyErrorCause,
    /// The object that caused it, such as `AccessPolicy shop/cart-api`. Empty if there is none.
    pub object: String,
    /// The details of the latest error, as its client read them.
    pub message: String,
    /// For a request that a rule denied or that no rule matched: the method and the path of the latest, without its query.
    /// Otherwise empty.
    pub request: String,
    /// The number of requests.
    pub count: u64,
    /// Why an access policy refused the requests. `None` for other errors, and from older proxies.
    pub denial: Option<ReportedDenial>,
}

/// Why an access policy refused a request or a connection. Several reasons share one status, and so one [`ProxyErrorCause`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReportedDenial {
    /// The code of a `sealane_route::access::DenialCause`. Agents and servers pass on codes that they do not know.
    pub code: String,
    /// The external authorizer that refused the request, or that failed.
    pub authorizer: Option<ServiceKey>,
}

impl ProxyErrorCount {
    /// Adds the count of later errors, and takes their details.
    pub(super) fn add(&mut self, later: &Self) {
        *self = ProxyErrorCount { count: self.count.saturating_add(later.count), ..later.clone() };
    }

    /// Whether a called proxy denied whole connections, and not single requests.
    #[must_use]
    pub fn is_denied_connection(&self) -> bool {
        self.cause == ProxyErrorCause::Denied
            && self.edge.side == ConnectionSide::Called
            && self.request.is_empty()
    }
}

/// An endpoint, or a whole cluster, that calling proxies of the reporting cluster have ejected now.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ejection {
    /// The backend.
    pub service: ServiceKey,
    /// The endpoint's cluster.
    pub cluster: ClusterName,
    /// What is ejected.
    pub target: EjectedTarget,
    /// The number of proxies that have ejected it.
    pub proxies: u32,
}

impl Ejection {
    /// The ejected pod's name in `called`, the summary of its cluster. Its address or id, if that summary lacks it. `None` if
    /// the whole cluster is ejected.
    #[must_use]
    pub fn pod(&self, state: &State, called: Option<&RequestSummary>) -> Option<String> {
        let address = match &self.target {
            EjectedTarget::Cluster => return None,
            EjectedTarget::Address(address) => *address,
            EjectedTarget::Endpoint(id) => {
                let shard = state
                    .cluster_named(&self.cluster)
                    .and_then(|cluster| state.shard(&self.service, cluster.id));
                let Some(endpoint) = shard.and_then(|shard| shard.endpoints.get(id)) else {
                    return Some(id.to_string());
                };
                endpoint.address
            }
        };
        let pod = called.and_then(|summary| summary.pods.iter().find(|pod| pod.address == Some(address)));
        Some(pod.map_or_else(|| address.to_string(), |pod| pod.pod.clone()))
    }
}

/// What a proxy has ejected, as far as it knows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum EjectedTarget {
    /// All of the cluster's endpoints.
    Cluster,
    /// The endpoint with this address.
    Address(IpAddr),
    /// An exported endpoint behind a gateway.
    Endpoint(EndpointId),
}
