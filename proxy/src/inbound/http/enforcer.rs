//! Keeps the access rules and the rate limit of one caller connection up to date, for its filters and its tunnels.
//!
//! Invariant: each request is checked against the current policies of its pod. If the configuration no longer has the port, the
//! last known rate limit stays.

use crate::authz::audit::{AuditEvent, AuditOutcome};
use crate::authz::ext_authz::request::{CheckPeer, CheckPeers};
use crate::authz::mtls::MtlsMode;
use crate::authz::pod_access::PodAccess;
use crate::config::snapshot::ConfigSnapshot;
use crate::connections::ConnectionInfo;
use crate::context::ProxyContext;
use crate::enforce::{AccessOutcome, CallerPolicy, Enforcer, ProtectedHeaders, UpgradeRequest};
use crate::inbound::audited_requests::AuditedRequests;
use crate::inbound::port_policy::{PolicyScope, PortPolicy};
use crate::inbound::refusals::RefusedCaller;
use crate::outbound::http::authorizer::AuthorizerClient;
use crate::supervisor::ProbeProtocol;
use futures::future::BoxFuture;
use sealane_core::name::ServiceKey;
use sealane_http::{PeerBucket, ProxyError};
use sealane_route::access::{AccessDecision, CallerIdentity, Denial};
use sealane_route::matches::RouteRequest;
use sealane_trust::clock;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use tokio::time::Instant;

/// The name under which all plaintext callers count in the budgets and the limits.
const PLAINTEXT_PEER: &str = "plaintext";
/// The same for all probes.
const PROBE_PEER: &str = "probe";

/// The policies of one caller connection.
pub(super) struct PolicyEnforcer {
    pub(super) context: Arc<ProxyContext>,
    access: Arc<PodAccess>,
    scope: PolicyScope,
    pub(super) application: SocketAddr,
    pub(super) service: Option<ServiceKey>,
    /// `None` for a plaintext caller.
    caller: Option<CallerIdentity>,
    pub(super) from: IpAddr,
    /// The caller's name in the budgets and the limits.
    pub(super) peer: Arc<str>,
    /// Set if the caller counts as the kubelet, to which no policy applies.
    pub(super) probe: Option<ProbeProtocol>,
    pub(super) audited: Arc<AuditedRequests>,
    is_test_call: bool,
    own_identity: OnceLock<String>,
    state: Mutex<EnforcerState>,
}

#[derive(Default)]
struct EnforcerState {
    /// The snapshot that was last looked at.
    snapshot: Weak<ConfigSnapshot>,
    policy: Arc<CallerPolicy>,
    /// The last request, if it offered an HTTP/1 upgrade.
    upgrade: Option<UpgradeRequest>,
}

impl PolicyEnforcer {
    /// The caller is the one in the connection's record. `policy` applies until the first request.
    pub(super) fn new(
        context: &Arc<ProxyContext>,
        info: &ConnectionInfo,
        from: IpAddr,
        application: SocketAddr,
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
            peer: caller.as_ref().map_or(PLAINTEXT_PEER, CallerIdentity::identity).into(),
            caller,
            from,
            probe: None,
            audited: Arc::default(),
            is_test_call: info.is_test_call,
            own_identity: OnceLock::new(),
            state: Mutex::default(),
        };
        enforcer.set_policy(&mut enforcer.lock(), policy);
        enforcer
    }

    /// The enforcer of a probe's connection. It never has access rules or a rate limit.
    pub(super) fn for_probe(
        context: &Arc<ProxyContext>,
        from: IpAddr,
        application: SocketAddr,
        protocol: ProbeProtocol,
    ) -> Self {
        let plaintext =
            Self::new(context, &ConnectionInfo::default(), from, application, PortPolicy::default());
        PolicyEnforcer { peer: PROBE_PEER.into(), probe: Some(protocol), ..plaintext }
    }

    fn lock(&self) -> MutexGuard<'_, EnforcerState> {
        // Ignore poisoning: a panic also ends the only task that takes this lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The state for the current configuration.
    fn current(&self) -> MutexGuard<'_, EnforcerState> {
        let (snapshot, mut state) = (self.context.current.load(), self.lock());
        // Strict mode is about to end a plaintext connection. Its rules stay meanwhile, because an invalid policy has none.
        let keeps_policy = self.probe.is_some() || self.caller.is_none() && snapshot.mtls == MtlsMode::Strict;
        if !keeps_policy && state.snapshot.as_ptr() != Arc::as_ptr(&snapshot) {
            state.snapshot = Arc::downgrade(&snapshot);
            let last_known = state.policy.limiter.as_ref().map(|limiter| Arc::clone(&limiter.limit));
            let rate_limit = self.scope.rate_limit(&snapshot, self.application, last_known.as_ref());
            self.set_policy(&mut state, PortPolicy { access: self.access.table(), rate_limit });
        }
        state
    }

    fn set_policy(&self, state: &mut EnforcerState, policy: PortPolicy<'_>) {
        let port = self.application.port();
        let rules = policy.access.request_rules(self.caller.as_ref(), port);
        let decision = match &self.caller {
            Some(caller) => policy.access.decide(caller, port),
            None => policy.access.decide_plaintext(port),
        };
        let connection_denials =
            if let AccessDecision::Denied(denials) = decision { denials } else { Vec::new() };
        let accepts_only_http = policy.accepts_only_http(port) || !connection_denials.is_empty();
        let limiter = policy.rate_limit.map(|limit| {
            // A sidecar serves one pod, whose addresses share the limit. A gateway's own identity is no caller.
            let is_sidecar = self.context.identity.current().spiffe_id.caller().is_some();
            let key = if is_sidecar { (Ipv4Addr::UNSPECIFIED, port).into() } else { self.application };
            self.context.rate_limiters.get(key, limit, Instant::now().into_std())
        });
        let protected_headers = ProtectedHeaders::of(&policy.access, port);
        state.policy = Arc::new(CallerPolicy {
            connection_denials,
            rules,
            limiter,
            protected_headers,
            accepts_only_http,
        });
    }

    /// The caller's SPIFFE ID; `None` for a plaintext caller.
    pub(super) fn identity(&self) -> Option<&str> {
        self.caller.as_ref().map(CallerIdentity::identity)
    }

    /// Begins a request, and returns the policy that all its filters apply.
    pub(super) fn begin_request(&self) -> Arc<CallerPolicy> {
        let mut state = self.current();
        state.upgrade = None;
        Arc::clone(&state.policy)
    }

    /// Takes the last request, if it offered an HTTP/1 upgrade.
    pub(super) fn take_upgrade(&self) -> Option<UpgradeRequest> {
        self.lock().upgrade.take()
    }

    /// Whether bytes that are not HTTP may pass. Access rules count them as a violation.
    pub(super) fn allows_opaque(&self) -> bool {
        let state = self.current();
        if let Some(rules) = &state.policy.rules {
            self.record_decision(&rules.decide_opaque());
        }
        !state.policy.accepts_only_http
    }

    /// Waits until the policies would no longer accept a tunnel that began with this upgrade, or without one.
    pub(super) async fn wait_tunnel_denied(&self, upgrade: Option<UpgradeRequest>) {
        let keys = &self.context.current.key_sets;
        let is_allowed = || self.current().policy.allows_tunnel(upgrade.as_ref(), keys);
        self.context.connections.wait_access_denied(is_allowed).await;
    }

    /// Counts an error response of the proxy to this caller.
    pub(super) fn record_error(&self, error: &ProxyError) {
        let is_exempt = self.is_test_call
            && self.context.metrics.requests.test_calls.try_acquire(Instant::now().into_std());
        let caller = match self.identity() {
            _ if self.probe.is_some() || is_exempt => return,
            Some(identity) => RefusedCaller::Mtls { identity, service: self.service.as_ref() },
            None => RefusedCaller::Plaintext { from: self.from, port: self.application.port() },
        };
        if let Some(edge) = caller.edge(&self.context) {
            self.context.connections.request_failed(edge, error);
        }
    }
}

impl<'a> Enforcer<'a> for &'a PolicyEnforcer {
    const PROTECTS: &'static str = "pod";

    fn context(&self) -> &'a ProxyContext {
        &self.context
    }

    /// Plaintext callers are told apart by their addresses.
    fn token_queue(&self) -> PeerBucket {
        PeerBucket::of(self.identity().ok_or(self.from))
    }

    fn rate_limit_key(&self) -> &Arc<str> {
        &self.peer
    }

    fn check_peers(&self) -> CheckPeers<'_> {
        let own = self.own_identity.get_or_init(|| self.context.identity.current().spiffe_id.to_string());
        CheckPeers {
            source: CheckPeer { address: (self.from, 0).into(), principal: self.identity() },
            destination: CheckPeer { address: self.application, principal: Some(own) },
            forwarded: None,
        }
    }

    fn authorizer_client(&self) -> AuthorizerClient<'a> {
        let namespace = self.service.as_ref().map(|service| &service.namespace);
        AuthorizerClient { context: &self.context, application: self.application, namespace }
    }

    fn set_upgrade(&self, upgrade: UpgradeRequest) {
        self.lock().upgrade = Some(upgrade);
    }

    fn tunnel_denied(&self, upgrade: Option<UpgradeRequest>) -> BoxFuture<'a, ()> {
        Box::pin(self.wait_tunnel_denied(upgrade))
    }

    fn mark_audited(&self, request: &impl RouteRequest, denials: &[Denial], _: &mut AccessOutcome) {
        if self.context.metrics.sinks.is_tapping_or_logging() {
            self.audited.push(request, denials);
        }
    }

    fn record_violation(&self, denials: &[Denial], outcome: AuditOutcome) {
        let caller = if self.caller.is_some() { &*self.peer } else { &self.from.to_canonical().to_string() };
        let event = AuditEvent { service: self.service.as_ref(), caller, denials, outcome };
        self.context.metrics.authz_audit.record(event, clock::now());
    }
}
