//! Applies access rules and the rate limit to each request of one caller connection.
//!
//! Invariant: each request is checked against the current configuration. If that no longer has the port, the last known
//! policies stay.

use crate::authz::audit::{AuditEvent, AuditOutcome};
use crate::authz::pod_access::PodAccess;
use crate::authz::rate_limit::{LimitExceeded, RateLimiter};
use crate::config::snapshot::ConfigSnapshot;
use crate::context::ProxyContext;
use crate::inbound::port_policy::{PolicyScope, PortPolicy};
use crate::telemetry::connection_stats::StatsKey;
use crate::telemetry::connections::ConnectionInfo;
use crate::telemetry::metrics::TrafficDirection;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_http::{HeaderEdit, ProxyError, ProxyErrorKind, RequestPlan};
use sealane_route::access::{CallerIdentity, PolicyMode, RequestRules};
use sealane_route::matches::RouteRequest;
use sealane_trust::clock;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::time::Instant;

/// The name under which all plaintext callers count in the budgets and the limits.
const PLAINTEXT_PEER: &str = "plaintext";
/// The value of `Retry-After`. Every bucket gains a token within a second.
const RETRY_AFTER_SECONDS: &str = "1";

/// The policies of one caller connection.
pub(super) struct PolicyEnforcer {
    context: Arc<ProxyContext>,
    access: Arc<PodAccess>,
    scope: PolicyScope,
    application: SocketAddr,
    service: Option<ServiceKey>,
    cluster: Option<ClusterName>,
    /// `None` for a plaintext caller.
    caller: Option<CallerIdentity>,
    from: IpAddr,
    /// The caller's name in the budgets and the limits.
    pub(super) peer: Arc<str>,
    state: Mutex<EnforcerState>,
}

#[derive(Default)]
struct EnforcerState {
    /// The snapshot that was last looked at.
    snapshot: Weak<ConfigSnapshot>,
    rules: Option<RequestRules>,
    limiter: Option<Arc<RateLimiter>>,
    accepts_only_http: bool,
    /// The method and the path of the last request, if it offered an upgrade that carries no further requests.
    upgrade: Option<(Vec<u8>, Vec<u8>)>,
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

impl PolicyEnforcer {
    /// The caller is the one in the connection's record. `policy` applies until the configuration has the port.
    pub(super) fn new(
        context: &Arc<ProxyContext>,
        info: &ConnectionInfo,
        (from, application): (IpAddr, SocketAddr),
        policy: PortPolicy<'_>,
    ) -> Self {
        let caller = info.peer.as_ref().zip(info.cluster.as_ref()).map(|(id, of)| match info.is_foreign {
            true => CallerIdentity::foreign(id),
            false => CallerIdentity::new(id, of),
        });
        let enforcer = PolicyEnforcer {
            context: Arc::clone(context),
            access: info.access.clone().unwrap_or_default(),
            scope: PolicyScope::of(info.is_local, info.service.as_ref()),
            application,
            service: info.service.clone(),
            cluster: info.cluster.clone(),
            peer: caller.as_ref().map_or(PLAINTEXT_PEER, CallerIdentity::identity).into(),
            caller,
            from,
            state: Mutex::default(),
        };
        enforcer.set_policy(&mut enforcer.lock(), policy);
        enforcer
    }

    fn lock(&self) -> MutexGuard<'_, EnforcerState> {
        // Ignore poisoning: a panic also ends the only task that takes this lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The state for the current configuration.
    fn current(&self) -> MutexGuard<'_, EnforcerState> {
        let (snapshot, mut state) = (self.context.current.load(), self.lock());
        if state.snapshot.as_ptr() != Arc::as_ptr(&snapshot) {
            state.snapshot = Arc::downgrade(&snapshot);
            let last_known = state.limiter.as_ref().map(|limiter| Arc::clone(&limiter.limit));
            let rate_limit = self.scope.rate_limit(&snapshot, self.application, last_known.as_ref());
            self.set_policy(&mut state, PortPolicy { access: self.access.table(), rate_limit });
        }
        state
    }

    fn set_policy(&self, state: &mut EnforcerState, policy: PortPolicy<'_>) {
        let port = self.application.port();
        state.rules = policy.access.request_rules(self.caller.as_ref(), port);
        state.accepts_only_http = policy.accepts_only_http(port);
        state.limiter = policy.rate_limit.map(|limit| {
            // A sidecar serves one pod, whose addresses share the limit. A gateway's own identity is no caller.
            let is_sidecar = self.context.identity.current().spiffe_id.caller().is_some();
            let key = if is_sidecar { (Ipv4Addr::UNSPECIFIED, port).into() } else { self.application };
            self.context.rate_limiters.get(key, limit, Instant::now().into_std())
        });
    }

    /// The caller's SPIFFE ID; `None` for a plaintext caller.
    pub(super) fn identity(&self) -> Option<&str> {
        self.caller.as_ref().map(CallerIdentity::identity)
    }

    /// Whether the proxy must see every request on this connection.
    pub(super) fn accepts_only_http(&self) -> bool {
        self.lock().accepts_only_http
    }

    /// Decides about a request. Returns the response if it is refused. A denied request takes no token of the rate limit.
    pub(super) fn check(&self, request: &impl RouteRequest) -> Option<Box<RequestPlan>> {
        let (mut state, upgrade) = (self.current(), request.header("upgrade"));
        let is_tunnel = asks_for_tunnel(request, upgrade.as_deref());
        let is_upgrade = upgrade.is_some() && !is_tunnel && request.method() != b"CONNECT";
        state.upgrade = is_upgrade.then(|| (request.method().to_vec(), request.path().to_vec()));
        if let Some(rules) = &state.rules
            && (is_tunnel || !rules.allows(request.method(), request.path()))
            && self.record_violation(rules) == AuditOutcome::Refused
        {
            let details = "no rule of the pod's AccessPolicies allows this request";
            return Some(RequestPlan::reject(ProxyError::new(ProxyErrorKind::Denied, details)));
        }
        let limiter = state.limiter.as_ref()?;
        if is_tunnel {
            let details = "a port with a rate limit accepts no CONNECT and no malformed Upgrade";
            return Some(RequestPlan::reject(ProxyError::new(ProxyErrorKind::Denied, details)));
        }
        let field = match limiter.try_acquire(&self.peer, Instant::now().into_std()).err()? {
            LimitExceeded::Total => "requestsPerSecond",
            LimitExceeded::PerCaller => "perCaller",
        };
        self.context.metrics.rate_limited.inc();
        let details = format!("rateLimit.{field} of TrafficPolicy {} is exceeded", limiter.limit.policy);
        let mut plan = RequestPlan::reject(ProxyError::new(ProxyErrorKind::RateLimited, &details));
        plan.response_edits.push(HeaderEdit::set("Retry-After", RETRY_AFTER_SECONDS));
        Some(plan)
    }

    /// Whether bytes that are not HTTP may pass. Access rules count them as a violation.
    pub(super) fn allows_opaque(&self) -> bool {
        let state = self.current();
        if let Some(rules) = &state.rules {
            self.record_violation(rules);
        }
        !state.accepts_only_http
    }

    /// Whether the connection's tunnel would still be accepted. One that began without an upgrade can carry anything.
    pub(super) fn allows_open_tunnel(&self) -> bool {
        let state = self.current();
        let enforced = state.rules.as_ref().filter(|rules| rules.mode == PolicyMode::Enforce);
        match &state.upgrade {
            Some((method, path)) => enforced.is_none_or(|rules| rules.allows(method, path)),
            None => !state.accepts_only_http,
        }
    }

    /// Counts an error response of the proxy to this caller.
    pub(super) fn record_error(&self, error: &ProxyError) {
        if let Some(service) = &self.service {
            let key =
                StatsKey { direction: TrafficDirection::Inbound, service, cluster: self.cluster.as_ref() };
            self.context.connections.request_failed(key, error);
        }
    }

    fn record_violation(&self, rules: &RequestRules) -> AuditOutcome {
        let outcome =
            if rules.mode == PolicyMode::Enforce { AuditOutcome::Refused } else { AuditOutcome::Passed };
        let caller = if self.caller.is_some() { &*self.peer } else { &self.from.to_canonical().to_string() };
        let event = AuditEvent { service: self.service.as_ref(), caller, policies: &rules.policies, outcome };
        self.context.metrics.authz_audit.record(event, clock::now());
        outcome
    }
}
